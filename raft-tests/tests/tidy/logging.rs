//! The engine writes only through its `log` module, because direct output can panic or block.

use super::{Fault, Source, expect_none, found, sources};

const DIRECT_OUTPUT: [&str; 10] = [
    "use tracing",
    "tracing::trace!",
    "tracing::debug!",
    "tracing::info!",
    "tracing::warn!",
    "tracing::error!",
    "tracing::event!",
    "println!",
    "stderr(),",
    "stderr().write",
];

fn direct_output(source: &Source) -> Vec<Fault> {
    let path = source.path.strip_prefix("engine/src/").or(source.path.strip_prefix("core/src/"));
    if !source.ships() || path.is_none_or(|path| path.starts_with("log/")) {
        return vec![];
    }
    let direct = source.shipped().filter(|(_, line)| DIRECT_OUTPUT.iter().any(|text| line.contains(text)));
    direct.map(|(n, _)| source.fault(n, "use `crate::warn!` and its siblings, or `log::print`")).collect()
}

#[test]
fn the_engine_writes_only_through_its_log_module() {
    assert_eq!(found("engine/src/a.rs", "tracing::warn!(\"a\");", direct_output), 1);
    expect_none(sources().iter().flat_map(direct_output).collect());
}
