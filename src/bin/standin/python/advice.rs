//! Replaces the names of Rust's API in the library's errors by those of the Python package.

use standin::job::JobError;

const TERMS: [(&str, &str); 3] = [
    (
        "a `HashSet` has no fixed order: use a `BTreeSet`",
        "sort a set before you iterate over it, and get a random seed from `job.once`",
    ),
    ("`Job::revise`", "`job.revise`"),
    ("use `Job::run`, and give", "pass `name=`, and give"),
];

pub fn for_python(text: &str) -> String {
    TERMS.iter().fold(text.to_owned(), |text, (rust, python)| text.replace(rust, python))
}

pub fn describe(error: &JobError) -> String {
    for_python(&error.to_string())
}
