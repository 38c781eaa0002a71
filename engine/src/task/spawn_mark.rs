//! Distinguishes older tokio tasks from newer ones.

use tokio::task;

/// A point in time, in the order in which tokio tasks are spawned.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SpawnMark(task::Id);

impl SpawnMark {
    pub(crate) fn now() -> Self {
        Self(crate::task::spawn(async {}).id())
    }

    /// Whether the calling task was spawned after this mark.
    pub(crate) fn precedes_caller(self) -> bool {
        task::try_id().is_some_and(|caller| caller > self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::SpawnMark;

    /// tokio does not promise that it numbers tasks in order.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_mark_separates_earlier_tasks_from_later_ones() {
        let (send, receive) = tokio::sync::oneshot::channel::<SpawnMark>();
        let earlier = tokio::spawn(async { receive.await.unwrap().precedes_caller() });
        let mark = SpawnMark::now();
        send.send(mark).unwrap();
        assert!(!earlier.await.unwrap() && !mark.precedes_caller());
        assert!(tokio::spawn(async move { mark.precedes_caller() }).await.unwrap());
    }
}
