//! Writes a golden directory: what a small cluster lives through until its power goes out.

use futures_util::{StreamExt, TryStreamExt};
use standin::actor::{Actor, ActorRef, FailoverPolicy, Handler};
use standin::testing::Prng;
use standin::{CreateOptions, Placement, Reason};
use std::time::Duration;

use super::kinds::{Aged, Boom, Fussy, Grow, Leaf, Show, Sieve, Slab};
use super::post::{Aside, Dictate, Harm, Post};
use super::record::{Fate, Letters, Replied};
use super::shapes::Shapes;
use super::town::{Town, is_closed, node};
use super::{DIRECTORIES, disks};
use crate::support::{PATIENCE, logs};

/// Short states at each node.
const SHORT: u64 = 30;
/// States of one to some thousand bytes at each node.
const MIDDLING: u64 = 3;
/// All but those that come in the place of others.
const NODES: [&str; 8] = ["desk", "cut-1", "cut-2", "cut-3", "renewed", "lost", "half", "left"];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make golden"]
async fn record_directories() {
    logs();
    let release = std::env::var("STANDIN_GOLDEN").expect("STANDIN_GOLDEN names the release");
    let folder = tempfile::tempdir().unwrap();
    let mut town = Town::found(folder.path()).await;
    for name in ["cut-1", "cut-2", "cut-3", "renewed"] {
        town.start(name, Fate::Cut).await;
    }
    town.start("lost", Fate::Lost).await;
    town.start("half", Fate::Down).await;
    let leaver = town.settle("left", Fate::Left).await;
    town.populate().await;
    town.correspond().await;
    town.harm().await;
    town.end_and_fail().await;
    town.talk().await;

    // What was only in their databases' logs goes into tables when they are back.
    for name in ["cut-1", "cut-2"] {
        town.calm().await;
        town.kill(name).await;
        town.restart(name).await;
    }
    town.calm().await;
    town.kill("renewed").await;
    town.replace("renewed").await;
    town.calm().await;
    leaver.leave(PATIENCE).await.unwrap();
    drop(leaver);
    is_closed(folder.path(), "left").await;
    town.calm().await;
    town.lose().await;
    town.calm().await;
    town.save_half().await;
    town.calm().await;
    town.go_dark().await;
    town.close().await.write(folder.path());
    DIRECTORIES.pack(folder.path(), &release);
    disks::have_what_they_are_there_for(&release);
}

/// A home.
pub fn at(name: &str) -> Placement {
    Placement::On(node(name))
}

pub fn named<A: Actor>(key: &str) -> ActorRef<A> {
    ActorRef::new(key).unwrap()
}

impl Town {
    /// Notes a state that was acknowledged.
    pub fn note<A: Actor>(&self, key: &str, state: &A) {
        self.note_bytes::<A>(key, &state.encode().unwrap());
    }

    fn note_bytes<A: Actor>(&self, key: &str, state: &[u8]) {
        let kind = self.folder.join("states").join(A::KIND);
        std::fs::create_dir_all(&kind).unwrap();
        std::fs::write(kind.join(key), state).unwrap();
    }

    /// Notes what an actor says of itself, once that is durable.
    async fn note_shown<A: Handler<Show>>(&self, key: &str) {
        let shown = self.desk.ask_durable(&named::<A>(key), Show, PATIENCE).await.unwrap();
        self.note_bytes::<A>(key, &shown);
    }

    pub async fn create<A: Actor + Clone>(&self, key: &str, state: A, how: impl Into<CreateOptions>) {
        self.desk.create(key, state.clone(), how).await.unwrap();
        self.note(key, &state);
    }

    pub async fn post(&self, key: &str, home: &str) -> ActorRef<Post> {
        self.desk.create(key, Post::default(), at(home)).await.unwrap()
    }

    /// What is written first, and mostly stays.
    async fn populate(&self) {
        let keys = NODES.iter().flat_map(|home| (0..SHORT + MIDDLING).map(move |n| (*home, n)));
        let leaves = keys.map(|(home, n)| async move {
            let length = if n < SHORT { n } else { 700 * (n - SHORT + 1) };
            let mut leaf = Leaf { numbers: vec![n], text: words(n, length as usize) };
            let key = format!("{home}-{n}");
            let name = self.desk.create(&key, leaf.clone(), at(home)).await?;
            for more in 0..n % 3 {
                self.desk.ask_durable(&name, Grow(more), PATIENCE).await?;
                leaf.grow(Grow(more));
            }
            self.note(&key, &leaf);
            Ok::<_, standin::CallError>(())
        });
        futures_util::stream::iter(leaves).buffer_unordered(32).try_collect::<()>().await.unwrap();
        self.create("words", Slab(words(1, 250_000).into_bytes()), at("cut-1")).await;
        self.create("noise", Slab(noise(2 << 20)), at("cut-2")).await;
        let both = [words(2, 60_000).into_bytes(), noise(600_000)].concat();
        self.create("both", Slab(both), at("lost")).await;
        self.create("here", Shapes::new(), at("renewed")).await;
        self.create("there", Shapes::new(), at("lost")).await;
        self.create("old", Aged(7, words(3, 9)), at("cut-3")).await;
        for n in 0..5 {
            let down = FailoverPolicy::StandIn { after: Duration::ZERO };
            self.create(&format!("stood-in-{n}"), Leaf::default(), at("lost").down(down)).await;
        }
    }

    /// Letters are written, durably, and all that is known of them noted.
    pub async fn dictate(&mut self, from: &str, to: &str, number: u64) {
        self.desk.ask_durable(&named::<Post>(from), Dictate(to.to_owned(), number), PATIENCE).await.unwrap();
        self.record.letters.push(Letters { from: from.to_owned(), to: to.to_owned(), number });
    }

    /// Waits until a post is so, durably.
    pub async fn post_is(&self, post: &str, so: impl Fn(&Post) -> bool) -> Post {
        let end = tokio::time::Instant::now() + PATIENCE;
        loop {
            // One that panics takes back what it has just said.
            let seen = self.desk.ask_durable(&named::<Post>(post), Show, PATIENCE).await;
            let seen = seen.map(|state| Post::decode(&state).unwrap());
            match seen {
                Ok(seen) if so(&seen) => return seen,
                seen => assert!(tokio::time::Instant::now() < end, "{post} is still {seen:?}"),
            }
        }
    }

    /// Letters that arrive.
    async fn correspond(&mut self) {
        for (key, home) in [("near", "cut-1"), ("far", "cut-2"), ("away", "lost"), ("busy", "cut-3")] {
            self.post(key, home).await;
        }
        self.dictate("near", "far", 7).await;
        self.dictate("far", "near", 3).await;
        self.post_is("far", |far| far.got.get("near") == Some(&7)).await;
        self.post_is("near", |near| near.got.get("far") == Some(&3)).await;
    }

    /// A message that is put aside, and one behind it.
    async fn harm(&mut self) {
        self.post("harmer", "cut-2").await;
        self.post("harmed", "cut-1").await;
        self.desk.ask_durable(&named::<Post>("harmer"), Harm("harmed".to_owned()), PATIENCE).await.unwrap();
        self.dictate("harmer", "harmed", 2).await;
        self.post_is("harmed", |harmed| harmed.got.get("harmer") == Some(&2)).await;
        let aside = self.desk.ask_durable(&named::<Post>("harmed"), Aside, PATIENCE).await.unwrap();
        assert_eq!(aside.len(), 1);
        self.record.harmed = ("harmed".to_owned(), aside);
        self.note_shown::<Post>("harmed").await;
    }

    async fn end_and_fail(&mut self) {
        let leaf = self.desk.create("ended", Leaf::default(), at("cut-1")).await.unwrap();
        let post = self.post("ended", "cut-2").await;
        self.post("bereaved", "cut-3").await;
        self.desk.stop(&leaf).await.unwrap();
        self.desk.stop(&post).await.unwrap();
        self.record.ended = vec![leaf.id().to_string(), post.id().to_string()];
        let bereaved = named::<Post>("bereaved");
        self.desk.ask_durable(&bereaved, Dictate("ended".to_owned(), 2), PATIENCE).await.unwrap();
        self.post_is("bereaved", |post| post.undelivered == 2).await;
        self.note_shown::<Post>("bereaved").await;

        self.create("failed", Fussy { text: words(4, 20) }, at("cut-3")).await;
        let fussy = named::<Fussy>("failed");
        while self.desk.ask(&fussy, Boom).await.unwrap_err().reason != Reason::Failed {}
        self.record.failed = "failed".to_owned();

        let sieve = self.desk.create("forgetful", Sieve { numbers: vec![1, 2] }, at("cut-2")).await.unwrap();
        self.desk.ask(&sieve, Grow(3)).await.unwrap();
        self.record.forgetful = ("forgetful".to_owned(), 2);
    }

    /// A session whose messages had replies, two of which its client may not have.
    async fn talk(&mut self) {
        let name = self.desk.create("asked", Leaf::default(), at("cut-1")).await.unwrap();
        let session = self.desk.session().await.unwrap();
        // The last two go together, behind the first: each message tells that the replies before it have come.
        let asks = (1..=3).map(|n| session.ask(&name, Grow(n)));
        assert_eq!(futures_util::future::join_all(asks).await, [Ok(1), Ok(2), Ok(3)]);
        self.note("asked", &Leaf { numbers: vec![1, 2, 3], ..Leaf::default() });
        let (session, leaf) = (session.id(), "asked".to_owned());
        self.record.replied = Replied { session, next: 2, leaf, grown: vec![(2, 2), (3, 3)] };
    }
}

/// So many words, which can be compressed.
fn words(seed: u64, length: usize) -> String {
    let mut random = Prng::new(seed);
    let all = ["actor ", "machine ", "disk ", "is ", "away ", "и ", "снова ", "1234567 "];
    (0..length).map(|_| *random.pick(&all)).collect()
}

/// Bytes that a chunk by itself cannot compress; the whole can, as it repeats itself with small changes.
fn noise(length: usize) -> Vec<u8> {
    let mut random = Prng::new(length as u64);
    let theme: Vec<u8> = (0..20_000).flat_map(|_| random.any().to_le_bytes()).collect();
    let mut all: Vec<u8> = theme.into_iter().cycle().take(length).collect();
    for at in (0..length).step_by(3000) {
        all[at] = random.any() as u8;
    }
    all
}
