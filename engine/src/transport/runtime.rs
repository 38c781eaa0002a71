//! How quinn's tasks run: inline, so that whoever has something to send can send it, and with lazy timers.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime};
use tokio::runtime::Handle;
use tokio::time::{Sleep, sleep_until};

use crate::log::forwarded;
use crate::task::{InlineTask, PanicMonitor};
#[cfg(unix)]
use crate::transport::udp::Udp;

/// A tokio runtime.
pub(super) struct InlineRuntime {
    handle: Handle,
    panics: PanicMonitor,
}

impl InlineRuntime {
    pub(super) fn new(handle: Handle) -> Self {
        Self { handle, panics: PanicMonitor::current() }
    }
}

impl std::fmt::Debug for InlineRuntime {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("InlineRuntime")
    }
}

impl Runtime for InlineRuntime {
    fn new_timer(&self, until: Instant) -> Pin<Box<dyn AsyncTimer>> {
        // Whoever polls the task may be on another runtime.
        let _here = self.handle.enter();
        Box::pin(LazyTimer::new(until))
    }

    fn spawn(&self, future: Pin<Box<dyn Future<Output = ()> + Send>>) {
        self.handle.spawn(self.panics.clone().watch(InlineTask::new(forwarded(future))));
    }

    #[cfg(unix)]
    fn wrap_udp_socket(&self, socket: std::net::UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        Ok(Arc::new(Udp::new(socket, self.handle.clone())?))
    }

    #[cfg(windows)]
    fn wrap_udp_socket(&self, socket: std::net::UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        let _here = self.handle.enter();
        TokioRuntime.wrap_udp_socket(socket)
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }
}

/// Every packet puts a connection's next deadline off, and hardly any deadline is ever reached. So this one is only set
/// anew when it is to be earlier, or was reached too early.
#[derive(Debug)]
pub(super) struct LazyTimer {
    due: Instant,
    /// When the sleep ends: never later than what is due.
    armed: Instant,
    sleep: Pin<Box<Sleep>>,
}

impl LazyTimer {
    pub(super) fn new(until: Instant) -> Self {
        Self { due: until, armed: until, sleep: Box::pin(sleep_until(until.into())) }
    }

    fn arm(&mut self, until: Instant) {
        self.armed = until;
        self.sleep.as_mut().reset(until.into());
    }
}

impl AsyncTimer for LazyTimer {
    fn reset(mut self: Pin<&mut Self>, until: Instant) {
        self.due = until;
        if until < self.armed {
            self.arm(until);
        }
    }

    fn poll(mut self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<()> {
        loop {
            ready!(Future::poll(self.sleep.as_mut(), task));
            if self.armed >= self.due {
                return Poll::Ready(());
            }
            let due = self.due;
            self.arm(due);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;
    use std::time::Duration;

    #[tokio::test(start_paused = true)]
    async fn a_timer_ends_when_it_was_last_told_to() {
        let begun = TokioRuntime.now();
        let at = |ms| begun + Duration::from_millis(ms);
        let mut timer = InlineRuntime::new(Handle::current()).new_timer(at(100));
        for (resets, end) in [(vec![300, 200], 200), (vec![900, 250], 250), (vec![400], 400), (vec![], 400)] {
            resets.into_iter().for_each(|ms| timer.as_mut().reset(at(ms)));
            poll_fn(|task| timer.as_mut().poll(task)).await;
            assert_eq!((TokioRuntime.now() - begun).as_millis(), end);
        }
    }
}
