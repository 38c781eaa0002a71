//! docs/reference/settings.md lists every command, environment variable and exit status, and `--help` describes every
//! command and argument.

use clap::builder::StyledStr;
use clap::{Arg, Command, CommandFactory};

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

fn is_blank(help: Option<&StyledStr>) -> bool {
    help.is_none_or(|text| text.to_string().trim().is_empty())
}

/// The subcommands and environment variables below `parent` that `page` does not mention, and the subcommands and
/// arguments that have no help text.
fn undocumented(parent: &Command, prefix: &str, page: &str) -> Vec<String> {
    let mut missing = vec![];
    for command in parent.get_subcommands().filter(|command| !command.is_hide_set()) {
        let name = format!("{prefix}{}", command.get_name());
        if !mentions(page, &format!("`{name}")) && !mentions(page, &format!("`standin {name}")) {
            missing.push(name.clone());
        }
        if is_blank(command.get_about()) {
            missing.push(format!("help for {name}"));
        }
        for argument in command.get_arguments().filter(|argument| !argument.is_hide_set()) {
            if is_blank(argument.get_help()) {
                missing.push(format!("help for {name} {}", argument.get_id()));
            }
            let variable = argument.get_env().map(|variable| variable.to_string_lossy().into_owned());
            let unknown = variable.into_iter().filter(|word| !mentions(page, word));
            missing.extend(unknown.map(|word| format!("{name} {word}")));
        }
        missing.extend(undocumented(command, &format!("{name} "), page));
    }
    missing
}

#[test]
fn every_command_and_argument_is_documented() {
    assert_eq!(
        undocumented(&Cli::command(), "", &reference()),
        [""; 0],
        "missing from docs/reference/settings.md or from the doc comments"
    );
}

#[test]
fn an_undocumented_command_or_argument_is_found() {
    let page = reference().replace("`cert show", "`cert print").replace("_SAVEPOINTS", "_SAVEPOINTS_2");
    let bare = Command::new("bare").arg(Arg::new("flag").long("flag"));
    let missing = undocumented(&Cli::command().subcommand(bare), "", &page);
    let variable = "savepoint list STANDIN_SAVEPOINTS";
    for expected in ["cert show", variable, "bare", "help for bare", "help for bare flag"] {
        assert!(missing.contains(&expected.to_owned()), "{expected}: {missing:?}");
    }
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
