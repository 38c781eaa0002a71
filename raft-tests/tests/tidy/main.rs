//! House rules that no compiler checks. Reads the source tree; each fault is a line `file:line: rule`.

use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

mod ignored;
mod layers;
mod logging;
mod packages;
mod pages;
mod randomness;
mod reference;
mod setup;
mod shared_builds;
mod types;

const MAX_LINES: usize = 600;
const MAX_COLUMNS: usize = 120;

/// What ends a process, or a task, instead of an error.
const PANICS: [&str; 6] = [".unwrap()", ".expect(", "panic!(", "unreachable!(", "todo!(", "unimplemented!("];

/// Panics that stay: file, text of the line, and why it cannot strike a user.
const REASONED: [(&str, &str, &str); 4] = [
    ("engine/src/testing/cluster.rs", "this peer was killed", "a harness for tests: the panic is documented"),
    (
        "engine/src/testing/cluster.rs",
        "a node id of this cluster",
        "a harness for tests: the panic is documented",
    ),
    (
        "engine/src/testing/cluster/machines.rs",
        "only a simulated peer",
        "a harness for tests: the panic is documented",
    ),
    ("engine/src/peer/mod.rs", "outside the runtime's own tests", "every actor starts inside a peer"),
];

/// Words that have no place in what is merged.
const LEFTOVERS: [&str; 5] = ["dbg!(", concat!("TO", "DO"), concat!("FIX", "ME"), "DESIGN", "#[ignore]"];

struct Source {
    path: String,
    text: String,
    is_test: bool,
}

struct Fault {
    path: String,
    line: usize,
    rule: String,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}", self.path, self.line, self.rule)
    }
}

impl Source {
    fn new(path: String, text: String) -> Self {
        let is_test = path.contains("/tests/") || path.ends_with("tests.rs");
        Self { path, text, is_test }
    }

    /// The file or folder of each module that is compiled for tests only.
    fn test_modules(&self) -> Vec<String> {
        let dir = match self.path.rsplit_once('/') {
            Some((dir, "mod.rs" | "lib.rs" | "main.rs")) => dir,
            _ => self.path.trim_end_matches(".rs"),
        };
        // The core's samples are compiled for the engine's tests.
        let attributes = ["#[cfg(test)]\n", "feature = \"golden\")]\n", "feature = \"golden\"))]\n"];
        let after_cfg = attributes.into_iter().flat_map(|attribute| self.text.split(attribute).skip(1));
        let declared = after_cfg.filter_map(|rest| {
            rest.lines()
                .next()?
                .trim_start_matches("pub(crate) ")
                .trim_start_matches("pub ")
                .strip_prefix("mod ")?
                .strip_suffix(';')
        });
        declared.map(|name| format!("{dir}/{name}")).collect()
    }

    /// Whether users get it: the library and its command.
    fn ships(&self) -> bool {
        ["core/src/", "engine/src/", "client/src/", "src/"].iter().any(|folder| self.path.starts_with(folder))
    }

    fn fault(&self, line: usize, rule: impl Into<String>) -> Fault {
        Fault { path: self.path.clone(), line, rule: rule.into() }
    }

    /// Lines of code that ships: numbered, without comments, without what is compiled for tests only.
    fn shipped(&self) -> impl Iterator<Item = (usize, &str)> {
        let code = if self.is_test { "" } else { before_inline_tests(&self.text) };
        numbered(code).map(|(n, line)| (n, without_comment(line)))
    }
}

/// Inline tests are the last thing in a file here.
fn before_inline_tests(text: &str) -> &str {
    let begins = ["\n#[cfg(test)]\nmod tests {", "\n#[cfg(test)]\n#[allow"];
    let end = begins.iter().filter_map(|b| text.find(b)).min();
    end.map_or(text, |at| &text[..at])
}

fn numbered(text: &str) -> impl Iterator<Item = (usize, &str)> {
    text.lines().enumerate().map(|(at, line)| (at + 1, line))
}

fn without_comment(line: &str) -> &str {
    let line = line.trim_start();
    if line.starts_with("//") { "" } else { line.split(" // ").next().unwrap_or(line) }
}

/// Whether `word` stands in `line` as a path's first segment or an import, not as a part of another name.
fn names(line: &str, word: &str) -> bool {
    line.match_indices(word).any(|(at, _)| {
        let before = line[..at].chars().next_back();
        let after = line[at + word.len()..].chars().next();
        let inside = |c: char| c.is_alphanumeric() || c == '_' || c == '"' || c == '.';
        !before.is_some_and(inside) && after.is_some_and(|c| c == ':' || c == ';')
    })
}

fn root() -> PathBuf {
    std::env::current_dir().unwrap().join("..")
}

fn sources() -> Vec<Source> {
    let mut found = Vec::new();
    for folder in ["core", "engine", "client", "src", "macros", "raft-tests", "examples", "chaos", "benches"]
    {
        collect(&root().join(folder), folder, &mut found);
    }
    found.sort_by(|a, b| a.path.cmp(&b.path));
    assert!(found.len() > 50, "the source tree was not found");
    let test_modules: Vec<String> = found.iter().flat_map(Source::test_modules).collect();
    for source in &mut found {
        let module = test_modules.iter().find_map(|m| source.path.strip_prefix(m.as_str()));
        source.is_test |= module.is_some_and(|rest| rest == ".rs" || rest.starts_with('/'));
    }
    found
}

fn collect(dir: &Path, name: &str, found: &mut Vec<Source>) {
    for entry in fs::read_dir(dir).unwrap().map(Result::unwrap) {
        let path = format!("{name}/{}", entry.file_name().to_string_lossy());
        if entry.file_type().unwrap().is_dir() && entry.file_name() != "target" {
            collect(&entry.path(), &path, found);
        } else if path.ends_with(".rs") {
            found.push(Source::new(path, fs::read_to_string(entry.path()).unwrap()));
        }
    }
}

fn expect_none(faults: Vec<Fault>) {
    let lines: Vec<String> = faults.iter().map(Fault::to_string).collect();
    assert!(lines.is_empty(), "{} faults:\n{}", lines.len(), lines.join("\n"));
}

fn shape(source: &Source) -> Vec<Fault> {
    let long = source.text.lines().count() > MAX_LINES;
    let mut faults: Vec<Fault> =
        long.then(|| source.fault(MAX_LINES, format!("more than {MAX_LINES} lines"))).into_iter().collect();
    for (n, line) in numbered(&source.text) {
        if line.chars().count() > MAX_COLUMNS {
            faults.push(source.fault(n, format!("more than {MAX_COLUMNS} columns")));
        }
    }
    faults
}

fn panics(source: &Source) -> Vec<Fault> {
    if !source.ships() {
        return vec![];
    }
    let reasoned =
        |line: &str| REASONED.iter().any(|(path, text, _)| source.path == *path && line.contains(text));
    source
        .shipped()
        .filter(|(_, line)| !reasoned(line))
        .flat_map(|(n, line)| PANICS.iter().filter(move |p| line.contains(**p)).map(move |p| (n, p)))
        .map(|(n, p)| source.fault(n, format!("{p} in code that ships")))
        .collect()
}

fn leftovers(source: &Source) -> Vec<Fault> {
    if source.path.ends_with("tests/tidy/main.rs") {
        return vec![];
    }
    numbered(&source.text)
        .flat_map(|(n, line)| LEFTOVERS.iter().filter(move |w| line.contains(**w)).map(move |w| (n, w)))
        .map(|(n, word)| source.fault(n, format!("{word} was left behind")))
        .collect()
}

/// A glob re-export makes every new item public without a line in the diff.
fn glob_exports(source: &Source) -> Vec<Fault> {
    let mut is_export = false;
    let globs = source.shipped().filter(|(_, line)| {
        is_export |= line.starts_with("pub use ");
        let is_glob = is_export && line.contains('*');
        is_export &= !line.ends_with(';');
        is_glob
    });
    globs.map(|(n, _)| source.fault(n, "a glob re-export: list the names")).collect()
}

/// Beginnings of doc comments that say nothing on an item's own page.
const REFERRING: [&str; 3] = ["/// The same", "/// As there", "/// As above"];

fn documentation(source: &Source) -> Vec<Fault> {
    let lines: Vec<&str> = source.text.lines().map(str::trim_start).collect();
    let refers = |line: &str| REFERRING.iter().any(|begin| line.starts_with(begin));
    let is_public = |after: &[&str]| {
        let item = after.iter().find(|line| !line.starts_with("///") && !line.starts_with("#["));
        item.is_some_and(|line| line.starts_with("pub "))
    };
    let found = (0..lines.len()).filter(|&at| refers(lines[at]) && is_public(&lines[at..]));
    found.map(|at| source.fault(at + 1, "refers to another item's page: say it here")).collect()
}

/// Programs outside a cluster build neither Raft nor the store, which takes a C++ compiler and many minutes.
#[test]
fn the_client_needs_nothing_of_a_peer() {
    let tree = ["tree", "--locked", "--offline", "--all-features", "--edges", "normal", "--prefix", "none"];
    let tree =
        Command::new(env!("CARGO")).current_dir(root()).args(tree).arg("--package=standin-client").output();
    let told = tree.unwrap();
    let crates = String::from_utf8(told.stdout).unwrap();
    assert!(crates.contains("quinn v"), "{crates}{}", String::from_utf8_lossy(&told.stderr));
    let of_peers = ["openraft", "rocksdb", "librocksdb-sys", "clang-sys"];
    let found = crates.lines().filter(|line| of_peers.contains(&line.split(' ').next().unwrap_or_default()));
    assert_eq!(found.collect::<Vec<_>>(), Vec::<&str>::new());
}

#[test]
fn documentation_of_public_items_stands_alone() {
    let documented = |source: &&Source| source.ships() && !source.is_test;
    expect_none(sources().iter().filter(documented).flat_map(documentation).collect());
}

#[test]
fn files_are_short_and_lines_fit_a_screen() {
    expect_none(sources().iter().flat_map(shape).collect());
}

#[test]
fn code_that_ships_returns_errors_instead_of_panicking() {
    expect_none(sources().iter().flat_map(panics).collect());
}

#[test]
fn every_public_name_is_exported_explicitly() {
    expect_none(sources().iter().filter(|source| source.ships()).flat_map(glob_exports).collect());
}

#[test]
fn nothing_was_left_behind() {
    expect_none(sources().iter().flat_map(leftovers).collect());
}

/// The fields that say what to do about a warning.
const ADVICE_FIELDS: [&str; 3] = ["advice = \"", "%advice,", "remedy = \""];

/// The clauses with which a message itself says what to do. One such as "; retrying" does not.
const ADVICE_CLAUSES: [&str; 9] =
    ["; add ", "; check ", "; fetch ", "; if ", "; make ", "; set ", "; stop ", "; to ", "; unless "];

/// A file's warnings and errors: the line, the text up to its first value or clause, and whether it has advice.
fn log_lines(source: &Source) -> Vec<(usize, String, bool)> {
    let code: String = source.shipped().flat_map(|(_, line)| [line.trim_start(), "\n"]).collect();
    let calls = ["crate::warn!(", "crate::error!(", "crate::alert!("];
    let calls = calls.iter().flat_map(|call| code.match_indices(call).map(|(at, _)| at));
    let parse = |at: usize| {
        // A call is a statement or a match arm.
        let ends = [");\n", "\"),\n", "\"\n),\n"].into_iter().filter_map(|end| code[at..].find(end));
        let end = ends.min().map_or(code.len(), |length| at + length + 1);
        let call = code[at..end].replace("\\\n", "");
        let message = call.rsplit('"').nth(1).unwrap_or_default();
        let has_advice = ADVICE_FIELDS.iter().any(|field| call.contains(field))
            || ADVICE_CLAUSES.iter().any(|clause| message.contains(clause));
        let text = message.split(['{', ';']).next().unwrap_or_default().trim_end_matches([' ', ':']);
        (code[..at].lines().count() + 1, text.to_owned(), has_advice)
    };
    calls.map(parse).filter(|(_, text, _)| !text.is_empty()).collect()
}

#[test]
fn every_reasoned_panic_is_still_there() {
    let sources = sources();
    for (path, text, _why) in REASONED {
        let there =
            sources.iter().any(|s| s.path == path && s.shipped().any(|(_, line)| line.contains(text)));
        assert!(there, "{path} has no panic with {text:?} any more: strike it from the list");
    }
}

/// How many faults a rule finds in a file with this text.
fn found(path: &str, text: &str, rule: impl Fn(&Source) -> Vec<Fault>) -> usize {
    rule(&Source::new(path.to_owned(), text.to_owned())).len()
}

#[test]
fn each_rule_finds_what_it_forbids() {
    assert_eq!(found("engine/src/a.rs", &"x\n".repeat(MAX_LINES + 1), shape), 1);
    assert_eq!(found("engine/src/a.rs", &"x".repeat(MAX_COLUMNS + 1), shape), 1);
    assert_eq!(found("engine/src/a.rs", "fn f() { g().unwrap() }", panics), 1);
    assert_eq!(found("engine/src/a.rs", "/// g().unwrap()", panics), 0);
    assert_eq!(found("engine/src/a/tests.rs", "fn f() { g().unwrap() }", panics), 0);
    assert_eq!(found("engine/src/a.rs", "x\n#[cfg(test)]\nmod tests {\ng().unwrap()", panics), 0);
    assert_eq!(found("src/lib.rs", "pub use a::*;\npub use b::{\nc::*,\n};\nuse d::*;", glob_exports), 2);
    assert_eq!(found("engine/src/a.rs", "x(); // see DESIGN 4", leftovers), 1);
    assert_eq!(
        found(
            "engine/src/a.rs",
            "/// The same.\n///\n/// # Errors\n/// As there.\npub fn a()",
            documentation
        ),
        2
    );
    assert_eq!(found("engine/src/a.rs", "/// The same.\npub(super) fn a()", documentation), 0);
    let (warning, error) =
        ("crate::warn!(a = %b, \"it is {x}; so\")", "crate::error!(%e, \"one \\\n line: {e}\")");
    let logs = log_lines(&Source::new("engine/src/a.rs".to_owned(), format!("f();\n{warning};\n{error};\n")));
    assert_eq!(logs, [(2, "it is".to_owned(), false), (3, "one line".to_owned(), false)]);
    let arms = "crate::warn!(\"a\"),\ncrate::warn!(advice = \"b\", \"c\"),\ncrate::warn!(\"d; check e\"),\n";
    let logs = log_lines(&Source::new("engine/src/a.rs".to_owned(), arms.to_owned()));
    assert_eq!(logs, [(1, "a".to_owned(), false), (2, "c".to_owned(), true), (3, "d".to_owned(), true)]);
    let parent =
        Source::new("core/src/protocol/mod.rs".to_owned(), "#[cfg(test)]\nmod model;\nmod lease;".to_owned());
    assert_eq!(parent.test_modules(), ["core/src/protocol/model"]);
}
