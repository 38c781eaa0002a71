//! Listens, and keeps those who ask within bounds.

use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use std::collections::VecDeque;
use std::convert::Infallible;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::pin::pin;
use std::sync::{Arc, Mutex, mpsc};
use std::thread;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

use crate::http::StatusSource;
use crate::http::answers::HttpService;
use crate::limits::{
    HTTP_CONNECTION_LIFETIME, HTTP_HEADER_DEADLINE, HTTP_SEND_DEADLINE, HTTP_STOP_DEADLINE,
    MAX_HTTP_CONNECTIONS, MAX_HTTP_HEADER_BYTES, MAX_HTTP_HEADERS, REFUSED_SOCKET_REST,
};
use crate::task::{self, PanicMonitor};
use crate::util::lock::lock;

/// Listens at an address, where nobody is answered yet.
pub(crate) fn listen(addr: SocketAddr) -> io::Result<TcpListener> {
    let listener = TcpListener::bind(addr)?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

/// A thread that answers. It ends with this.
#[derive(Debug)]
pub(crate) struct HttpServer {
    addr: SocketAddr,
    stop: watch::Sender<bool>,
    /// Its other half is the thread's.
    ended: Mutex<mpsc::Receiver<Infallible>>,
}

impl HttpServer {
    pub(crate) fn start(listener: TcpListener, source: Arc<dyn StatusSource>) -> io::Result<Self> {
        let addr = listener.local_addr()?;
        let (stop, stopped) = watch::channel(false);
        let (ends, ended) = mpsc::channel();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let listener = {
            let _inside = runtime.enter();
            tokio::net::TcpListener::from_std(listener)?
        };
        let name = format!("standin-{}-http", source.node());
        let panics = PanicMonitor::current();
        thread::Builder::new().name(name).spawn(move || {
            crate::log::mark_library_thread();
            runtime.block_on(panics.watch(accept(listener, Arc::new(HttpService::new(source)), stopped)));
            drop(runtime);
            drop::<mpsc::Sender<Infallible>>(ends);
        })?;
        Ok(Self { addr, stop, ended: Mutex::new(ended) })
    }

    pub(crate) fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Ends all connections and waits until the port is free; not for ever, if somebody keeps the thread from that.
    pub(crate) fn stop(&self) {
        self.stop.send_replace(true);
        let _ = lock(&self.ended).recv_timeout(HTTP_STOP_DEADLINE);
    }
}

async fn accept(
    listener: tokio::net::TcpListener,
    answers: Arc<HttpService>,
    mut stopped: watch::Receiver<bool>,
) {
    // The oldest first.
    let mut open: VecDeque<AbortHandle> = VecDeque::new();
    // An error means that the sender is gone.
    let mut stopped = pin!(stopped.wait_for(|stop| *stop));
    loop {
        let accepted = tokio::select! {
            biased;
            _ = &mut stopped => return,
            accepted = listener.accept() => accepted,
        };
        let Ok((stream, _)) = accepted else {
            // Too many files are open, mostly.
            sleep(REFUSED_SOCKET_REST).await;
            continue;
        };
        if open.len() >= MAX_HTTP_CONNECTIONS {
            open.retain(|connection| !connection.is_finished());
        }
        if open.len() >= MAX_HTTP_CONNECTIONS
            && let Some(oldest) = open.pop_front()
        {
            // A probe must get through, whoever else keeps connections open.
            oldest.abort();
        }
        open.push_back(task::spawn(answer(stream, answers.clone())).abort_handle());
    }
}

/// Answers one connection until either side ends it.
async fn answer(stream: TcpStream, answers: Arc<HttpService>) {
    let service = service_fn(move |request| {
        let answers = answers.clone();
        async move { Ok::<_, Infallible>(answers.to(&request).await) }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HTTP_HEADER_DEADLINE)
        .max_buf_size(MAX_HTTP_HEADER_BYTES)
        .max_headers(MAX_HTTP_HEADERS)
        .serve_connection(TokioIo::new(stream), service);
    let mut connection = pin!(connection);
    // Errors are the other side's, and it was told.
    if timeout(HTTP_CONNECTION_LIFETIME, connection.as_mut()).await.is_err() {
        connection.as_mut().graceful_shutdown();
        let _ = timeout(HTTP_SEND_DEADLINE, connection).await;
    }
}
