//! The pages that people read: that they name what there is, and that their programs are compiled.

use std::collections::BTreeSet;
use std::fs;

use super::{Fault, Source, expect_none, log_lines, numbered, root, sources};

/// All pages; paths are from the root.
fn pages() -> Vec<Source> {
    let mut found = Vec::new();
    let mut folders = vec![String::new(), "docs/".to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(root().join(&folder)).unwrap().map(Result::unwrap) {
            let path = format!("{folder}{}", entry.file_name().to_string_lossy());
            if path.ends_with(".md") {
                found.push(Source::new(path, fs::read_to_string(entry.path()).unwrap()));
            } else if !folder.is_empty() && entry.file_type().unwrap().is_dir() {
                folders.push(path + "/");
            }
        }
    }
    assert!(found.len() > 10, "the pages were not found");
    found
}

/// The lines of a page outside of code blocks.
fn prose(page: &Source) -> impl Iterator<Item = (usize, &str)> {
    let mut is_code = false;
    numbered(&page.text).filter(move |(_, line)| {
        let is_fence = line.trim_start().starts_with("```");
        is_code ^= is_fence;
        !is_fence && !is_code
    })
}

/// The relative links of a line, each with its file and its anchor. The file is empty for a link within the page.
fn links(line: &str) -> impl Iterator<Item = (&str, Option<&str>)> {
    let targets = line.split("](").skip(1).filter_map(|rest| rest.split(')').next());
    let relative = targets.filter(|target| !target.contains("://"));
    relative
        .map(|target| target.split_once('#').map_or((target, None), |(file, anchor)| (file, Some(anchor))))
}

/// The text of a line that is a heading.
fn heading(line: &str) -> Option<&str> {
    line.strip_prefix('#')?.trim_start_matches('#').strip_prefix(' ').map(str::trim)
}

/// GitHub's anchor for a heading: its visible text in lower case, without punctuation, and with hyphens for spaces.
fn slug(heading: &str) -> String {
    let mut parts = heading.split("](");
    let mut text = parts.next().unwrap_or_default().to_owned();
    text.extend(parts.filter_map(|rest| rest.split_once(')')).map(|(_, after)| after));
    text.retain(|c| c.is_alphanumeric() || " -_".contains(c));
    text.to_lowercase().replace(' ', "-")
}

/// The anchors of a page's headings. A repeated one gets the suffix `-1`, `-2` and so on.
fn anchors(page: &Source) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for first in prose(page).filter_map(|(_, line)| heading(line)).map(slug) {
        let (mut anchor, mut repeats) = (first.clone(), 0);
        while !found.insert(anchor) {
            repeats += 1;
            anchor = format!("{first}-{repeats}");
        }
    }
    found
}

/// What is wrong with a link on this page, if anything.
fn link_fault(page: &Source, file: &str, anchor: Option<&str>) -> Option<String> {
    let own = root().join(&page.path);
    let target = if file.is_empty() { own } else { own.with_file_name(file) };
    if !target.exists() {
        return Some(format!("there is no {file}"));
    }
    let anchor = anchor?;
    let text = fs::read_to_string(&target).unwrap_or_default();
    let is_heading = anchors(&Source::new(file.to_owned(), text)).contains(anchor);
    (!is_heading).then(|| format!("there is no heading for {file}#{anchor}"))
}

/// Files and folders of the project that a line names as code: `src/protocol/lease`, or `protocol/lease` for short.
fn paths(line: &str) -> impl Iterator<Item = &str> {
    let is_path = |text: &&str| {
        let fits = |c: char| c.is_ascii_alphanumeric() || "_/.-".contains(c);
        let folder = text.split_once('/').map(|(folder, _)| folder);
        folder.is_some_and(|f| !f.is_empty() && f != "target" && exists(f)) && text.chars().all(fits)
    };
    line.split('`').skip(1).step_by(2).filter(is_path)
}

fn exists(path: &str) -> bool {
    let in_sources =
        ["core", "engine"].map(|package| ["", ".rs"].map(|end| format!("{package}/src/{path}{end}")));
    root().join(path).exists() || in_sources.iter().flatten().any(|place| root().join(place).exists())
}

#[test]
fn pages_lead_to_what_there_is() {
    let mut faults: Vec<Fault> = Vec::new();
    for page in pages() {
        for (n, line) in prose(&page) {
            let broken = links(line).filter_map(|(file, anchor)| link_fault(&page, file, anchor));
            faults.extend(broken.map(|why| page.fault(n, why)));
            let gone = paths(line).filter(|path| !exists(path));
            faults.extend(
                gone.map(|path| {
                    page.fault(n, format!("there is no {path}, also in core/src and engine/src"))
                }),
            );
        }
    }
    expect_none(faults);
}

#[test]
fn programs_on_pages_are_compiled() {
    let library = fs::read_to_string(root().join("src/lib.rs")).unwrap();
    let has_program = |page: &Source| page.text.lines().any(|line| line.starts_with("```rust"));
    let faults = pages().into_iter().filter(has_program).filter_map(|page| {
        let line = format!("include_str!(\"../{}\")", page.path);
        (!library.contains(&line)).then(|| page.fault(1, format!("add {line} to `mod pages` in src/lib.rs")))
    });
    expect_none(faults.collect());
}

#[test]
fn the_readme_the_api_reference_and_the_page_on_jobs_show_the_same_programs() {
    let programs = |path: &str| {
        let text = fs::read_to_string(root().join(path)).unwrap().replace("//! ", "").replace("//!", "");
        Vec::from_iter(
            text.split("no_run\n").skip(1).filter_map(|rest| rest.split("```").next()).map(String::from),
        )
    };
    let [peer, job] = <[String; 2]>::try_from(programs("README.md")).unwrap();
    assert!(peer.contains("peer.ask_durable("), "{peer}");
    assert!(job.contains("job.run(") && job.contains("task.save("), "{job}");
    assert_eq!(programs("docs/start/write-a-job.md")[0], job);
    assert_eq!(programs("src/lib.rs"), [peer, job]);
}

#[test]
fn the_index_lists_every_page() {
    let index = fs::read_to_string(root().join("docs/README.md")).unwrap();
    let is_missing = |page: &Source| {
        let path = page.path.strip_prefix("docs/").filter(|path| *path != "README.md");
        path.is_some_and(|path| !index.contains(&format!("]({path})")))
    };
    let missing = pages().into_iter().filter(is_missing);
    expect_none(missing.map(|page| page.fault(1, "add this page to docs/README.md")).collect());
}

#[test]
fn only_the_compatibility_page_names_commits() {
    let is_hash = |word: &str| {
        let is_mixed = word.contains(|c: char| c.is_ascii_digit()) && word.contains(char::is_alphabetic);
        (7..=8).contains(&word.len()) && is_mixed && word.chars().all(|c| matches!(c, '0'..='9' | 'a'..='f'))
    };
    let (mut faults, mut allowed) = (Vec::new(), 0);
    for page in pages() {
        for (n, _) in prose(&page).filter(|(_, line)| line.split(|c: char| !c.is_alphanumeric()).any(is_hash))
        {
            if page.path == "docs/compatibility.md" {
                allowed += 1;
            } else {
                faults.push(page.fault(n, "name a release by its version number"));
            }
        }
    }
    assert!(allowed > 0, "no commit was recognized");
    expect_none(faults);
}

#[test]
fn each_warning_is_explained_to_operators() {
    let page = fs::read_to_string(root().join("docs/reference/log-messages.md")).unwrap();
    let mut found = 0;
    let mut faults = Vec::new();
    for source in sources().iter().filter(|s| s.ships() && !s.path.contains("/testing/")) {
        for (n, text, has_advice) in log_lines(source) {
            found += 1;
            if !has_advice && !page.contains(&format!("`{text}")) {
                let rule = format!("{text:?} needs `advice`, or a row in docs/reference/log-messages.md");
                faults.push(source.fault(n, rule));
            }
        }
    }
    assert!(found > 20, "only {found} log lines were found");
    expect_none(faults);
}

#[test]
fn what_a_line_leads_to_is_found() {
    let line = "See [this](a/b.md#there), [that](https://c.d/e), `protocol/x`, `ca/ca.key`, `src / x` and `src/x.rs`.";
    assert_eq!(links(line).collect::<Vec<_>>(), [("a/b.md", Some("there"))]);
    assert_eq!(links("[a](#here), [b](c.md)").collect::<Vec<_>>(), [("", Some("here")), ("c.md", None)]);
    assert_eq!(paths(line).collect::<Vec<_>>(), ["protocol/x", "src/x.rs"]);
    let page = Source::new("a.md".to_owned(), "one\n```rust\ntwo\n```\nthree".to_owned());
    assert_eq!(prose(&page).map(|(n, _)| n).collect::<Vec<_>>(), [1, 5]);
}

#[test]
fn headings_have_the_anchors_of_github() {
    let text =
        "# 1. A job's `kill -9`\n## `Outbox::Eager`\n```\n# code\n```\n#no\n## [B](c.md) d_e\n## B d_e";
    let found = anchors(&Source::new("a.md".to_owned(), text.to_owned()));
    assert_eq!(Vec::from_iter(found), ["1-a-jobs-kill--9", "b-d_e", "b-d_e-1", "outboxeager"]);
}
