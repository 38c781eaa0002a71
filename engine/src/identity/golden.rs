//! Samples of certificates: no two are made the same, and all are read.

use rustls_pki_types::CertificateDer;

use crate::golden::{LEVEL_3, R_2A3B924, SampleSink, Samples, node};
use crate::identity::{CertificateName, DevAuthority, Identity, Role, Token, Validity};

pub(crate) fn samples(to: &mut Samples) {
    to.since("c205d37");
    let identity = || DevAuthority::create("demo").unwrap().issue(&node("worker-7")).unwrap();
    let reads = |der: &[u8], name: &str| {
        let certificate = CertificateDer::from(der);
        let read = CertificateName::of_certificate(&certificate).unwrap();
        Validity::of_certificate(&certificate).is_some() && read.to_string() == name
    };
    let node = || identity().chain()[0].to_vec();
    to.read_only("certificate of a node", node, |der| reads(der, "standin://demo/worker-7"));
    let authority = || identity().roots()[0].to_vec();
    to.read_only("certificate of an authority", authority, |der| reads(der, "standin://demo"));
    to.since(R_2A3B924);
    let list = || {
        let mut authority = DevAuthority::create("demo").unwrap();
        let kept = authority.issue(&self::node("worker-7")).unwrap();
        authority.revoke(Role::Peer, kept.node_id(), &[kept.chain_pem()]).unwrap();
        [kept.chain_pem(), kept.key_pem(), kept.roots_pem(), authority.revocations()].join("\0").into_bytes()
    };
    to.read_only("list of revocations", list, |text| {
        let text = str::from_utf8(text).unwrap();
        let [chain, key, roots, list] = text.split('\0').collect::<Vec<_>>()[..] else { return false };
        Identity::from_pem(chain, key, roots).unwrap().with_revocations(list).is_ok()
    });
    to.since(LEVEL_3);
    let token = || {
        let token = Token::generate().unwrap();
        [token.expose().as_str(), token.authority().unwrap().certificate_pem()].join("\0").into_bytes()
    };
    to.read_only("cluster token and its CA", token, |text| {
        let (token, roots) = str::from_utf8(text).unwrap().split_once('\0').unwrap();
        let issued = token.parse::<Token>().unwrap().issue(Role::Peer, &self::node("worker-7")).unwrap();
        let identity = Identity::from_pem(issued.chain_pem(), issued.key_pem(), roots).unwrap();
        identity.cluster() == "default" && identity.check_usable().is_ok()
    });
}
