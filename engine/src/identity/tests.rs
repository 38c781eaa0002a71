use super::*;
use crate::util::text::as_saved;
use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, SystemTime};

fn worker(n: u32) -> NodeId {
    NodeId::new(format!("worker-{n}")).unwrap()
}

#[test]
fn an_issued_identity_names_its_node_and_cluster() {
    let identity = Identity::development("demo", &worker(7)).unwrap();
    assert_eq!((identity.node_id(), identity.cluster()), (&worker(7), "demo"));
    let again = Identity::from_pem(identity.chain_pem(), identity.key_pem(), identity.roots_pem()).unwrap();
    assert_eq!(again.node_id(), &worker(7));
}

#[test]
fn an_authority_survives_its_pem_form_and_goes_on_signing_for_the_same_roots() {
    let authority = DevAuthority::create("demo").unwrap();
    let (certificate, key) = authority.to_pem();
    let again = Authority::from_pem(&certificate, &key).unwrap();
    assert_eq!(again.cluster(), "demo");
    assert_eq!(
        again.issue(&worker(1)).unwrap().roots_pem(),
        authority.issue(&worker(2)).unwrap().roots_pem()
    );
}

#[test]
fn parts_that_do_not_belong_together_are_refused() {
    let (a, b) = (Authority::create("demo").unwrap(), Authority::create("demo").unwrap());
    let swapped = Authority::from_pem(&a.to_pem().0, &b.to_pem().1);
    assert!(matches!(swapped, Err(IdentityError::WrongKey)), "{swapped:?}");

    let (one, two) = (a.issue(&worker(1)).unwrap(), a.issue(&worker(2)).unwrap());
    let swapped = Identity::from_pem(one.chain_pem(), two.key_pem(), one.roots_pem());
    assert!(matches!(swapped, Err(IdentityError::WrongKey)), "{swapped:?}");

    let node_as_authority = Authority::from_pem(one.chain_pem(), one.key_pem());
    assert!(matches!(node_as_authority, Err(IdentityError::Unnamed { .. })), "{node_as_authority:?}");
    let authority_as_node = Identity::from_pem(&a.to_pem().0, &a.to_pem().1, &a.to_pem().0);
    assert!(matches!(authority_as_node, Err(IdentityError::Unnamed { .. })), "{authority_as_node:?}");
}

#[test]
fn garbage_is_an_error_and_never_a_panic() {
    for text in ["", "garbage", "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"] {
        assert!(Identity::from_pem(text, text, text).is_err());
        assert!(Authority::from_pem(text, text).is_err());
    }
    assert!(matches!(Authority::create("a/b"), Err(IdentityError::ClusterName(_))));
    assert!(matches!(Authority::create(""), Err(IdentityError::ClusterName(_))));
}

#[test]
fn files_are_secret_where_they_must_be_and_never_overwritten() {
    let dir = tempfile::tempdir().unwrap();
    let (ca, node) = (dir.path().join("ca"), dir.path().join("node"));
    Authority::create("demo").unwrap().save(&ca).unwrap();
    Authority::load(&ca).unwrap().issue(&worker(1)).unwrap().save(&node).unwrap();
    assert_eq!(Identity::load(&node).unwrap().node_id(), &worker(1));

    for secret in [ca.join("ca.key"), node.join("node.key")] {
        assert_eq!(std::fs::metadata(&secret).unwrap().permissions().mode() & 0o777, 0o600);
    }
    let again = Authority::create("demo").unwrap().save(&ca);
    assert!(matches!(again, Err(IdentityError::Exists(_))), "{again:?}");
    let missing = Identity::load(dir.path()).unwrap_err().to_string();
    assert!(missing.contains("node.pem"), "{missing}");
}

#[test]
fn validity_is_read_back_from_the_certificate() {
    let from = SystemTime::UNIX_EPOCH + Duration::from_secs(1_000_000_000);
    let authority = Authority::create("demo").unwrap();
    let identity = authority.issue_for(&worker(1), from, from + Duration::from_secs(60)).unwrap();
    let validity = identity.validity().unwrap();
    assert_eq!(validity.to_string(), "from 2001-09-09 01:46:40 UTC until 2001-09-09 01:47:40 UTC");
    assert_eq!(Validity::of_certificate(&CertificateDer::from(vec![0x30, 0x84, 1])), None);
}

/// A directory with an identity, of which one file was replaced.
fn dir_with(file: &str, bytes: &[u8]) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    identity().save(dir.path()).unwrap();
    std::fs::write(dir.path().join(file), bytes).unwrap();
    dir
}

/// One for all tests of files: parts of two do not belong together.
fn identity() -> &'static Identity {
    static ONE: std::sync::LazyLock<Identity> =
        std::sync::LazyLock::new(|| Identity::development("demo", &worker(7)).unwrap());
    &ONE
}

#[test]
fn files_are_read_as_editors_shells_and_tools_leave_them() {
    let parts = [
        ("node.pem", identity().chain_pem()),
        ("node.key", identity().key_pem()),
        ("ca.pem", identity().roots_pem()),
    ];
    for (file, pem) in parts {
        let spaced = format!("\n\n  {}\n\n", pem.replace('\n', " \n  \n"));
        let in_one_line = pem.replace('\n', "");
        let spelled_out = pem.replace('\n', "\\n");
        let explained = format!("Subject: CN = Müller\n{pem}friendlyName: x\n");
        let mut saved: Vec<Vec<u8>> =
            [pem, &spaced, &in_one_line, &spelled_out, &explained].into_iter().flat_map(as_saved).collect();
        saved.push([b"CN = M\xfcller\n", pem.as_bytes()].concat());
        for bytes in saved {
            let read = Identity::load(dir_with(file, &bytes).path());
            let read = read.unwrap_or_else(|e| panic!("{e}: {:?}", String::from_utf8_lossy(&bytes)));
            assert_eq!(read.chain_pem(), identity().chain_pem());
            assert_eq!(read.key_pem(), identity().key_pem());
            assert_eq!(read.roots_pem(), identity().roots_pem());
        }
    }
}

#[test]
fn what_cannot_be_read_is_an_error_that_names_the_file_and_says_what_to_do() {
    let (chain, key) = (identity().chain_pem(), identity().key_pem());
    let named = |label: &str| key.replace("PRIVATE KEY", label);
    let der_key = PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap().secret_der().to_vec();
    let old_encrypted =
        "-----BEGIN EC PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\n\nAAAA\n-----END EC PRIVATE KEY-----";
    let text = |text: &str| text.as_bytes().to_vec();
    let cases = [
        ("node.key", text(""), "it is empty"),
        ("node.key", text("secret"), "no -----BEGIN line"),
        ("node.key", text(chain), "expected a private key, but found a certificate"),
        ("node.key", text(&named("ENCRYPTED PRIVATE KEY")), "openssl pkey -in OLD -out NEW"),
        ("node.key", text(old_encrypted), "openssl pkey -in OLD -out NEW"),
        ("node.key", text(&named("DSA PRIVATE KEY")), "openssl pkcs8 -topk8"),
        ("node.key", text(&named("EC PRIVATE KEY")), "corrupt or of an unsupported type"),
        ("node.key", der_key, "openssl pkey -inform der"),
        ("node.key", text(&key[..90]), "truncated inside a PEM block"),
        ("node.pem", text(key), "expected a certificate, but found a private key"),
        ("node.pem", identity().chain()[0].to_vec(), "openssl x509 -inform der"),
        ("node.pem", vec![0x30, 5, 2, 1, 3, 0x30, 0], "openssl pkcs12"),
        ("ca.pem", text(&named("CERTIFICATE REQUEST")), "only a CERTIFICATE REQUEST"),
        ("ca.pem", text(&chain.replacen('M', "!", 1)), "damaged"),
        ("revoked.txt", text(""), "it is empty"),
        ("ca.pem", vec![b'x'; 300 << 10], "larger than 262144 bytes"),
    ];
    for (file, bytes, advice) in cases {
        let told = Identity::load(dir_with(file, &bytes).path()).unwrap_err().to_string();
        assert!(told.contains(file) && told.contains(advice), "{advice}: {told}");
    }
    let dir = dir_with("x", b"");
    std::fs::remove_file(dir.path().join("ca.pem")).unwrap();
    std::fs::create_dir(dir.path().join("ca.pem")).unwrap();
    let told = Identity::load(dir.path()).unwrap_err().to_string();
    assert!(told.contains("ca.pem: it is a directory"), "{told}");
}
