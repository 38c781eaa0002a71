//! The published crates have the metadata and the files that they need, and no others.

use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::{root, sources};

/// Features that the hosted documentation omits: one adds only the command, and the others are for the tests.
const UNDOCUMENTED_FEATURES: [&str; 3] = ["cli", "canary", "golden"];

/// Files that cargo writes into a package.
const GENERATED: [&str; 3] = [".cargo_vcs_info.json", "Cargo.lock", "Cargo.toml.orig"];

pub(super) fn cargo(arguments: &[&str]) -> String {
    let mut command = Command::new(env!("CARGO"));
    let output =
        command.current_dir(root()).args(arguments).args(["--locked", "--offline"]).output().unwrap();
    assert!(output.status.success(), "cargo {arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// The metadata of the workspace's packages that may be published.
fn published() -> Vec<Value> {
    let metadata: Value =
        serde_json::from_str(&cargo(&["metadata", "--no-deps", "--format-version=1"])).unwrap();
    let mut packages = metadata["packages"].as_array().unwrap().clone();
    packages.retain(|package| package["publish"].is_null());
    let names: BTreeSet<&str> = packages.iter().map(name).collect();
    assert_eq!(
        names,
        ["standin", "standin-client", "standin-core", "standin-engine", "standin-macros"].into()
    );
    packages
}

fn name(package: &Value) -> &str {
    package["name"].as_str().unwrap()
}

fn strings(list: &Value) -> Vec<&str> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str).collect()
}

/// The relative paths that a source file passes to `include_str!` or `include_bytes!`.
fn embedded(text: &str) -> impl Iterator<Item = &str> {
    let calls =
        ["include_str!(\"", "include_bytes!(\""].into_iter().flat_map(|call| text.split(call).skip(1));
    calls.filter_map(|rest| rest.split('"').next())
}

#[test]
fn published_crates_have_complete_metadata() {
    for package in published() {
        let name = name(&package);
        for field in ["description", "license", "readme", "rust_version"] {
            assert!(package[field].is_string(), "{name} has no {field}");
        }
        for field in ["keywords", "categories"] {
            assert!((1..=5).contains(&strings(&package[field]).len()), "{name} needs one to five {field}");
        }
    }
}

#[test]
fn hosted_documentation_shows_every_feature_and_compiles_no_rocksdb() {
    for package in published() {
        let (name, settings) = (name(&package), &package["metadata"]["docs"]["rs"]);
        let features = package["features"].as_object().unwrap();
        let mut shown = strings(&settings["features"]);
        shown.extend(shown.clone().into_iter().flat_map(|feature| strings(&features[feature])));
        for feature in features.keys().filter(|feature| !UNDOCUMENTED_FEATURES.contains(&feature.as_str())) {
            assert!(
                shown.contains(&feature.as_str()),
                "the documentation of {name} omits the feature {feature}"
            );
        }
        let skips_rocksdb = strings(&settings["cargo-args"]).concat().contains("env.ROCKSDB_LIB_DIR=");
        assert_eq!(skips_rocksdb, ["standin", "standin-engine"].contains(&name), "{name}");
    }
}

#[test]
fn packages_contain_their_sources_licences_and_embedded_files() {
    let sources = sources();
    for package in published() {
        let name = name(&package);
        let dir =
            Path::new(package["manifest_path"].as_str().unwrap()).parent().unwrap().canonicalize().unwrap();
        let list = cargo(&["package", "--list", "--allow-dirty", "--package", name]);
        let files: Vec<&str> = list.lines().filter(|file| !GENERATED.contains(file)).collect();
        for licence in ["LICENSE-APACHE", "LICENSE-MIT"] {
            let is_complete = fs::read(dir.join(licence)).ok() == fs::read(root().join(licence)).ok();
            assert!(files.contains(&licence) && is_complete, "{name} lacks the text of {licence}");
        }
        for file in &files {
            let is_expected =
                file.starts_with("src/") || file.starts_with("LICENSE-") || file.ends_with(".md");
            assert!(is_expected || *file == "Cargo.toml", "{name} should not contain {file}");
        }

        let mut needed = vec![dir.join("README.md")];
        for source in &sources {
            let path = root().join(&source.path).canonicalize().unwrap();
            if path.starts_with(dir.join("src")) {
                needed.extend(
                    embedded(&source.text).map(|file| path.with_file_name(file).canonicalize().unwrap()),
                );
                needed.push(path);
            }
        }
        assert!(needed.contains(&dir.join("src/lib.rs")), "the sources of {name} were not found");
        let packaged: BTreeSet<PathBuf> = files.iter().map(|file| dir.join(file)).collect();
        needed.retain(|path| !packaged.contains(path));
        assert!(needed.is_empty(), "{name} lacks {needed:?}: add them to `include` in its Cargo.toml");
    }
}
