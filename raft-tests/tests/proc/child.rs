//! What a child process does: it is this test binary, told to run this one "test".

use chaos_process::child::serve;
use futures_util::StreamExt;
use standin::actor::{ActorRef, FailoverPolicy, Kind};
use standin::{CallError, CreateOptions, Peer, Placement, Reason, Timing};
use std::fs::File;
use std::process::Command;
use std::time::Duration;
use tokio::time::Instant;

use super::actors::{Keeper, Note, Read, Walk, keep_journal};
use super::links;
use super::namespaces::workload;
use super::scale::load;
use super::store::write_until_killed;
use super::words::{Answer, PeerRole, Role, Sight, Want};
use crate::support::PATIENCE;
use crate::support::child_peer::{self, runtime};

/// Set for a peer with a port for programs outside the cluster.
pub const TAKES_CLIENTS: &str = "TAKES_CLIENTS";
/// Set for a peer whose lease must outlast the stalls of a loaded machine.
pub const LONG_LEASE: &str = "LONG_LEASE";

/// A command that runs this test binary as a child. `environment` is added to the child's.
pub fn command(environment: &[(&str, &str)]) -> Command {
    let mut command = child_peer::command(module_path!());
    command.envs(environment.iter().copied());
    command
}

#[test]
#[ignore = "make test: other tests start it as their child process"]
fn child_process() {
    child_peer::run(|role| match role {
        Role::Peer(role) => serve(&runtime(), start(role), async |peer, want| answer(&peer, want).await),
        Role::Stepper(role) => {
            serve(&runtime(), workload::start(role), async |peer, want| answer(&peer, want).await)
        }
        Role::Writer(role) => {
            write_until_killed(&role);
            Ok(())
        }
    })
}

async fn start(role: PeerRole) -> Result<Peer, String> {
    keep_journal(File::options().append(true).create(true).open(&role.journal).expect("a journal"));
    let mut peer = load::kinds(role.config.builder()?);
    if std::env::var_os(TAKES_CLIENTS).is_some() {
        peer = peer.clients(super::fleet::ANY_PORT);
    }
    if std::env::var_os(LONG_LEASE).is_some() {
        peer = peer.timing(Timing { lease: Duration::from_secs(4), ..Timing::lan() });
    }
    peer.kind(Kind::of::<Keeper>().handles::<Note>().handles::<Walk>().handles::<Read>())
        .kind(crate::support::chain::kind())
        .start()
        .await
        .map_err(|e| e.to_string())
}

async fn answer(peer: &Peer, want: Want) -> Answer {
    match want {
        Want::Create { key, home, stand_in_ms } => {
            let down = stand_in_ms.map_or(FailoverPolicy::Wait, |ms| FailoverPolicy::StandIn {
                after: Duration::from_millis(ms),
            });
            Answer::Done(create(peer, &key, Placement::On(home).down(down)).await)
        }
        Want::CreateMany { count, home } => {
            let make = |n: u32| {
                let at = Placement::On(home.clone()).down(FailoverPolicy::StandIn { after: Duration::ZERO });
                async move { create(peer, &many(n), at).await.is_ok() }
            };
            took(count, make).await
        }
        Want::NoteMany { count, token, deadline } => {
            let note = |n: u32| async move {
                match named(&many(n)) {
                    Ok(name) => peer.ask_within(&name, Note(token), deadline).await.is_ok(),
                    Err(_) => false,
                }
            };
            took(count, note).await
        }
        Want::Note { key, token, durable, deadline } => Answer::Done(match named(&key) {
            Ok(name) if durable => peer.ask_durable(&name, Note(token), deadline).await,
            Ok(name) => peer.ask_within(&name, Note(token), deadline).await,
            Err(e) => Err(e),
        }),
        Want::Walk { key, token, steps, deadline } => Answer::Done(match named(&key) {
            Ok(name) => peer.ask_within(&name, Walk { token, steps }, deadline).await,
            Err(e) => Err(e),
        }),
        Want::Read { key, deadline } => Answer::Kept(match named(&key) {
            Ok(name) => peer.ask_within(&name, Read, deadline).await,
            Err(e) => Err(e),
        }),
        Want::Links(want) => links::answer(peer, want, PATIENCE).await,
        Want::Load(what) => Answer::Timed(load::timed(peer, what).await),
        Want::Look => Answer::Sight(Box::new(look(peer))),
        Want::Steps(want) => workload::answer(peer, want).await,
    }
}

fn named(key: &str) -> Result<ActorRef<Keeper>, CallError> {
    ActorRef::new(key).map_err(|e| CallError::not_executed(Reason::InvalidName(e.to_string())))
}

async fn create(peer: &Peer, key: &str, how: CreateOptions) -> Result<(), CallError> {
    peer.create(key, Keeper::default(), how).await.map(drop)
}

fn many(n: u32) -> String {
    format!("many-{n}")
}

/// Does something with each of many at once.
async fn took<F: Future<Output = bool>>(count: u32, what: impl Fn(u32) -> F) -> Answer {
    let begin = Instant::now();
    let timed = |n| {
        let one = what(n);
        async move { (one.await, begin.elapsed()) }
    };
    let all: Vec<(bool, Duration)> =
        futures_util::stream::iter((0..count).map(timed)).buffer_unordered(4096).collect().await;
    let replies = all.iter().filter(|(replied, _)| *replied).count() as u32;
    let longest = all.iter().map(|(_, took)| *took).max().unwrap_or_default();
    let millis = |d: Duration| d.as_millis() as u64;
    Answer::Took { replies, all_ms: millis(begin.elapsed()), longest_ms: millis(longest) }
}

fn look(peer: &Peer) -> Sight {
    let status = peer.status();
    let actors = peer.actors().into_iter().map(|actor| (actor.id.key().to_owned(), actor)).collect();
    Sight { status, actors, wall_clock: wall_clock(), clients: peer.client_addr() }
}

#[expect(clippy::disallowed_methods, reason = "to show that it is off, and that nothing depends on it")]
pub fn wall_clock() -> u64 {
    std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default().as_secs()
}
