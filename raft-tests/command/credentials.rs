//! The `standin` command with a token, and with a CA from another tool.

use standin::Peer;
use standin::identity::{Identity, Role, Token};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use crate::{PATIENCE, text};

/// Runs the command with only these variables. Returns its exit status and everything that it printed.
pub fn run(dir: &Path, variables: &[(&str, &str)], arguments: &str) -> (i32, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_standin"));
    command.args(arguments.split(' ')).current_dir(dir).env_clear().envs(variables.iter().copied());
    let output = command.output().unwrap();
    (output.status.code().unwrap(), text(&output.stdout) + &text(&output.stderr))
}

#[test]
fn a_new_token_is_printed_or_written_to_a_private_file_that_is_never_overwritten() {
    let dir = tempfile::tempdir().unwrap();
    let (status, printed) = run(dir.path(), &[], "token new");
    assert_eq!((status, printed.parse::<Token>().unwrap().expose() + "\n"), (0, printed));

    let (status, printed) = run(dir.path(), &[], "token new --out token");
    let file = dir.path().join("token");
    let token = Token::load(&file).unwrap();
    assert!(status == 0 && !printed.contains("standin1_"), "{printed}");
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    let (status, printed) = run(dir.path(), &[], "token new --out token");
    assert!(status == 1 && printed.contains("already exists"), "{printed}");
    assert_eq!(Token::load(&file).unwrap(), token);
}

#[test]
fn commands_work_with_the_token_alone() {
    let (dir, token) = (tempfile::tempdir().unwrap(), Token::generate().unwrap());
    token.save(dir.path().join("token")).unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let peer = Peer::builder("w1".parse().unwrap()).token(token.clone()).data_dir(dir.path().join("data"));
    let peer = runtime.block_on(peer.bootstrap(true).clients(([127, 0, 0, 1], 0).into()).start()).unwrap();
    runtime.block_on(peer.joined(PATIENCE)).unwrap();
    let (port, secret) = (peer.client_addr().unwrap(), token.expose());
    let contact = format!("127.0.0.1:{}", port.port() - 1);

    let issued = run(dir.path(), &[], "cert issue bob --role viewer --token-file token --out bob");
    assert_eq!(issued.0, 0, "{}", issued.1);
    assert_eq!(Identity::load(dir.path().join("bob")).unwrap().role(), Role::Looker);
    let ways: [(&[(&str, &str)], String); 4] = [
        (&[("STANDIN_TOKEN", &secret), ("STANDIN_CONTACTS", &contact)], "status".to_owned()),
        (&[("STANDIN_TOKEN", ""), ("STANDIN_TOKEN_FILE", "token")], format!("status --peer {port}")),
        (&[("STANDIN_IDENTITY", "missing")], format!("status --peer {port} --token-file token")),
        (&[], format!("status --peer {port} --identity bob")),
    ];
    for (variables, arguments) in ways {
        let (status, printed) = run(dir.path(), variables, &arguments);
        assert!(
            status > 2 && printed.contains("w1") && !printed.contains("certificate"),
            "{arguments}: {printed}"
        );
    }
    runtime.block_on(peer.shutdown());
}

#[test]
fn a_misplaced_or_damaged_token_is_explained_and_never_printed() {
    let (dir, secret) = (tempfile::tempdir().unwrap(), Token::generate().unwrap().expose());
    let cases = [
        (("STANDIN_TOKEN", &secret[..]), "status --help".to_owned(), 0, "--token-file"),
        (
            ("STANDIN_TOKEN", &secret[..60]),
            "status".to_owned(),
            1,
            "STANDIN_TOKEN is not valid: it is truncated",
        ),
        (("STANDIN_TOKEN", ""), "status".to_owned(), 1, "STANDIN_TOKEN is not valid: it is empty"),
        (("STANDIN_TOKEN_FILE", &secret), "status".to_owned(), 1, "looks like a token"),
        (("STANDIN_IDENTITY", &secret), "status".to_owned(), 1, "<token>"),
        (("NO_COLOR", "1"), format!("status --token-file {secret}"), 2, "an argument contains a token"),
        (("NO_COLOR", "1"), format!("status --token={secret}"), 2, "an argument contains a token"),
        (("NO_COLOR", "1"), secret.clone(), 2, "an argument contains a token"),
    ];
    for (variable, arguments, expected, cause) in cases {
        let (status, printed) = run(dir.path(), &[variable], &arguments);
        assert!(status == expected && printed.contains(cause), "{cause}: {status} {printed}");
        assert!(!printed.contains(&secret[9..17]), "{printed}");
    }
}

#[test]
#[ignore = "make test-all: needs openssl"]
fn needs_openssl_certificates_are_issued_and_revoked_with_a_ca_from_openssl() {
    let dir = tempfile::tempdir().unwrap();
    let create = "req -x509 -newkey rsa:2048 -nodes -subj /CN=example -keyout ca.key -out ca.crt";
    let created = Command::new("openssl").args(create.split(' ')).current_dir(&dir).output().unwrap();
    assert!(created.status.success(), "{}", text(&created.stderr));
    let (status, printed) = run(dir.path(), &[], "cert issue w1 --ca . --out w1");
    assert!(status == 1 && printed.contains("pass --cluster NAME"), "{printed}");
    for arguments in ["cert revoke w2 --ca . --cluster demo", "cert issue w1 --ca . --cluster demo --out w1"]
    {
        let (status, printed) = run(dir.path(), &[], arguments);
        assert_eq!(status, 0, "{printed}");
    }
    assert_eq!(Identity::load(dir.path().join("w1")).unwrap().cluster(), "demo");
    assert!(fs::read_to_string(dir.path().join("w1/revoked.txt")).unwrap().contains("standin://demo/w2 "));
}
