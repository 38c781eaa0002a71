//! docs/reference/settings.md lists every command, flag, environment variable and exit status.

use clap::{Command, CommandFactory};

use crate::{Cli, EXIT_STATUS};

/// The part of the page that describes this command.
fn reference() -> String {
    let page = std::fs::read_to_string("docs/reference/settings.md").unwrap();
    page.split_once("\n## The `standin` command\n").unwrap().1.to_owned()
}

/// Whether `words` occurs in `text`, and not only as a part of a longer name.
fn mentions(text: &str, words: &str) -> bool {
    let is_in_name = |c: char| c.is_alphanumeric() || c == '-' || c == '_';
    text.match_indices(words).any(|(at, _)| !text[at + words.len()..].starts_with(is_in_name))
}

/// The subcommands, flags and environment variables below `parent` that `page` does not mention.
fn undocumented(parent: &Command, prefix: &str, page: &str) -> Vec<String> {
    let mut missing = vec![];
    for command in parent.get_subcommands().filter(|command| !command.is_hide_set()) {
        let name = format!("{prefix}{}", command.get_name());
        if !mentions(page, &format!("`{name}")) && !mentions(page, &format!("`standin {name}")) {
            missing.push(name.clone());
        }
        for argument in command.get_arguments().filter(|argument| !argument.is_hide_set()) {
            let flag = argument.get_long().map(|long| format!("--{long}"));
            let variable = argument.get_env().map(|variable| variable.to_string_lossy().into_owned());
            let unknown = flag.into_iter().chain(variable).filter(|word| !mentions(page, word));
            missing.extend(unknown.map(|word| format!("{name} {word}")));
        }
        missing.extend(undocumented(command, &format!("{name} "), page));
    }
    missing
}

#[test]
fn every_command_and_flag_is_in_the_reference() {
    assert_eq!(
        undocumented(&Cli::command(), "", &reference()),
        [""; 0],
        "missing from docs/reference/settings.md"
    );
}

#[test]
fn an_undocumented_command_or_flag_is_found() {
    let page = reference().replace("--every", "--every-other").replace("`cert show", "`cert print");
    let missing = undocumented(&Cli::command(), "", &page);
    assert!(missing.contains(&"top --every".to_owned()), "{missing:?}");
    assert!(missing.contains(&"cert show".to_owned()), "{missing:?}");
}

#[test]
fn every_exit_status_is_in_the_reference() {
    let page = reference();
    let statuses: Vec<u8> =
        EXIT_STATUS.lines().filter_map(|line| line.split_whitespace().next()?.parse().ok()).collect();
    assert!(statuses.len() >= 5, "only {statuses:?} were found");
    for status in statuses {
        assert!(
            page.contains(&format!("\n| {status} |")),
            "docs/reference/settings.md lacks the exit status {status}"
        );
    }
}
