//! One question to many actors, through a peer.

use crate::actor::ask_all::AskAll;
use crate::actor::{Actor, ActorRef, Handler, Message};
use crate::clock::moment;
use crate::id::ActorId;
use crate::limits::{DEFAULT_CALL_DEADLINE, LINES_PER_TURN};
use crate::peer::Peer;

impl Peer {
    /// Returns all actors of kind `A` that were created before this call.
    ///
    /// Actors that are created concurrently may be missing. If no majority is reachable within
    /// [`DEFAULT_CALL_DEADLINE`] (30 s), this method returns only the actors that this peer already knows about.
    pub async fn actors_of<A: Actor>(&self) -> Vec<ActorRef<A>> {
        drop(self.shared.reads.catch_up(moment(DEFAULT_CALL_DEADLINE)).await);
        let mut found = vec![];
        let mut last: Option<ActorId> = None;
        loop {
            let look = self.shared.own.state(|state| {
                let (mut count, mut end) = (0, None);
                for line in state.actors.after(last.as_ref()).take(LINES_PER_TURN) {
                    let id = line.id();
                    found.extend(ActorRef::from_id(id.clone()));
                    (count, end) = (count + 1, Some(id));
                }
                end.filter(|_| count == LINES_PER_TURN)
            });
            match look.flatten() {
                Some(end) => last = Some(end),
                None => return found,
            }
            tokio::task::yield_now().await;
        }
    }

    /// Sends the same message to many actors, such as all actors [of a kind](Peer::actors_of), and collects the
    /// replies. The result distinguishes actors that did not reply from actors that replied with an empty value.
    ///
    /// ```
    /// # use standin_engine as standin;
    /// # use serde::{Deserialize, Serialize};
    /// # use standin::actor::{Actor, Context, Handler, Kind, Message};
    /// # use standin::{Placement, testing::Cluster};
    /// # #[derive(Serialize, Deserialize)]
    /// # struct Counter { n: u64 }
    /// # impl Actor for Counter { const KIND: &'static str = "counter"; }
    /// # #[derive(Clone, Serialize, Deserialize)]
    /// # struct Add(u64);
    /// # impl Message for Add { const NAME: &'static str = "add"; type Reply = u64; }
    /// # impl Handler<Add> for Counter {
    /// #     async fn handle(&mut self, Add(n): Add, _: &mut Context<Self>) -> u64 { self.n += n; self.n }
    /// # }
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    /// # let cluster = Cluster::start(1, |peer| peer.kind(Kind::of::<Counter>().handles::<Add>())).await?;
    /// # let peer = cluster.peer(0);
    /// for (name, n) in [("apples", 2), ("pears", 3)] {
    ///     peer.create(name, Counter { n }, Placement::Spread).await?;
    /// }
    /// let counters = peer.actors_of::<Counter>().await;
    /// let all = peer.ask_all(counters, Add(0)).fold(0, |sum, n| sum + n).await;
    /// assert_eq!((all.value, all.answered, all.missing), (5, 2, 0));
    /// # Ok(()) }
    /// ```
    pub fn ask_all<A: Handler<M>, M: Message + Clone>(
        &self,
        actors: impl IntoIterator<Item = ActorRef<A>>,
        message: M,
    ) -> AskAll<A, M> {
        let peer = self.clone();
        AskAll::new(actors, message, move |actor, message, deadline| {
            let peer = peer.clone();
            async move { peer.ask_within(&actor, message, deadline).await }
        })
    }
}
