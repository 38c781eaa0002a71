//! What becomes of the machines: one is lost, one dies while it saves, and then the power goes out.

use chaos_process::Process;
use standin::Event;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use super::kinds::{Grow, Insert, Leaf, Slab, Write};
use super::post::{Befriend, Brood, Mind, Post, Ring, Wind};
use super::record::{Letters, Line, Unsent};
use super::town::{Town, node};
use super::write::{at, named};
use crate::support::{PATIENCE, event, until};

impl Town {
    /// A machine dies that nobody replaces.
    pub async fn lose(&mut self) {
        self.post("watcher", "cut-1").await;
        self.desk.ask_durable(&named::<Post>("watcher"), Mind("lost-0".to_owned()), PATIENCE).await.unwrap();
        self.record.watches = ("watcher".to_owned(), "lost-0".to_owned());
        let mut events = self.desk.events();
        self.kill("lost").await;
        event(&mut events, |e| matches!(e, Event::TakenOver { actors: 5, .. })).await;
        for n in 0..5 {
            let key = format!("stood-in-{n}");
            self.desk.ask_durable(&named::<Leaf>(&key), Grow(n), PATIENCE).await.unwrap();
            self.note(&key, &Leaf { numbers: vec![n], ..Leaf::default() });
        }
        self.dictate("near", "away", 5).await;
        self.dictate("far", "away", 2).await;

        self.create("moved", Leaf::default(), at("cut-1")).await;
        self.desk.move_to(&named::<Leaf>("moved"), &node("cut-2")).await.unwrap();
        self.record.moved = "moved".to_owned();
    }

    /// A machine dies when the copy of a checkpoint is on its disk, and before anybody can agree that it counts.
    pub async fn save_half(&mut self) {
        let text = "only half of this save was done; ".repeat(200);
        let (desk, leaf, write) = (self.desk.clone(), named::<Leaf>("half-0"), Write(text.clone()));
        self.others("half").for_each(Process::freeze);
        let asked = tokio::spawn(async move { desk.ask_durable(&leaf, write, PATIENCE).await });
        until("the copy is on the disk", || holds(&self.disk("half").join("db"), &text[..300])).await;
        self.kill("half").await;
        self.others("half").for_each(Process::thaw);
        self.is_down("half").await;
        assert!(asked.await.unwrap().is_err());
    }

    /// What is under way when the power goes out.
    pub async fn go_dark(&mut self) {
        self.post("endless", "cut-1").await;
        self.post("reader", "renewed").await;
        self.post("wound", "cut-2").await;
        self.desk.tell(&named::<Post>("busy"), Brood).await.unwrap();
        self.dictate("near", "busy", 4).await;
        self.leave_unsent().await;
        let befriend = Befriend(Some("reader".to_owned()));
        self.desk.ask_durable(&named::<Post>("endless"), befriend, PATIENCE).await.unwrap();
        self.post_is("reader", |reader| reader.got.get("endless") >= Some(&20)).await;

        // Its timers cannot fire here: it is at another message.
        let wind = Wind(Duration::from_secs(2));
        self.desk.ask_durable(&named::<Post>("wound"), wind, PATIENCE).await.unwrap();
        self.desk.tell(&named::<Post>("wound"), Brood).await.unwrap();
        self.record.wound = "wound".to_owned();
        self.note_lines();
        // Last, so that old chunks are still there beside the new ones.
        for (key, at) in [("words", 1_000_000), ("noise", 70_000)] {
            let insert = Insert(at, "something new".repeat(50));
            self.desk.ask_durable(&named::<Slab>(key), insert.clone(), PATIENCE).await.unwrap();
            let mut slab = Slab(std::fs::read(self.folder.join("states/slab").join(key)).unwrap());
            slab.insert(insert);
            self.note(key, &slab);
        }
        let number = self.post_is("reader", |_| true).await.got["endless"];
        self.cut().await;
        self.record.endless = vec![Letters { from: "endless".to_owned(), to: "reader".to_owned(), number }];
    }

    /// A session with messages to one that is away, and to one that is busy.
    async fn leave_unsent(&mut self) {
        let session = Arc::new(self.desk.session().await.unwrap());
        let unsent = Unsent { session: session.id(), leaf: "lost-1".to_owned(), post: "busy".to_owned() };
        let (leaf, post) = (named::<Leaf>(&unsent.leaf), named::<Post>(&unsent.post));
        self.record.unsent = unsent;
        let client = session.clone();
        tokio::spawn(async move {
            let ring = Ring("from a session".to_owned());
            drop(tokio::join!(client.send(&leaf, Grow(77)), client.send(&post, ring)));
        });
        until("both are on their way", || session.newest() == 2).await;
    }

    fn note_lines(&mut self) {
        let members = self.desk.status().members;
        let node_of =
            |host| members.iter().find(|(_, m)| m.incarnation == host).map(|(node, _)| node.clone());
        let line = |line: standin::ActorStatus| {
            let checkpoint = line.checkpoint.map(|(epoch, seq)| (epoch.0, seq));
            let host = line.host.and_then(node_of);
            (line.id.to_string(), Line { home: line.home, host, epoch: line.epoch.0, checkpoint })
        };
        self.record.lines = self.desk.actors().into_iter().map(line).collect();
    }
}

/// Whether a file of a database holds a text.
fn holds(db: &Path, text: &str) -> bool {
    let files = std::fs::read_dir(db).unwrap().flatten();
    let read = |file: std::fs::DirEntry| std::fs::read(file.path()).unwrap_or_default();
    files.map(read).any(|bytes| String::from_utf8_lossy(&bytes).contains(text))
}
