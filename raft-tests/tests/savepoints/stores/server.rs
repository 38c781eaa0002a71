//! SeaweedFS, an S3-compatible server, as a child process that listens on loopback only.

use standin::savepoint::Location;
use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use tempfile::TempDir;
use tokio::io::{AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use super::DEADLINE;
use super::proxy::read_message;

pub const BUCKET: &str = "bucket";
pub const ACCESS_KEY: &str = "job";
pub const SECRET_KEY: &str = "the-secret-of-the-job";

/// While it starts, the server retries a request internally, with growing pauses. A new request succeeds sooner.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

/// The job's keys cannot create a bucket. Anonymous requests let a test look at the objects without signing.
const IDENTITIES: &str = r#"{"identities": [
    {"name": "job", "actions": ["Read", "Write", "List"],
     "credentials": [{"accessKey": "job", "secretKey": "the-secret-of-the-job"}]},
    {"name": "anonymous", "actions": ["Read", "List"]}
]}"#;

/// The server's ports follow the reserved one in this order.
const PORT_FLAGS: [&str; 9] = [
    "master.port",
    "master.port.grpc",
    "volume.port",
    "volume.port.grpc",
    "filer.port",
    "filer.port.grpc",
    "s3.port",
    "s3.port.grpc",
    "s3.port.https",
];

pub struct Server {
    process: Child,
    dir: TempDir,
    /// Keeps other tests from choosing the ports that follow this one.
    reservation: TcpListener,
}

/// The server cannot choose its own ports. These are below the range from which the kernel assigns them.
fn reserve_ports() -> TcpListener {
    let bind = |port: u16| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).ok();
    let reserve = |first| bind(first).filter(|_| (first + 1..first + 10).all(|port| bind(port).is_some()));
    (21_000..22_000).step_by(10).find_map(reserve).expect("no ports are free")
}

fn port(reservation: &TcpListener, flag: &str) -> u16 {
    let offset = PORT_FLAGS.iter().position(|other| *other == flag).unwrap();
    reservation.local_addr().unwrap().port() + 1 + u16::try_from(offset).unwrap()
}

/// The options for a server or a proxy of a test. With them, the client contacts nothing else.
pub fn options(endpoint: &str, secret_key: &str) -> [(&'static str, String); 3] {
    [
        ("AWS_ENDPOINT_URL", endpoint.to_owned()),
        ("AWS_ACCESS_KEY_ID", ACCESS_KEY.to_owned()),
        ("AWS_SECRET_ACCESS_KEY", secret_key.to_owned()),
    ]
}

pub fn location_at(address: SocketAddr, folder: &str) -> Location {
    let options = options(&format!("http://{address}"), SECRET_KEY);
    Location::open_with(&format!("s3://{BUCKET}/{folder}"), options).unwrap()
}

/// Sends a request without a signature, and returns the status and the body of the response.
async fn request(to: SocketAddr, line: &str, body: &[u8]) -> std::io::Result<(u16, Vec<u8>)> {
    let mut stream = TcpStream::connect(to).await?;
    let head = format!("{line} HTTP/1.0\r\nhost: {to}\r\ncontent-length: {}\r\n\r\n", body.len());
    stream.write_all(&[head.as_bytes(), body].concat()).await?;
    let (head, body) = read_message(&mut BufReader::new(stream)).await?;
    Ok((head[9..12].parse().unwrap(), body))
}

impl Server {
    /// Starts a server with the empty bucket [`BUCKET`].
    pub async fn start() -> Self {
        let (dir, reservation) = (tempfile::tempdir().unwrap(), reserve_ports());
        let tls = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        fs::write(dir.path().join("cert.pem"), tls.cert.pem()).unwrap();
        fs::write(dir.path().join("key.pem"), tls.signing_key.serialize_pem()).unwrap();
        fs::write(dir.path().join("s3.json"), IDENTITIES).unwrap();
        let mut command = Command::new("weed");
        command.env_clear().env("PATH", std::env::var_os("PATH").unwrap()).env("HOME", dir.path());
        command.args(["-logtostderr", "server", "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1"]);
        command.args(["-master.telemetry=false", "-master.peers=none", "-master.volumeSizeLimitMB=1024"]);
        command.args(["-volume.max=200", "-volume.minFreeSpace=0", "-filer.localSocket=filer.sock"]);
        command.args(["-s3", "-s3.config=s3.json", "-s3.iam=false", "-s3.port.iceberg=0"]);
        command.args(["-s3.localSocket=s3.sock", "-s3.cert.file=cert.pem", "-s3.key.file=key.pem"]);
        command.args(PORT_FLAGS.map(|flag| format!("-{flag}={}", port(&reservation, flag))));
        command.current_dir(dir.path()).stdin(Stdio::null()).stdout(Stdio::null());
        let process = command.stderr(File::create(dir.path().join("log")).unwrap()).spawn();
        let mut server = Self { process: process.expect("`weed` is on the PATH"), dir, reservation };
        server.wait_for("s3.port", "GET /status", b"").await;
        server.wait_for("filer.port", &format!("POST /buckets/{BUCKET}/"), b"").await;
        // The first write creates a volume. Further writes block until the server has run for 15 seconds.
        for name in ["first", "second"] {
            server.wait_for("filer.port", &format!("PUT /buckets/{BUCKET}/{name}"), b"ready").await;
        }
        server.wait_for("s3.port", &format!("GET /{BUCKET}/first"), b"").await;
        server
    }

    /// Repeats a request until it succeeds, or until its conflict shows that an earlier attempt has.
    async fn wait_for(&mut self, flag: &str, line: &str, body: &[u8]) {
        let end = Instant::now() + DEADLINE;
        let address = self.address_of(flag);
        while !matches!(
            timeout(ATTEMPT_TIMEOUT, request(address, line, body)).await,
            Ok(Ok((200..300 | 409, _)))
        ) {
            let is_running = self.process.try_wait().unwrap().is_none();
            let log = || fs::read_to_string(self.dir.path().join("log")).unwrap();
            assert!(is_running && Instant::now() < end, "{line} does not succeed:\n{}", log());
            sleep(Duration::from_millis(50)).await;
        }
    }

    fn address_of(&self, flag: &str) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, port(&self.reservation, flag)).into()
    }

    pub fn address(&self) -> SocketAddr {
        self.address_of("s3.port")
    }

    pub fn https_endpoint(&self) -> String {
        format!("https://{}", self.address_of("s3.port.https"))
    }

    /// The file with the self-signed certificate of the HTTPS endpoint.
    pub fn certificate(&self) -> PathBuf {
        self.dir.path().join("cert.pem")
    }

    pub fn location(&self, folder: &str) -> Location {
        location_at(self.address(), folder)
    }

    /// The keys of all objects in a folder of the bucket.
    pub async fn keys(&self, folder: &str) -> Vec<String> {
        let mut keys: Vec<String> = vec![];
        loop {
            let after = keys.last().map_or(String::new(), |key| format!("&start-after={key}"));
            let line = format!("GET /{BUCKET}?list-type=2&prefix={folder}/{after}");
            let page = String::from_utf8(self.expect_success("s3.port", &line, b"").await).unwrap();
            keys.extend(page.split("<Key>").skip(1).map(|rest| rest.split('<').next().unwrap().to_owned()));
            if !page.contains("<IsTruncated>true") {
                return keys;
            }
        }
    }

    pub async fn read(&self, key: &str) -> Vec<u8> {
        self.expect_success("s3.port", &format!("GET /{BUCKET}/{key}"), b"").await
    }

    pub async fn write(&self, key: &str, bytes: &[u8]) {
        self.expect_success("filer.port", &format!("PUT /buckets/{BUCKET}/{key}"), bytes).await;
    }

    pub async fn remove(&self, key: &str) {
        self.expect_success("filer.port", &format!("DELETE /buckets/{BUCKET}/{key}"), b"").await;
    }

    async fn expect_success(&self, flag: &str, line: &str, body: &[u8]) -> Vec<u8> {
        let (status, body) = request(self.address_of(flag), line, body).await.unwrap();
        assert!((200..300).contains(&status), "{line}: {status} {}", String::from_utf8_lossy(&body));
        body
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
        // No flag moves these sockets.
        for part in ["master", "volume", "filer", "s3"] {
            let port = port(&self.reservation, &format!("{part}.port.grpc"));
            drop(fs::remove_file(format!("/tmp/seaweedfs-{part}-grpc-{port}.sock")));
        }
    }
}
