//! Certificates, which say who is who.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use clap::{Args, Subcommand};
use standin::id::NodeId;
use standin::identity::{Authority, CertificateName, Identity, IdentityError, Role, read_certificates};
use standin::limits::{CERTIFICATE_BACKDATE, CERTIFICATE_LIFETIME};

use crate::token;

const DAY: Duration = Duration::from_secs(24 * 3600);

#[derive(Subcommand)]
pub enum Cert {
    /// Create a cluster's CA: ca.pem, which every machine needs, and ca.key, which must stay secret.
    ///
    /// An existing key is never overwritten.
    Ca {
        /// The cluster's name, 1 to 64 characters of A-Z a-z 0-9 . _ -
        #[arg(long)]
        cluster: String,
        /// The directory for ca.pem and ca.key.
        #[arg(long)]
        out: PathBuf,
    },
    /// Issue a certificate and a key for a peer, an operator, a client or a viewer.
    ///
    /// An existing key is never overwritten.
    Issue {
        /// The peer's node id, such as worker-7, or a client's name. A replacement machine reuses the old node id.
        ///
        /// It has 1 to 64 characters of A-Z a-z 0-9 . _ -
        node_id: String,
        /// The role: peer, operator, client or viewer. Only a peer can join the cluster.
        #[arg(long, default_value_t = Role::Peer)]
        role: Role,
        /// Lifetime in days from now, from 1 to 36500. The default is ten years.
        #[arg(long, value_parser = clap::value_parser!(u32).range(1..=36_500))]
        days: Option<u32>,
        #[command(flatten)]
        signer: Signer,
        /// The directory for node.pem, node.key and ca.pem. Copy it to the machine that will use them.
        #[arg(long)]
        out: PathBuf,
    },
    /// Print the name, cluster and validity period of a certificate.
    Show {
        /// A certificate in PEM form, such as node.pem or ca.pem.
        file: PathBuf,
    },
    /// Revoke the certificates issued so far for a peer or a client, for example after its key was stolen.
    Revoke {
        /// The peer's node id, or a client's name.
        node_id: String,
        /// The role of the certificates: peer, operator, client or viewer.
        #[arg(long, default_value_t = Role::Peer)]
        role: Role,
        /// A certificate that remains valid, such as the new node.pem. Can be repeated.
        #[arg(long, value_name = "FILE")]
        keep: Vec<PathBuf>,
        /// The directory that holds ca.pem and ca.key. The revocation list, revoked.txt, is written there.
        #[arg(long)]
        ca: PathBuf,
        /// The cluster's name, if the CA is from another tool.
        #[arg(long)]
        cluster: Option<String>,
    },
}

/// The CA that signs a new certificate.
#[derive(Args)]
pub struct Signer {
    /// The directory that holds ca.pem and ca.key. Without it, the CA is derived from the cluster's token.
    #[arg(long)]
    ca: Option<PathBuf>,
    /// The cluster's name, if the CA is from another tool.
    #[arg(long, requires = "ca")]
    cluster: Option<String>,
    /// The file with the cluster's token. The default is STANDIN_TOKEN or STANDIN_TOKEN_FILE.
    #[arg(long, value_name = "FILE", conflicts_with = "ca")]
    token_file: Option<PathBuf>,
}

impl Signer {
    fn authority(&self) -> Result<Authority, String> {
        if let Some(ca) = &self.ca {
            return authority(ca, self.cluster.as_deref());
        }
        let token = token::find(self.token_file.as_deref())?;
        let token = token.ok_or("no CA: pass --ca DIR or --token-file FILE, or set STANDIN_TOKEN")?;
        token.authority().map_err(|e| e.to_string())
    }
}

/// Does it, and returns what to say.
pub fn run(command: Cert) -> Result<String, String> {
    match command {
        Cert::Ca { cluster, out } => make_authority(&cluster, &out),
        Cert::Issue { node_id, role, days, signer, out } => issue(&node_id, (role, days), &signer, &out),
        Cert::Show { file } => show(&file),
        Cert::Revoke { node_id, role, keep, ca, cluster } => {
            revoke(&node_id, role, &keep, &ca, cluster.as_deref())
        }
    }
}

fn make_authority(cluster: &str, out: &Path) -> Result<String, String> {
    Authority::create(cluster).and_then(|authority| authority.save(out)).map_err(|e| e.to_string())?;
    let out = out.display();
    Ok(format!(
        "The CA of cluster {cluster} is in {out}. Keep {out}/ca.key secret.\nNext, for every peer: standin \
         cert issue NODE_ID --ca {out} --out DIR"
    ))
}

fn authority(ca: &Path, cluster: Option<&str>) -> Result<Authority, String> {
    let loaded =
        cluster.map_or_else(|| Authority::load(ca), |cluster| Authority::load_for_cluster(ca, cluster));
    loaded.map_err(|e| match e {
        IdentityError::Unnamed { what: "cluster" } => {
            format!("the CA in {} does not name a cluster: pass --cluster NAME", ca.display())
        }
        IdentityError::File { cause, .. } if cause.kind() == ErrorKind::NotFound => format!(
            "there is no CA in {}; create one: standin cert ca --cluster NAME --out DIR",
            ca.display()
        ),
        e => e.to_string(),
    })
}

fn issue(
    node_id: &str,
    (role, days): (Role, Option<u32>),
    signer: &Signer,
    out: &Path,
) -> Result<String, String> {
    let node = NodeId::new(node_id).map_err(|e| e.to_string())?;
    #[expect(clippy::disallowed_methods, reason = "a certificate's dates are wall-clock dates")]
    let now = SystemTime::now();
    let from = now - CERTIFICATE_BACKDATE;
    let until = days.map_or(from + CERTIFICATE_LIFETIME, |days| now + DAY * days);
    let identity = signer.authority()?.issue_as(role, &node, from, until).map_err(|e| e.to_string())?;
    identity.save(out).map_err(|e| e.to_string())?;
    Ok(format!("{} is in {}. Copy that directory to its machine.", describe(&identity), out.display()))
}

fn describe(identity: &Identity) -> String {
    format!(
        "The identity of {} in cluster {}",
        called(identity.role(), identity.node_id()),
        identity.cluster()
    )
}

fn called(role: Role, name: &NodeId) -> String {
    match role {
        Role::Peer => name.to_string(),
        Role::Looker => format!("viewer {name}"),
        _ => format!("{role} {name}"),
    }
}

fn show(file: &Path) -> Result<String, String> {
    let (name, validity) = CertificateName::of_file(file).map_err(|e| e.to_string())?;
    let who = match name.holder() {
        Some((Role::Peer, node)) => format!("node {node}"),
        Some((role, name)) => called(role, name),
        None => "authority".to_owned(),
    };
    let validity = validity.map_or_else(|| "for an unknown period".to_owned(), |v| v.to_string());
    Ok(format!("{who} of cluster {}\nvalid {validity}", name.cluster()))
}

fn revoke(
    node_id: &str,
    role: Role,
    keep: &[PathBuf],
    ca: &Path,
    cluster: Option<&str>,
) -> Result<String, String> {
    let node = NodeId::new(node_id).map_err(|e| e.to_string())?;
    let mut authority = authority(ca, cluster)?;
    let kept: Result<Vec<String>, _> = keep.iter().map(read_certificates).collect();
    let kept = kept.map_err(|e| e.to_string())?;
    let kept: Vec<&str> = kept.iter().map(String::as_str).collect();
    let list = authority.revoke(role, &node, &kept).and_then(|()| authority.save_revocations(ca));
    let list = list.map_err(|e| e.to_string())?;
    let but: Vec<String> = keep.iter().map(|file| file.display().to_string()).collect();
    let but = if but.is_empty() { String::new() } else { format!(", except {}", but.join(" and ")) };
    Ok(format!(
        "All certificates issued so far for {} are revoked{but}.\nCopy {} to the directory of node.pem on \
         every machine.",
        called(role, &node),
        list.display()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: (Role, Option<u32>) = (Role::Peer, None);

    fn by(ca: &Path) -> Signer {
        Signer { ca: Some(ca.to_owned()), cluster: None, token_file: None }
    }

    #[test]
    fn an_authority_and_a_certificate_are_made_shown_and_never_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let (ca, node) = (dir.path().join("ca"), dir.path().join("w7"));
        make_authority("demo", &ca).unwrap();
        issue("worker-7", PEER, &by(&ca), &node).unwrap();
        let shown = show(&node.join("node.pem")).unwrap();
        assert!(shown.starts_with("node worker-7 of cluster demo\nvalid from 20"), "{shown}");
        assert!(show(&ca.join("ca.pem")).unwrap().starts_with("authority of cluster demo\n"));
        assert!(issue("worker-7", PEER, &by(&ca), &node).unwrap_err().contains("already exists"));
        assert!(make_authority("demo", &ca).unwrap_err().contains("already exists"));
    }

    #[test]
    fn errors_say_what_to_do() {
        let dir = tempfile::tempdir().unwrap();
        let nothing = dir.path().join("nothing");
        assert!(
            issue("worker-7", PEER, &by(&nothing), &nothing)
                .unwrap_err()
                .contains("standin cert ca --cluster")
        );
        assert!(issue("no spaces", PEER, &by(&nothing), &nothing).unwrap_err().contains("A-Z a-z 0-9"));
        assert!(make_authority("", &nothing).unwrap_err().contains("1 to 64 characters"));
        assert!(show(&nothing).unwrap_err().contains("nothing"));
    }

    #[test]
    fn certificates_for_those_outside_say_what_they_are_for_and_until_when() {
        let dir = tempfile::tempdir().unwrap();
        let (ca, ann) = (dir.path().join("ca"), dir.path().join("ann"));
        make_authority("demo", &ca).unwrap();
        let told = issue("ann", ("operator".parse().unwrap(), Some(1)), &by(&ca), &ann).unwrap();
        assert!(told.starts_with("The identity of operator ann in cluster demo is in "), "{told}");
        assert!(
            show(&ann.join("node.pem")).unwrap().starts_with("operator ann of cluster demo\nvalid from 20")
        );
        let valid = Identity::load(&ann).unwrap().validity().unwrap();
        assert_eq!(
            valid.from.split_once(' ').unwrap().1,
            valid.until.split_once(' ').unwrap().1,
            "whole days"
        );
        let unknown = "boss".parse::<Role>().unwrap_err().to_string();
        assert!(unknown.contains("peer, operator, client and viewer"), "{unknown}");
    }

    #[test]
    fn a_revocation_is_written_beside_the_authority_and_comes_with_later_certificates() {
        let dir = tempfile::tempdir().unwrap();
        let [ca, new, other] = ["ca", "new", "other"].map(|name| dir.path().join(name));
        make_authority("demo", &ca).unwrap();
        issue("worker-7", PEER, &by(&ca), &new).unwrap();
        assert!(!new.join("revoked.txt").exists());
        let told = revoke("worker-7", Role::Peer, &[new.join("node.pem")], &ca, None).unwrap();
        assert!(
            told.contains("are revoked, except") && told.contains("ca/revoked.txt to the directory"),
            "{told}"
        );
        issue("worker-8", PEER, &by(&ca), &other).unwrap();
        let list = std::fs::read_to_string(ca.join("revoked.txt")).unwrap();
        assert!(list.contains("standin://demo/worker-7 "), "{list}");
        assert_eq!(std::fs::read_to_string(other.join("revoked.txt")).unwrap(), list);
        let wrong = revoke("worker-7", Role::Peer, &[other.join("node.pem")], &ca, None).unwrap_err();
        assert!(wrong.contains("worker-8"), "{wrong}");
    }
}
