//! A link without a peer at its other end.

use futures_util::future::{BoxFuture, FutureExt, pending};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::id::RaftId;
use crate::raft::link::{FrameSink, FrameSource, LinkError, RaftLink};
use crate::util::lock::lock;

/// Records what is sent. Calls fail, and streams accept every frame immediately.
#[derive(Clone, Default)]
pub(super) struct StubLink {
    pub(super) calls: Arc<Mutex<Vec<Vec<u8>>>>,
    pub(super) frames: Arc<Mutex<Vec<Vec<u8>>>>,
    /// The frame with which a stream replies, and its delay.
    pub(super) reply: Option<(Vec<u8>, Duration)>,
    pub(super) is_relayed: bool,
}

impl FrameSink for StubLink {
    fn send(&mut self, frame: Vec<u8>) -> BoxFuture<'_, Result<(), LinkError>> {
        lock(&self.frames).push(frame);
        async { Ok(()) }.boxed()
    }

    fn finish(&mut self) -> BoxFuture<'_, Result<(), LinkError>> {
        async { Ok(()) }.boxed()
    }
}

impl FrameSource for StubLink {
    fn recv(&mut self) -> BoxFuture<'_, Result<Option<Vec<u8>>, LinkError>> {
        let Some((frame, delay)) = self.reply.clone() else { return pending().boxed() };
        async move {
            tokio::time::sleep(delay).await;
            Ok(Some(frame))
        }
        .boxed()
    }
}

impl RaftLink for StubLink {
    fn call(&self, _: RaftId, body: Vec<u8>, _: Duration) -> BoxFuture<'static, Result<Vec<u8>, LinkError>> {
        lock(&self.calls).push(body);
        async { Err(LinkError::Broken("no reply".into())) }.boxed()
    }

    fn is_relayed(&self, _: RaftId) -> bool {
        self.is_relayed
    }

    fn until_relayed(&self, _: RaftId) -> BoxFuture<'static, ()> {
        pending().boxed()
    }

    fn open(
        &self,
        _: RaftId,
        _: Vec<u8>,
        _: bool,
        _: Duration,
    ) -> BoxFuture<'static, Result<(Box<dyn FrameSink>, Box<dyn FrameSource>), LinkError>> {
        let halves: (Box<dyn FrameSink>, Box<dyn FrameSource>) =
            (Box::new(self.clone()), Box::new(self.clone()));
        async { Ok(halves) }.boxed()
    }
}
