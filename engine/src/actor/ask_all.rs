//! One question to many actors.

use futures_util::future::BoxFuture;
use futures_util::stream::iter;
use futures_util::{FutureExt, StreamExt};
use std::time::Duration;

use crate::actor::{ActorRef, Message};
use crate::error::CallError;
use crate::id::ActorId;
use crate::limits::{ASKED_AT_ONCE, DEFAULT_CALL_DEADLINE, MAX_MISSING_TOLD};

/// What one actor answers.
type ReplyFuture<M> = BoxFuture<'static, Result<<M as Message>::Reply, CallError>>;

/// A request that sends the same message to many actors. See [`Peer::ask_all`](crate::Peer::ask_all).
#[must_use = "no request is sent until you call `fold` and await it"]
pub struct AskAll<A, M: Message> {
    actors: Vec<ActorRef<A>>,
    message: M,
    deadline: Duration,
    /// Asks one of them.
    ask: Box<dyn Fn(ActorRef<A>, M, Duration) -> ReplyFuture<M> + Send + Sync>,
}

/// The combined result of asking many actors.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Answers<T> {
    /// The value into which the replies were folded.
    pub value: T,
    /// The number of actors that replied.
    pub answered: usize,
    /// The number of actors whose call failed.
    pub missing: usize,
    /// The actor and the error for each of the first [`MAX_MISSING_TOLD`] failed calls.
    pub errors: Vec<(ActorId, CallError)>,
}

impl<A, M: Message + Clone> AskAll<A, M> {
    pub(crate) fn new<F>(
        actors: impl IntoIterator<Item = ActorRef<A>>,
        message: M,
        ask: impl Fn(ActorRef<A>, M, Duration) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<M::Reply, CallError>> + Send + 'static,
    {
        let ask = Box::new(move |actor, message, deadline| ask(actor, message, deadline).boxed());
        Self { actors: actors.into_iter().collect(), message, deadline: DEFAULT_CALL_DEADLINE, ask }
    }

    /// Sets the deadline of each individual call. The default is [`DEFAULT_CALL_DEADLINE`].
    pub fn within(mut self, deadline: Duration) -> Self {
        self.deadline = deadline;
        self
    }

    /// Sends the message to all actors, and folds the replies into one value in the order in which they arrive. Up to
    /// [`ASKED_AT_ONCE`] calls run concurrently.
    pub async fn fold<T>(self, start: T, mut fold: impl FnMut(T, M::Reply) -> T) -> Answers<T> {
        let Self { actors, message, deadline, ask } = self;
        let ask = |actor: ActorRef<A>| {
            let id = actor.id().clone();
            ask(actor, message.clone(), deadline).map(|answer| (id, answer))
        };
        let mut answers = std::pin::pin!(iter(actors).map(ask).buffer_unordered(ASKED_AT_ONCE));
        let (mut value, mut answered, mut missing, mut errors) = (start, 0, 0, vec![]);
        while let Some((actor, answer)) = answers.next().await {
            match answer {
                Ok(reply) => {
                    value = fold(value, reply);
                    answered += 1;
                }
                Err(e) => {
                    missing += 1;
                    if errors.len() < MAX_MISSING_TOLD {
                        errors.push((actor, e));
                    }
                }
            }
        }
        Answers { value, answered, missing, errors }
    }
}
