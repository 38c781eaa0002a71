//! What the writer of a directory notes beside it: what was acknowledged before the power went out. Not what the
//! directory says.

use serde::{Deserialize, Serialize};
use standin::id::NodeId;
use standin::identity::Identity;
use standin::{Builder, Peer};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// In a folder: `record.json`, `ca`, and for each node `identities/NODE` and `disks/NODE`. Under `states`, in
/// `KIND/KEY`, is what each actor's state was when last it was acknowledged, if nothing was to change it any more.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Record {
    pub seats: BTreeMap<NodeId, Seat>,
    /// How many vote at most.
    pub voters: usize,
    /// The directory as one peer saw it last, by `KIND/KEY`.
    pub lines: BTreeMap<String, Line>,
    pub letters: Vec<Letters>,
    /// The same, but more were written while the power went out.
    pub endless: Vec<Letters>,
    /// Those that are not in the directory: a leaf and a post.
    pub ended: Vec<String>,
    /// A fussy one.
    pub failed: String,
    /// A leaf that was moved by hand: its line tells where.
    pub moved: String,
    /// A leaf, and how many numbers it was created with; it had more.
    pub forgetful: (String, u64),
    /// A post with what it had put aside.
    pub harmed: (String, Vec<(String, String)>),
    /// A post with three timers.
    pub wound: String,
    /// A post, and a leaf at the lost machine that it watches.
    pub watches: (String, String),
    pub replied: Replied,
    pub unsent: Unsent,
}

/// One node, and what became of its machine.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Seat {
    pub zone: String,
    pub addr: SocketAddr,
    pub fate: Fate,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Fate {
    /// It ran until the power went out.
    Cut,
    /// It was stopped in good order, as the last one.
    Stopped,
    /// It was killed long before the others.
    Down,
    /// The same, and its disk is gone.
    Lost,
    /// It left in good order.
    Left,
}

/// An actor's line in the directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Line {
    pub home: NodeId,
    /// The node that ran it.
    pub host: Option<NodeId>,
    pub epoch: u64,
    pub checkpoint: Option<(u64, u64)>,
}

/// So many letters were written, and the writer's state says so.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Letters {
    pub from: String,
    pub to: String,
    pub number: u64,
}

/// A session whose client knows that the messages before `next` have ended. Those from there on made a leaf grow, and
/// had replies.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Replied {
    pub session: u64,
    pub next: u64,
    pub leaf: String,
    pub grown: Vec<(u64, u64)>,
}

/// A session whose messages did not arrive: the first makes a leaf at the lost machine grow, the second rings at a post
/// that was busy.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Unsent {
    pub session: u64,
    pub leaf: String,
    pub post: String,
}

impl Record {
    pub fn read(folder: &Path) -> Self {
        let text = std::fs::read_to_string(folder.join("record.json")).unwrap();
        serde_json::from_str(&text).unwrap()
    }

    pub fn write(&self, folder: &Path) {
        std::fs::write(folder.join("record.json"), serde_json::to_string_pretty(self).unwrap() + "\n")
            .unwrap();
    }

    /// The nodes with one of these fates.
    pub fn nodes(&self, fates: &[Fate]) -> Vec<NodeId> {
        let those = self.seats.iter().filter(|(_, seat)| fates.contains(&seat.fate));
        those.map(|(node, _)| node.clone()).collect()
    }
}

/// What a process is to be, whichever process that is.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Role {
    pub node: NodeId,
    pub zone: String,
    pub identity: PathBuf,
    pub disk: PathBuf,
    pub listen: SocketAddr,
    pub contacts: Vec<SocketAddr>,
}

impl Role {
    pub fn describe(&self) -> Builder {
        Peer::builder(self.node.clone())
            .identity(Identity::load(&self.identity).unwrap())
            .data_dir(&self.disk)
            .listen(self.listen)
            .contacts(self.contacts.iter().copied())
            .label("zone", &self.zone)
    }
}
