//! Linearizable reads. Whoever asks at the same time shares one answer, as writers share a group commit: a few thousand
//! questions at once must not cost a few thousand rounds through all voters, on which leases depend too.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};

use crate::clock::moment;
use crate::peer::leader::{Leader, NotLeading};
use crate::peer::own_process::OwnProcess;
use crate::util::lock::lock;
use crate::util::watch;
use crate::wire::{Answer, Request};

/// The index up to which a leader had applied the log when a round began that a quorum answered; none before an entry
/// of its own term was applied.
type Confirmed = Result<Option<u64>, NotLeading>;

/// An answer that is right for all who asked before the look for it began. One look is under way at a time; whoever
/// asks meanwhile waits for the next.
struct SharedLook<T> {
    next: Mutex<Option<watch::WatchReceiver<Option<T>>>>,
    turn: tokio::sync::Mutex<()>,
}

impl<T> Default for SharedLook<T> {
    fn default() -> Self {
        Self { next: Mutex::default(), turn: tokio::sync::Mutex::default() }
    }
}

/// What reads of one peer share.
pub(crate) struct LinearizableReads {
    own: Arc<OwnProcess>,
    leader: Arc<Leader>,
    confirmed: SharedLook<Confirmed>,
    caught_up: SharedLook<Result<(), String>>,
}

impl LinearizableReads {
    pub(crate) fn new(leader: Arc<Leader>) -> Self {
        let (confirmed, caught_up) = <_>::default();
        Self { own: leader.own.clone(), leader, confirmed, caught_up }
    }

    /// The answer of a look that begins after this call. None if this peer stops.
    async fn look_together<T: Clone + Send + Sync + 'static>(
        self: &Arc<Self>,
        which: fn(&Self) -> &SharedLook<T>,
        look: fn(Arc<Self>) -> BoxFuture<'static, T>,
    ) -> Option<T> {
        let mut answer = {
            let mut next = lock(&which(self).next);
            match &*next {
                Some(answer) => answer.clone(),
                None => {
                    let (found, answer) = watch::channel(None);
                    *next = Some(answer.clone());
                    let reads = self.clone();
                    self.own.spawn(async move {
                        let this = which(&reads);
                        let _turn = this.turn.lock().await;
                        // Who asks from here on may mean what happens from here on.
                        drop(lock(&this.next).take());
                        tokio::select! {
                            biased;
                            answer = look(reads.clone()) => drop(found.send_replace(Some(answer))),
                            // All have given up.
                            () = found.closed() => {}
                        }
                    });
                    answer
                }
            }
        };
        let found = answer.wait_for(Option::is_some).await;
        found.ok().and_then(|found| found.clone())
    }

    /// Waits until a quorum has followed this leader at some moment after the call.
    pub(crate) async fn confirm_leadership(self: &Arc<Self>, deadline: Duration) -> Confirmed {
        let confirmed = self.look_together(|reads| &reads.confirmed, |reads| reads.confirm().boxed());
        timeout_at(moment(deadline), confirmed).await.ok().flatten().unwrap_or(Err(NotLeading))
    }

    async fn confirm(self: Arc<Self>) -> Confirmed {
        let (asked, end) = (self.own.now(), moment(self.own.lease()));
        let consensus = self.own.consensus().ok_or(NotLeading)?;
        // What is applied *now* on the leader, once a quorum has confirmed it, covers every write that was acknowledged
        // before the question.
        let index =
            consensus.applied().read_at(|_, index, term| (term == consensus.view().term).then_some(index));
        while Instant::now() < end {
            self.leader.ask_for_proof(&consensus)?;
            let next = (Instant::now() + self.own.timing.heartbeat).min(end);
            if timeout_at(next, self.leader.leadership.followed_since(asked)).await.is_ok() {
                return Ok(index);
            }
        }
        Err(NotLeading)
    }

    /// The index that a linearizable read must have applied.
    pub(crate) async fn on_read_index(self: &Arc<Self>) -> Answer {
        match self.confirm_leadership(self.own.lease()).await {
            Ok(Some(index)) => Answer::ReadIndex(index),
            _ => Answer::NotLeader,
        }
    }

    /// Waits until this peer has applied all that was decided before the call.
    pub(crate) fn catch_up(self: &Arc<Self>, end: Instant) -> BoxFuture<'_, Result<(), String>> {
        async move {
            loop {
                let caught_up = self.look_together(|reads| &reads.caught_up, |s| s.catch_up_once().boxed());
                let why = match timeout_at(end, caught_up).await {
                    Ok(Some(Ok(()))) => return Ok(()),
                    Ok(Some(Err(why))) => why,
                    Ok(None) => return Err("this peer has stopped".into()),
                    Err(_) => return Err("this peer did not catch up with the log in time".into()),
                };
                if Instant::now() + self.own.timing.heartbeat >= end || self.own.is_stopped() {
                    return Err(why);
                }
                tokio::time::sleep(self.own.timing.heartbeat / 2).await;
            }
        }
        .boxed()
    }

    /// For as long as anybody waits for it.
    async fn catch_up_once(self: Arc<Self>) -> Result<(), String> {
        let consensus = self.own.consensus().ok_or("not a member yet")?;
        let view = consensus.view();
        let leader = view.leader.ok_or("no leader is known")?;
        let answer = match view.leads() {
            true => self.on_read_index().await,
            false => {
                let limit = self.own.lease() * 2;
                self.leader
                    .rpc
                    .ask_disk(leader, Request::ReadIndex, limit)
                    .await
                    .map_err(|e| e.to_string())?
            }
        };
        let Answer::ReadIndex(index) = answer else {
            return Err("the leader could not confirm its leadership".into());
        };
        let mut applied = consensus.applied().watch();
        loop {
            match timeout(self.own.lease(), applied.wait_for(|applied| *applied >= index)).await {
                Ok(Ok(_)) => return Ok(()),
                Err(_) if self.own.goes_by(&consensus) => {}
                _ => return Err("the log of this peer was discarded".into()),
            }
        }
    }
}
