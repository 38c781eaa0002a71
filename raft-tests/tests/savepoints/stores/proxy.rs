//! An HTTP proxy on loopback that makes the server behind it misbehave.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{self, AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::sleep;

/// What the proxy does with a request.
pub enum Action {
    Forward,
    ForwardAfter(Duration),
    /// Forwards the request, and reports success even if its condition did not hold.
    IgnoreCondition,
    /// Answers with this status and this error code.
    Refuse(u16, &'static str),
    /// Closes the connection without an answer.
    Disconnect,
    /// Keeps the connection open until the client closes it.
    Ignore,
}

/// Chooses the action from the request's line and headers, which are in lower case.
type Rule = Box<dyn FnMut(&str) -> Action + Send>;

pub struct Proxy {
    pub address: SocketAddr,
    rule: Arc<Mutex<Rule>>,
    _listener: JoinSet<()>,
}

impl Proxy {
    /// Starts a proxy that forwards everything. Without a server, it can only give its own answers.
    pub async fn start(server: Option<SocketAddr>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let rule: Arc<Mutex<Rule>> = Arc::new(Mutex::new(Box::new(|_| Action::Forward)));
        let (mut task, shared) = (JoinSet::new(), rule.clone());
        task.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                connections.spawn(serve(client, server, shared.clone()));
                while connections.try_join_next().is_some() {}
            }
        });
        Self { address, rule, _listener: task }
    }

    pub fn set(&self, rule: impl FnMut(&str) -> Action + Send + 'static) {
        *self.rule.lock().unwrap() = Box::new(rule);
    }
}

pub fn content_length(request: &str) -> usize {
    let length = request.lines().find_map(|line| line.strip_prefix("content-length: "));
    length.map_or(0, |length| length.parse().unwrap())
}

fn response(status: u16, body: &str) -> Vec<u8> {
    let headers = format!("connection: close\r\netag: \"0\"\r\ncontent-length: {}", body.len());
    format!("HTTP/1.1 {status} Status\r\n{headers}\r\n\r\n{body}").into_bytes()
}

/// Reads the head and the body of a request or a response. The server can take long to close a connection.
pub async fn read_message(from: &mut BufReader<TcpStream>) -> io::Result<(String, Vec<u8>)> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if from.read_line(&mut head).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    assert!(!head.contains("chunked"), "{head}");
    let mut body = vec![0; content_length(&head.to_ascii_lowercase())];
    from.read_exact(&mut body).await?;
    Ok((head, body))
}

fn last_message((head, body): &(String, Vec<u8>)) -> Vec<u8> {
    [head.trim_end().as_bytes(), b"\r\nconnection: close\r\n\r\n", body].concat()
}

/// Serves one request.
async fn serve(client: TcpStream, server: Option<SocketAddr>, rule: Arc<Mutex<Rule>>) -> io::Result<()> {
    let mut client = BufReader::new(client);
    let request = read_message(&mut client).await?;
    let forward = async || {
        let mut server = BufReader::new(TcpStream::connect(server.unwrap()).await?);
        server.write_all(&last_message(&request)).await?;
        read_message(&mut server).await.map(|answer| last_message(&answer))
    };
    let action = rule.lock().unwrap()(&request.0.to_ascii_lowercase());
    let answer = match action {
        Action::Forward => forward().await?,
        Action::ForwardAfter(delay) => {
            sleep(delay).await;
            forward().await?
        }
        Action::IgnoreCondition => match forward().await? {
            answer if answer.starts_with(b"HTTP/1.1 412") => response(200, ""),
            answer => answer,
        },
        Action::Refuse(status, code) => response(status, &format!("<Error><Code>{code}</Code></Error>")),
        Action::Disconnect => return Ok(()),
        Action::Ignore => return client.read_to_end(&mut vec![]).await.map(drop),
    };
    client.write_all(&answer).await
}
