//! Replaces the names of Rust's API in the library's errors by those of the Python package.

use standin::job::JobError;

use crate::run::{SUPERVISED_VARIABLE, quoted};

const TERMS: [(&str, &str); 6] = [
    (
        "a `HashSet` has no fixed order: use a `BTreeSet`",
        "sort a set before you iterate over it, and get a random seed from `job.once`",
    ),
    ("`Job::revise`", "`job.revise`"),
    ("`Job::release`", "`job.release`"),
    ("`Job::fetch`", "`job.fetch`"),
    ("`Job::scope`", "`job.scope`"),
    ("use `Job::run`, and give", "pass `name=`, and give"),
];

pub fn for_python(text: &str) -> String {
    TERMS.iter().fold(text.to_owned(), |text, (rust, python)| text.replace(rust, python))
}

/// What the user must add to the command in order to compute a stage or some of its tasks again.
pub fn redo_option(work: &str) -> String {
    let option = if std::env::var_os(SUPERVISED_VARIABLE).is_some() { "--redo " } else { "STANDIN_REDO=" };
    format!("{option}{}", quoted(work.as_ref()))
}

pub fn describe(error: &JobError) -> String {
    for_python(&error.to_string())
}
