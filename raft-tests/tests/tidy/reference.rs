//! The reference pages list every metric, public limit and exit status of a job.

use std::collections::BTreeSet;
use std::fs;

use super::{before_inline_tests, root};

fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap()
}

/// The text from `heading` to the next heading of the same level.
fn section<'a>(page: &'a str, heading: &str) -> &'a str {
    let (level, _) = heading.split_once(' ').unwrap();
    let (_, rest) = page.split_once(&format!("\n{heading}\n")).expect(heading);
    rest.split(&format!("\n{level} ")).next().unwrap()
}

/// The first cell of each table row.
fn first_cells(text: &str) -> impl Iterator<Item = &str> {
    text.lines().filter_map(|line| line.strip_prefix("| ")?.split(" |").next())
}

/// The metrics that the library exports, without the suffixes that the encoder adds.
fn exported_metrics() -> BTreeSet<String> {
    let source = read("engine/src/http/metrics.rs");
    let code: String = before_inline_tests(&source).split_whitespace().collect();
    let is_name = |name: &&str| name.chars().all(|c| c.is_ascii_lowercase() || c == '_');
    // A name is the first argument of a call or tuple, and is followed by its help text.
    let is_help = |rest: &str| {
        rest.starts_with("help,") || rest.starts_with('"') && rest[1..].starts_with(char::is_uppercase)
    };
    let pairs = code.split("(\"").skip(1).filter_map(|rest| rest.split_once("\","));
    pairs.filter(|(name, rest)| is_name(name) && is_help(rest)).map(|(name, _)| name.to_owned()).collect()
}

#[test]
fn the_documented_metrics_are_the_exported_ones() {
    let page = read("docs/operate/metrics.md");
    let documented: BTreeSet<String> = first_cells(section(&page, "## Metrics"))
        .filter_map(|cell| cell.strip_prefix('`')?.split(['`', '{']).next())
        .map(|name| name.trim_end_matches("_total").trim_end_matches("_info").to_owned())
        .collect();
    let exported = exported_metrics();
    assert!(exported.len() > 20, "only {exported:?} were found");
    let different: Vec<_> = exported.symmetric_difference(&documented).collect();
    assert!(different.is_empty(), "docs/operate/metrics.md and the library disagree about {different:?}");
}

fn limits_in(text: &str) -> BTreeSet<&str> {
    text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_')
        .filter(|word| word.starts_with("MAX_"))
        .collect()
}

#[test]
fn the_documented_limits_are_the_public_ones() {
    let (source, page) = (read("engine/src/limits/mod.rs"), read("docs/reference/limits.md"));
    let exports = source.split("#[doc(inline)]").skip(1).filter_map(|rest| rest.split(';').next());
    let public: BTreeSet<&str> = exports.flat_map(limits_in).collect();
    assert!(public.len() > 20, "only {public:?} were found");
    let documented = limits_in(&page);
    let different: Vec<_> = public.symmetric_difference(&documented).collect();
    assert!(
        different.is_empty(),
        "docs/reference/limits.md and `standin::limits` disagree about {different:?}"
    );
}

#[test]
fn every_exit_status_of_a_job_is_documented() {
    let (source, page) = (read("engine/src/job/error.rs"), read("docs/reference/settings.md"));
    let documented: BTreeSet<u8> = first_cells(section(&page, "## Job settings"))
        .flat_map(|cell| cell.split(", "))
        .filter_map(|status| status.parse().ok())
        .collect();
    let (_, function) = source.split_once("pub fn exit_status(").unwrap();
    let arms =
        function.lines().take_while(|line| *line != "    }").filter_map(|line| line.split_once(" => "));
    let sum = |terms: &str| terms.trim_end_matches(',').split(" + ").map(|n| n.parse::<u8>().expect(n)).sum();
    let statuses: BTreeSet<u8> = arms.map(|(_, terms)| sum(terms)).collect();
    assert!(statuses.len() > 3, "only {statuses:?} were found");
    let missing: Vec<_> = statuses.difference(&documented).collect();
    assert!(missing.is_empty(), "docs/reference/settings.md lacks the exit statuses {missing:?}");
}
