//! Crawls the plain HTTP server at `SITE` (`host:port`), and prints the status of every page that `/` leads to.
//!
//! Each page is a task that adds a task for each of its links. The stage ignores inputs that it already has, so the
//! program needs no set of visited pages.

use standin::job::{Job, JobError, Task, TaskError};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const MAX_PAGE_BYTES: u64 = 1 << 20;

/// Returns a page's status and text. A real crawler would use an HTTP client and obey `robots.txt`.
async fn get(site: &str, path: &str) -> Result<(u16, String), TaskError> {
    let mut stream = TcpStream::connect(site).await?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: {site}\r\n\r\n").as_bytes()).await?;
    let mut response = vec![];
    stream.take(MAX_PAGE_BYTES).read_to_end(&mut response).await?;
    let response = String::from_utf8_lossy(&response).into_owned();
    let status = response.split(' ').nth(1).ok_or("the response has no status")?.parse()?;
    Ok((status, response))
}

/// The links to pages of the same site.
fn links(page: &str) -> impl Iterator<Item = &str> {
    let targets = page.split("href=\"").skip(1).filter_map(|rest| rest.split(['"', '#']).next());
    targets.filter(|to| to.starts_with('/') && !to.starts_with("//") && !to.contains(char::is_whitespace))
}

async fn visit(site: String, path: String, task: Task<String>) -> Result<(String, u16), TaskError> {
    eprintln!("fetching {path}");
    let (status, page) = get(&site, &path).await?;
    if status >= 500 {
        return Err(format!("the server returned {status}").into()); // retried later, on another machine
    }
    for link in links(&page) {
        task.spawn(link.into())?;
    }
    Ok((path, status))
}

async fn crawl(job: Job, site: String) -> Result<BTreeMap<String, u16>, JobError> {
    let pages = job
        .run_async("crawl", ["/".to_owned()], move |path, task| visit(site.clone(), path, task))
        .concurrency(8)
        .timeout(Duration::from_secs(30))
        .attempts(5)
        .await?;
    job.finish(pages.into_iter().collect()).await
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).log_internal_errors(false).init();
    let site = std::env::var("SITE").map_err(|_| "set SITE to the host and port of your web server")?;
    println!("{:?}", crawl(Job::start(|peer| peer).await?, site).await?);
    Ok(())
}
