//! The scripts of `make setup`. Mocks take the place of apt, dpkg and RocksDB.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use super::root;

/// A mock package file holds its installation script. The package `wanted` depends on `dependency`, which apt
/// leaves in place if it comes from a local mirror.
const MOCKS: [(&str, &str); 4] = [
    (
        "apt-get",
        r#"for argument; do case $argument in Dir::Cache::archives=*) dir=${argument#*=} ;; esac; done
        echo 'ldconfig' >"$dir/wanted.deb"
        echo "$SCRIPT" >"${MIRROR:-$dir}/dependency.deb"
        url=$SCHEME:$MIRROR/dependenc%79.deb
        case "$*" in *--print-uris*) [ -z "$MIRROR" ] || echo "'$url' dependency.deb 9" ;; esac
        case "$*" in *--download-only) ;; *) touch "$INSTALLED" ;; esac"#,
    ),
    ("dpkg-deb", r#"if [ "$1" = --field ]; then basename "$2" .deb; else cat "$2"; fi"#),
    ("dpkg-query", r#"echo "$STATUS""#),
    ("sudo", r#"shift; exec "$@""#),
];

/// Returns whether anything was installed, given the dependency's installation script and its status in dpkg.
fn installs(script: &str, status: &str, options: &[&str]) -> bool {
    let [downloaded, local] = [None, Some("file")]
        .map(|mirror| installs_from(mirror, "dependency would start a service", script, status, options));
    assert_eq!(downloaded, local, "a local mirror makes a difference: {script}");
    downloaded
}

/// `mirror` is the URL scheme of a local mirror, and `refusal` the expected reason if nothing is installed.
fn installs_from(mirror: Option<&str>, refusal: &str, script: &str, status: &str, options: &[&str]) -> bool {
    let dir = tempfile::tempdir().unwrap();
    for (name, body) in MOCKS {
        let path = dir.path().join(name);
        fs::write(&path, format!("#!/bin/sh\n{body}\n")).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
    }
    let installed = dir.path().join("installed");
    let output = Command::new(root().join("scripts/setup"))
        .args(options)
        .arg("no-such-program:wanted")
        .env("PATH", format!("{}:{}", dir.path().display(), std::env::var("PATH").unwrap()))
        .envs([("SCRIPT", script), ("STATUS", status), ("SCHEME", mirror.unwrap_or_default())])
        .env("INSTALLED", &installed)
        .env("MIRROR", if mirror.is_some() { dir.path() } else { Path::new("") })
        .output()
        .unwrap();
    assert_eq!(output.status.success(), installed.exists(), "{output:?}");
    let is_explained = String::from_utf8_lossy(&output.stderr).contains(refusal);
    assert_eq!(is_explained, !installed.exists(), "{output:?}");
    installed.exists()
}

#[test]
fn a_new_package_that_starts_a_service_is_installed_only_on_request() {
    for script in [
        "invoke-rc.d --skip-systemd-native ssh $_dh_action || exit 1",
        "deb-systemd-invoke start 'dbus.service' >/dev/null || true",
        "systemctl enable getty@tty1.service || true",
    ] {
        assert!(!installs(script, "unknown ok not-installed", &[]), "{script}");
        assert!(installs(script, "", &["--allow-services"]), "{script}");
        assert!(installs(script, "install ok installed", &[]), "{script}");
    }
    assert!(installs("deb-systemd-invoke try-restart 'nftables.service'", "", &[]));
    assert!(installs("# systemctl start nothing", "", &[]));
}

#[test]
fn a_package_that_cannot_be_inspected_is_installed_only_on_request() {
    let installs = |options| installs_from(Some("mirror+file"), "cannot be inspected", "", "", options);
    assert!(!installs(&[]) && installs(&["--allow-services"]));
}

#[test]
fn the_rocksdb_script_finds_a_dependency_that_is_newer_than_the_lock_file() {
    let dir = tempfile::tempdir().unwrap();
    let write = |package: &str, name: &str, rest: &str| {
        let package = dir.path().join(package);
        fs::create_dir_all(package.join("src")).unwrap();
        fs::write(package.join("src/lib.rs"), "").unwrap();
        let manifest = format!("[package]\nname = '{name}'\nversion = '0.0.1'\nedition = '2024'\n{rest}");
        fs::write(package.join("Cargo.toml"), manifest).unwrap();
    };
    let run = || {
        let mut script = Command::new(root().join("scripts/rocksdb"));
        let output = script.arg("--print").current_dir(dir.path().join("project")).output().unwrap();
        String::from_utf8(output.stderr).unwrap()
    };
    write("mock", "librocksdb-sys", "");
    write("project", "project", "");
    assert!(run().contains("add it to Cargo.toml"));
    write("project", "project", "[dependencies]\nlibrocksdb-sys.path = '../mock'");
    let output = run();
    assert!(output.contains("the sources of librocksdb-sys 0.0.1"), "{output}");
}
