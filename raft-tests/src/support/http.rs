//! A minimal HTTP client for a peer's status port.

use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::support::PATIENCE;

/// The status and the body of an answer, if there is one.
pub async fn get(addr: SocketAddr, path: &str) -> std::io::Result<(u16, String)> {
    let mut stream = TcpStream::connect(addr).await?;
    stream
        .write_all(format!("GET {path} HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n").as_bytes())
        .await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    let status = answer.get(9..12).and_then(|status| status.parse().ok()).unwrap_or(0);
    Ok((status, answer.split_once("\r\n\r\n").map_or("", |(_, body)| body).to_owned()))
}

/// Asks until the answer is as it should be.
pub async fn until(addr: SocketAddr, path: &str, is_right: impl Fn(u16, &str) -> bool) -> String {
    let mut last = None;
    let asked = timeout(PATIENCE, async {
        loop {
            match get(addr, path).await {
                Ok((status, body)) if is_right(status, &body) => return body,
                other => last = Some(other),
            }
            sleep(Duration::from_millis(10)).await;
        }
    });
    asked.await.unwrap_or_else(|_| panic!("{path} never was as it should be: {last:?}"))
}
