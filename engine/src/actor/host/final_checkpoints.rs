//! How a host stops its actors gracefully, each with a final checkpoint.

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use standin_core::ActorIdExt;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use crate::actor::activation::ActivationState;
use crate::actor::host::Host;
use crate::id::{ActorId, Epoch};
use crate::limits::{CONDITION_POLL, NEWCOMERS_POLL};

impl Host {
    /// Stops an actor gracefully. The actor accepts no more messages, handles the current and the queued ones for up to
    /// [`FINISH_DEADLINE`](crate::limits::FINISH_DEADLINE), and writes a final checkpoint.
    ///
    /// The receiver yields the number of the newest durable checkpoint. It yields an error if the activation ended in
    /// another way, or keeps running because its state cannot be encoded. Returns `None` if `epoch` does not run on
    /// this peer or is already finishing.
    ///
    /// There is no time limit, so wait with a deadline and call [`Host::stop`] when it passes.
    pub fn finish(&self, id: &ActorId, epoch: Epoch) -> Option<oneshot::Receiver<u64>> {
        self.read(id.name()).get(id).filter(|slot| slot.activation.epoch == epoch)?.activation.ask_to_end()
    }

    /// Returns, once, why an actor that was asked to [finish](Host::finish) still runs. It can then be asked again.
    pub fn why_it_stayed(&self, id: &ActorId) -> Option<String> {
        self.read(id.name()).get(id)?.activation.why_it_stayed().map(String::from)
    }

    /// Whether an actor goes on here although it was to [finish](Host::finish).
    pub(crate) fn stays(&self, id: &ActorId) -> bool {
        self.read(id.name()).get(id).is_some_and(|slot| slot.activation.stays())
    }

    /// Lets every actor here write a last checkpoint, those included that come meanwhile or are being handed over.
    /// Without `awaits_moves`, it does not wait for the current message of one that is being handed over.
    pub(crate) async fn save_all(&self, awaits_moves: bool) {
        let mut ending = FuturesUnordered::new();
        loop {
            let others = self.list_those(|activation| !activation.is_to_end() && !activation.stays());
            ending.extend(others.iter().filter_map(|(id, epoch)| self.finish(id, *epoch)));
            // One may be at a long message, for which those that come meanwhile must not wait.
            if timeout(NEWCOMERS_POLL, async { while ending.next().await.is_some() {} }).await.is_err() {
                continue;
            }
            let is_pending = |activation: &ActivationState| {
                (activation.is_unsaved() || (awaits_moves && !activation.is_over())) && !activation.stays()
            };
            if self.list_those(is_pending).is_empty() {
                return;
            }
            sleep(CONDITION_POLL).await;
        }
    }

    /// Those that have done something that no checkpoint holds, although they were to [finish](Host::finish), in order
    /// of their names, and why. What they are at now does not count: nobody was told that it is done.
    pub(crate) fn unsaved(&self) -> Vec<(ActorId, String)> {
        let why = |id: &ActorId| {
            let shard = self.read(id.name());
            let activation = &shard.get(id)?.activation;
            let out_of_time = || "there was no time left for a final checkpoint".into();
            activation.why_it_stayed().or_else(|| activation.is_unsaved().then(out_of_time)).map(String::from)
        };
        self.list().into_iter().filter_map(|(id, _)| why(&id).map(|why| (id, why))).collect()
    }

    /// Calls [`Host::finish`] for every actor on this peer, and returns the epoch and checkpoint of each one that
    /// finished. Actors that start in the meantime are not included.
    pub async fn final_checkpoints(&self) -> Vec<(ActorId, Epoch, Option<u64>)> {
        let asked = self.list().into_iter().map(|(id, epoch)| {
            let wait = self.finish(&id, epoch);
            (id, epoch, wait)
        });
        let asked: Vec<_> = asked.collect();
        let mut all = Vec::with_capacity(asked.len());
        for (id, epoch, wait) in asked {
            let seq = match wait {
                Some(wait) => wait.await.ok(),
                None => None,
            };
            all.push((id, epoch, seq));
        }
        all
    }
}
