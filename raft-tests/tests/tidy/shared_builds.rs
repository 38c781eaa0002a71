//! `scripts/share-build` reuses the build of another checkout only if the sources are the same, and the package
//! `shared-features` lets all selections of packages share their dependencies.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use super::packages::cargo;
use super::root;

/// A checkout of a program that prints one value. Its target directory is next to it.
struct Checkout(PathBuf);

impl Checkout {
    fn create(parent: &Path, name: &str, value: &str) -> Self {
        let checkout = Self(parent.join(name));
        fs::create_dir_all(checkout.0.join("src")).unwrap();
        fs::write(checkout.0.join("Cargo.toml"), "[package]\nname = \"tiny\"\nedition = \"2024\"\n").unwrap();
        checkout.write(value);
        checkout.run("git", &["init"]);
        checkout.run("git", &["add", "."]);
        checkout
    }

    fn write(&self, value: &str) {
        fs::write(self.0.join("src/main.rs"), format!("fn main() {{ print!({value}); }}")).unwrap();
    }

    fn run(&self, program: impl AsRef<Path>, arguments: &[&str]) -> Output {
        let mut command = Command::new(program.as_ref());
        command.args(arguments).current_dir(&self.0).env("CARGO_TARGET_DIR", self.0.with_file_name("target"));
        let output = command.output().unwrap();
        assert!(output.status.success(), "{output:?}");
        output
    }

    /// Returns the program's output, and whether it was compiled.
    fn build(&self) -> (String, bool) {
        self.run(root().join("scripts/share-build"), &[]);
        let Output { stdout, stderr, .. } = self.run("cargo", &["run", "--offline"]);
        self.run(root().join("scripts/share-build"), &[]);
        (String::from_utf8(stdout).unwrap(), String::from_utf8_lossy(&stderr).contains("Compiling"))
    }
}

#[test]
fn another_checkout_compiles_exactly_when_its_sources_differ() {
    let dir = tempfile::tempdir().unwrap();
    let older = Checkout::create(dir.path(), "older", r#""old""#);
    let first = Checkout::create(dir.path(), "first", r#""new""#);
    assert_eq!(first.build(), ("new".into(), true));
    let clone = Checkout::create(dir.path(), "fresh clone", r#""new""#);
    assert_eq!(clone.build(), ("new".into(), false));

    clone.write(r#""not recorded""#);
    clone.run("cargo", &["build", "--offline"]);
    assert_eq!(first.build(), ("new".into(), true));
    assert_eq!(older.build(), ("old".into(), true));
}

#[test]
fn a_program_never_has_the_path_of_another_checkout() {
    let dir = tempfile::tempdir().unwrap();
    for name in ["first", "second"] {
        let (path, _) = Checkout::create(dir.path(), name, "env!(\"CARGO_MANIFEST_DIR\")").build();
        assert!(path.ends_with(name), "{path}");
    }
}

/// The crates that cargo builds for a selection of packages, each with its features.
fn crates(selection: &[&str]) -> BTreeSet<String> {
    let tree = cargo(&[&["tree", "--prefix=none", "--format={p} {f}"], selection].concat());
    tree.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

#[test]
fn the_demo_and_single_tests_share_the_dependencies_of_the_workspace() {
    let workspace = crates(&["--workspace", "--all-features"]);
    let mut demo = crates(&["--package=pagerank", "--package=shared-features", "--no-default-features"]);
    assert!(!demo.iter().any(|line| line.starts_with("object_store ")), "the demo needs no savepoints");
    // It has its own build of the workspace's crates, which are listed with their paths.
    demo.retain(|line| !line.contains(" (/"));
    for selection in [demo, crates(&["--package=shared-features"])] {
        assert!(selection.len() > 100, "{selection:?}");
        let different = Vec::from_iter(selection.difference(&workspace));
        assert!(
            different.is_empty(),
            "add their missing features to scripts/shared-features: {different:#?}"
        );
    }
}
