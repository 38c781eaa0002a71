//! Describes an error that occurred while walking a directory tree.

/// The path and the cause. The error's own text omits the cause.
pub fn describe(error: &walkdir::Error) -> String {
    match (error.path(), error.io_error()) {
        (Some(path), Some(cause)) => format!("{}: {cause}", path.display()),
        (None, Some(cause)) => cause.to_string(),
        (_, None) => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::describe;

    #[test]
    fn the_description_has_the_path_and_the_cause() {
        let dir = tempfile::tempdir().unwrap();
        let missing = dir.path().join("missing");
        let error = walkdir::WalkDir::new(&missing).into_iter().next().unwrap().unwrap_err();
        assert_eq!(
            describe(&error),
            format!("{}: No such file or directory (os error 2)", missing.display())
        );
    }
}
