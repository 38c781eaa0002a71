//! Certificates, keys and revocation lists as OpenSSL and cert-manager write them.

use standin::identity::{Authority, Identity, Role};
use standin::limits::IDENTITY_LOOK;
use standin::{Builder, Client, Peer};
use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use crate::support::machines::{Machines, addr, node};
use crate::support::{PATIENCE, logs, on_simulated_ground};

const SEC1: &str = "ecparam -name prime256v1 -genkey";
const PKCS1: &str = "genrsa -traditional";
const PKCS8: &str = "genpkey -algorithm ed25519";
const CA: &str = "basicConstraints=critical,CA:TRUE\nkeyUsage=keyCertSign,cRLSign";
const BOTH: &str = "clientAuth,serverAuth";
const DNS: &str = ",DNS:peer.standin.internal";

/// A root CA and an intermediate CA. Each certificate `NAME` has the files `NAME.crt` and `NAME.key`.
struct OpenSsl(TempDir);

impl OpenSsl {
    fn new(intermediate_key: &str) -> Self {
        let this = Self(tempfile::tempdir().unwrap());
        this.run(&format!("{SEC1} -out root.key"));
        this.run("req -x509 -key root.key -subj /CN=root -days 90 -out root.crt");
        this.sign("mid", intermediate_key, "root", CA, 90);
        this
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    fn run(&self, arguments: &str) {
        let output =
            Command::new("openssl").args(arguments.split(' ')).current_dir(&self.0).output().unwrap();
        assert!(output.status.success(), "{arguments}: {}", String::from_utf8_lossy(&output.stderr));
    }

    fn sign(&self, name: &str, key: &str, by: &str, extensions: &str, days: u32) {
        fs::write(self.path("extensions"), extensions).unwrap();
        self.run(&format!("{key} -out {name}.key"));
        let subject = format!("/C=DE/O=Example/CN={name}/emailAddress=ops@example.org");
        self.run(&format!("req -new -key {name}.key -subj {subject} -out request"));
        self.run(&format!(
            "x509 -req -in request -CA {by}.crt -CAkey {by}.key -CAcreateserial -days {days} -extfile extensions -out \
             {name}.crt"
        ));
    }

    /// Issues a certificate from the intermediate CA, and writes it as cert-manager does into the directory `name`.
    fn secret(&self, name: &str, holder: &str, key: &str, (usages, dns): (&str, &str), days: u32) -> PathBuf {
        let extensions =
            format!("extendedKeyUsage={usages}\nsubjectAltName=URI:standin://test/{holder}{dns}");
        self.sign(name, key, "mid", &extensions, days);
        let dir = self.path(name);
        fs::create_dir(&dir).unwrap();
        fs::write(dir.join("tls.crt"), self.read(&format!("{name}.crt")) + &self.read("mid.crt")).unwrap();
        fs::write(dir.join("tls.key"), self.read(&format!("{name}.key"))).unwrap();
        fs::write(dir.join("ca.crt"), self.read("root.crt")).unwrap();
        dir
    }

    fn peer(&self, at: usize, key: &str) -> PathBuf {
        self.secret(node(at).as_str(), node(at).as_str(), key, (BOTH, DNS), 30)
    }

    /// A CRL of the CA `by` that revokes one certificate.
    fn crl(&self, by: &str, revoked: &str) -> String {
        let config = "[ca]\ndefault_ca=own\n[own]\ndatabase=index\ncrlnumber=number\ndefault_md=default\n";
        for (file, text) in [("config", config), ("index", ""), ("number", "01\n")] {
            fs::write(self.path(file), text).unwrap();
        }
        let ca = format!("ca -config config -cert {by}.crt -keyfile {by}.key");
        self.run(&format!("{ca} -revoke {revoked}.crt"));
        self.run(&format!("{ca} -gencrl -crldays 1 -out crl"));
        self.read("crl")
    }
}

async fn start(machines: &mut Machines, at: usize, identify: impl FnOnce(Builder) -> Builder) {
    logs();
    machines.start_as(at, addr(at), |peer| identify(peer).contacts([addr(0)]).bootstrap(at == 0)).await;
}

async fn start_error(dir: PathBuf) -> String {
    let data = tempfile::tempdir().unwrap();
    let peer = Peer::builder(node(0)).identity_dir(dir).data_dir(data.path()).bootstrap(true);
    peer.start().await.unwrap_err().to_string()
}

/// No other test may use machine `at`: the cause in the error is kept by name and address for the whole process.
async fn assert_revoked(machines: &Machines, at: usize) {
    let error = machines.peer(at).joined(PATIENCE).await.unwrap_err().to_string();
    assert!(error.contains("revoked"), "{error}");
}

#[test]
#[ignore = "make test-all: needs openssl"]
fn needs_openssl_peers_use_cert_manager_s_files_with_every_key_form() {
    on_simulated_ground(async {
        let (openssl, mut machines) = (OpenSsl::new(SEC1), Machines::new(1));
        let forms = [(PKCS1, "BEGIN RSA PRIVATE"), (SEC1, "BEGIN EC PRIVATE"), (PKCS8, "BEGIN PRIVATE")];
        for (at, (key, label)) in forms.into_iter().enumerate() {
            let dir = openssl.peer(at, key);
            assert!(fs::read_to_string(dir.join("tls.key")).unwrap().contains(label));
            start(&mut machines, at, |peer| peer.identity_dir(dir)).await;
            machines.peer(at).joined(PATIENCE).await.unwrap();
        }
    });
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-all: needs openssl"]
async fn needs_openssl_a_secret_that_kubernetes_swaps_is_reloaded() {
    let openssl = OpenSsl::new(SEC1);
    let [old, new] =
        [("old", 30), ("new", 60)].map(|(name, days)| openssl.secret(name, "w00", SEC1, (BOTH, DNS), days));
    let mount = openssl.path("mount");
    fs::create_dir(&mount).unwrap();
    symlink(&old, mount.join("..data")).unwrap();
    for file in ["tls.crt", "tls.key", "ca.crt"] {
        symlink(format!("..data/{file}"), mount.join(file)).unwrap();
    }
    let peer = Peer::builder(node(0)).identity_dir(&mount).data_dir(openssl.path("data")).bootstrap(true);
    let peer = peer.start().await.unwrap();
    let before = peer.certificate_expires(&node(0)).unwrap();
    symlink(new, mount.join("..data_tmp")).unwrap();
    fs::rename(mount.join("..data_tmp"), mount.join("..data")).unwrap();
    fs::remove_dir_all(old).unwrap();
    let begin = Instant::now();
    while peer.certificate_expires(&node(0)).unwrap() == before {
        assert!(begin.elapsed() < IDENTITY_LOOK + PATIENCE, "it keeps the old certificate");
        sleep(Duration::from_millis(50)).await;
    }
    peer.shutdown().await;
}

#[test]
#[ignore = "make test-all: needs openssl"]
fn needs_openssl_a_certificate_that_peers_would_reject_is_refused_at_start_and_at_renewal() {
    on_simulated_ground(async {
        let (openssl, mut machines) = (OpenSsl::new(SEC1), Machines::new(1));
        let good = Identity::load(openssl.peer(0, SEC1)).unwrap();
        start(&mut machines, 0, |peer| peer.identity(good)).await;
        let secret = |name, content| openssl.secret(name, "w00", SEC1, content, 30);
        let (alone, revoked) = (secret("alone", (BOTH, DNS)), secret("revoked", (BOTH, DNS)));
        fs::write(alone.join("tls.crt"), openssl.read("alone.crt")).unwrap();
        fs::write(revoked.join("crl.pem"), openssl.crl("mid", "revoked")).unwrap();
        let cases = [
            (secret("nameless", (BOTH, "")), "lacks the DNS name peer.standin.internal"),
            (secret("server", ("serverAuth", DNS)), "lacks the extended key usage clientAuth"),
            (secret("client", ("clientAuth", DNS)), "lacks the extended key usage serverAuth"),
            (alone, "if an intermediate CA issued it"),
            (revoked, "has been revoked"),
        ];
        for (dir, cause) in cases {
            let renewal =
                machines.peer(0).set_identity(Identity::load(&dir).unwrap()).unwrap_err().to_string();
            let start = start_error(dir).await;
            assert!(renewal.contains(cause) && start.contains(cause), "{cause}: {renewal}; {start}");
        }
    });
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-all: needs openssl"]
async fn needs_openssl_a_client_needs_only_the_client_usage() {
    let openssl = OpenSsl::new(SEC1);
    let peer = Peer::builder(node(0)).identity_dir(openssl.peer(0, SEC1)).data_dir(openssl.path("data"));
    let peer = peer.bootstrap(true).clients(([127, 0, 0, 1], 0).into()).start().await.unwrap();
    peer.joined(PATIENCE).await.unwrap();
    let connect = |usage| {
        let identity = Identity::load(openssl.secret(usage, "client/shop", SEC1, (usage, ""), 30)).unwrap();
        Client::connect(identity, peer.client_addr())
    };
    connect("clientAuth").await.unwrap();
    let error = connect("serverAuth").await.unwrap_err().to_string();
    assert!(error.contains("lacks the extended key usage clientAuth"), "{error}");
    peer.shutdown().await;
}

#[test]
#[ignore = "make test-all: needs openssl"]
fn needs_openssl_a_crl_revokes_a_certificate_behind_an_intermediate_or_the_intermediate_itself() {
    on_simulated_ground(async {
        let (openssl, mut machines) = (OpenSsl::new(SEC1), Machines::new(1));
        let dirs = [0, 31, 32].map(|at| openssl.peer(at, SEC1));
        let mut crls = openssl.crl("mid", "w31");
        // A second intermediate, with the same name as the first, issues the last certificate and is then revoked.
        openssl.sign("mid", SEC1, "root", CA, 90);
        let behind_revoked = openssl.peer(33, SEC1);
        crls += &openssl.crl("root", "mid");
        fs::write(dirs[0].join("crl.pem"), &crls).unwrap();
        let saved = openssl.path("saved");
        Identity::load(&dirs[0]).unwrap().save(&saved).unwrap();
        for (at, dir) in [(0, &saved), (31, &dirs[1]), (32, &dirs[2]), (33, &behind_revoked)] {
            let identity = Identity::load(dir).unwrap();
            start(&mut machines, at, |peer| peer.identity(identity)).await;
        }
        machines.peer(32).joined(PATIENCE).await.unwrap();
        assert_revoked(&machines, 31).await;
        assert_revoked(&machines, 33).await;

        let foreign = openssl.crl("mid", "w33").into_bytes();
        openssl.run("crl -in crl -outform der -out crl.der");
        let unusable = [
            (foreign, "signed the revocation list"),
            (crls.as_bytes()[..crls.len() - 40].to_vec(), "copy it again"),
            (vec![], "it is empty"),
            (fs::read(openssl.path("crl.der")).unwrap(), "openssl crl -inform der"),
        ];
        for (bytes, cause) in unusable {
            fs::write(dirs[0].join("crl.pem"), bytes).unwrap();
            let error = Identity::load(&dirs[0]).unwrap_err().to_string();
            assert!(error.contains("crl.pem") && error.contains(cause), "{cause}: {error}");
        }
    });
}

#[test]
#[ignore = "make test-all: needs openssl"]
fn needs_openssl_an_intermediate_ca_from_openssl_issues_and_revokes() {
    for key in [PKCS1, SEC1, PKCS8] {
        on_simulated_ground(async {
            let (openssl, mut machines) = (OpenSsl::new(key), Machines::new(1));
            fs::write(openssl.path("ca.pem"), openssl.read("mid.crt") + &openssl.read("root.crt")).unwrap();
            fs::write(openssl.path("ca.key"), openssl.read("mid.key")).unwrap();
            let mut authority = Authority::load_for_cluster(&openssl.0, "test").unwrap();
            let (stolen, good) = (authority.issue(&node(34)).unwrap(), authority.issue(&node(2)).unwrap());
            fs::write(openssl.path("issued.crt"), good.chain_pem()).unwrap();
            openssl.run("verify -CAfile root.crt -untrusted issued.crt issued.crt");
            authority.revoke(Role::Peer, &node(34), &[]).unwrap();

            // This peer trusts only the root.
            let dir = openssl.peer(0, SEC1);
            authority.save_revocations(&dir).unwrap();
            for (at, identity) in [(0, Identity::load(dir).unwrap()), (34, stolen), (2, good)] {
                start(&mut machines, at, |peer| peer.identity(identity)).await;
            }
            machines.peer(2).joined(PATIENCE).await.unwrap();
            assert_revoked(&machines, 34).await;
        });
    }
}

#[test]
fn an_expired_certificate_is_refused_at_start_and_a_list_that_revokes_the_current_one_is_applied() {
    on_simulated_ground(async {
        let (mut authority, dir) = (Authority::create("test").unwrap(), tempfile::tempdir().unwrap());
        let expired = authority.issue_for(&node(0), UNIX_EPOCH, UNIX_EPOCH + Duration::from_secs(1)).unwrap();
        expired.save(&dir).unwrap();
        let error = start_error(dir.path().to_owned()).await;
        assert!(error.contains("has expired") && error.contains(dir.path().to_str().unwrap()), "{error}");

        let (own, mut machines) = (authority.issue(&node(0)).unwrap(), Machines::new(1));
        start(&mut machines, 0, |peer| peer.identity(own.clone())).await;
        authority.revoke(Role::Peer, &node(0), &[]).unwrap();
        machines.peer(0).set_identity(own.with_revocations(authority.revocations()).unwrap()).unwrap();
    });
}
