//! Every ignored test belongs to a `make` target. `.config/nextest.toml` selects such tests by name, so the name and
//! the reason for ignoring it must agree.

use std::fs;

use super::{Fault, Source, expect_none, root, sources};

/// Prefixes of test names, and the reason that an ignored test with that prefix must give.
const TARGETS: [(&str, &str); 4] = [
    ("soak_", "make test-long"),
    ("measure_", "make measure"),
    ("record_", "make golden"),
    ("child_process", "make test: other tests start it as their child process"),
];

/// The reason that a test must give for being ignored, if it must be ignored.
fn expected_reason(path: &str, test: &str) -> Option<String> {
    if path.contains("/proc/scale/") {
        return Some("make scale".to_owned());
    }
    if let Some((tool, _)) = test.strip_prefix("needs_").and_then(|rest| rest.split_once('_')) {
        return Some(format!("make test-all: needs {tool}"));
    }
    TARGETS.iter().find(|(prefix, _)| test.starts_with(prefix)).map(|(_, reason)| (*reason).to_owned())
}

/// The tests of a file: line, name, and the reason for which it is ignored.
fn tests(source: &Source) -> Vec<(usize, &str, Option<&str>)> {
    let (mut found, mut is_test, mut reason) = (vec![], false, None);
    for (n, line) in super::numbered(&source.text).map(|(n, line)| (n, line.trim_start())) {
        is_test |= line.starts_with("#[test]") || line.starts_with("#[tokio::test");
        if let Some(rest) = line.strip_prefix("#[ignore") {
            reason = Some(rest.split('"').nth(1).unwrap_or_default());
        }
        if let Some(rest) = line.trim_start_matches("async ").strip_prefix("fn ") {
            if is_test {
                found.push((n, rest.split('(').next().unwrap_or_default(), reason));
            }
            (is_test, reason) = (false, None);
        }
    }
    found
}

fn without_a_target(source: &Source) -> Vec<Fault> {
    let fault = |(n, test, reason): (usize, &str, Option<&str>)| match expected_reason(&source.path, test) {
        expected if expected.as_deref() == reason => None,
        Some(expected) => Some(source.fault(n, format!("{test} needs #[ignore = {expected:?}]"))),
        None => Some(source.fault(n, format!("no make target runs {test}: see docs/internals/testing.md"))),
    };
    tests(source).into_iter().filter_map(fault).collect()
}

#[test]
fn every_ignored_test_belongs_to_a_make_target() {
    expect_none(sources().iter().flat_map(without_a_target).collect());
}

#[test]
fn make_test_knows_every_tool_that_a_test_needs() {
    let (script, sources) = (fs::read_to_string(root().join("scripts/test")).unwrap(), sources());
    let reasons = sources.iter().flat_map(tests).filter_map(|(.., reason)| reason);
    let tools: Vec<&str> =
        reasons.filter_map(|reason| reason.strip_prefix("make test-all: needs ")).collect();
    assert!(tools.contains(&"mount"), "{tools:?}");
    for tool in tools {
        assert!(script.contains(&format!("\nrequire {tool} ")), "scripts/test does not provide {tool}");
    }
}

/// A filter that names a test which was renamed would silently select nothing.
#[test]
fn every_test_that_nextest_lists_by_name_exists() {
    let (config, sources) = (fs::read_to_string(root().join(".config/nextest.toml")).unwrap(), sources());
    let listed: Vec<&str> =
        config.split("test(~").skip(1).filter_map(|rest| rest.split(')').next()).collect();
    assert!(!listed.is_empty());
    for name in listed {
        assert!(sources.iter().flat_map(tests).any(|(_, test, _)| test == name), "there is no test {name}");
    }
}

#[test]
fn a_test_whose_name_and_reason_disagree_is_found() {
    let faults = |text: &str| without_a_target(&Source::new("a/tests.rs".to_owned(), text.to_owned())).len();
    assert_eq!(faults("#[test]\n#[ignore = \"slow\"]\nfn a() {}"), 1);
    assert_eq!(faults("#[test]\nfn soak_a() {}"), 1);
    assert_eq!(faults("#[tokio::test]\n#[ignore = \"make test-long\"]\nasync fn soak_a() {}\nfn b() {}"), 0);
    assert_eq!(faults("#[test]\n#[ignore = \"make test-all: needs x\"]\nfn needs_y_a() {}"), 1);
}
