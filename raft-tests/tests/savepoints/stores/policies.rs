//! Lifecycle rules, Object Lock and OneLake, against a mock of S3 and Azure on loopback.

use standin::Placement;
use standin::identity::DevAuthority;
use standin::savepoint::Location;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::io::{self, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::ballast::Ballast;
use super::proxy::read_message;
use super::server::{BUCKET, location_at};
use super::{DEADLINE, Peers};

const DATE: &str = "Wed, 01 Jan 2020 00:00:00 GMT";
/// Lifecycle rules spare small objects.
const SPARED_BYTES: usize = 10_000;

#[derive(Default)]
struct MockState {
    is_azure: bool,
    /// Whether a write must have a checksum, or must not have one.
    has_object_lock: bool,
    objects: BTreeMap<String, Vec<u8>>,
    archived: BTreeSet<String>,
    /// The line and the status of each request.
    requests: Vec<(String, u16)>,
}

struct MockReply {
    status: u16,
    headers: String,
    body: Vec<u8>,
}

fn success(status: u16, body: impl Into<Vec<u8>>) -> MockReply {
    MockReply { status, headers: String::new(), body: body.into() }
}

fn refusal(status: u16, code: &str) -> MockReply {
    let body = format!("<Error><Code>{code}</Code></Error>").into();
    MockReply { status, headers: format!("x-ms-error-code: {code}\r\n"), body }
}

impl MockState {
    fn list(&self, prefix: &str) -> MockReply {
        let row = |(key, bytes): (&String, &Vec<u8>)| match (self.is_azure, bytes.len()) {
            (true, size) => format!(
                "<Blob><Name>{key}</Name><Properties><Last-Modified>{DATE}</Last-Modified><Content-Length>{size}\
                 </Content-Length><Content-Type>a</Content-Type></Properties></Blob>"
            ),
            (false, size) => format!(
                "<Contents><Key>{key}</Key><Size>{size}</Size><LastModified>2020-01-01T00:00:00Z</LastModified>\
                 </Contents>"
            ),
        };
        let rows = String::from_iter(self.objects.iter().filter(|(key, _)| key.starts_with(prefix)).map(row));
        success(
            200,
            if self.is_azure { format!("<R><Blobs>{rows}</Blobs></R>") } else { format!("<R>{rows}</R>") },
        )
    }

    fn answer(&mut self, head: &str, body: Vec<u8>) -> MockReply {
        let header = |name: &str| head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
        let mut words = head.split(' ');
        let (method, target) = (words.next().unwrap(), words.next().unwrap().replace("%2F", "/"));
        let key = target.strip_prefix(&format!("/{BUCKET}/")).unwrap_or_default().to_owned();
        if header("authorization").is_none() {
            return refusal(403, "AccessDenied");
        } else if let Some((_, prefix)) = target.split_once("prefix=") {
            return self.list(prefix.split('&').next().unwrap());
        }
        match (method, self.objects.get(&key), header("x-amz-checksum-sha256").is_some()) {
            ("PUT", _, false) if self.has_object_lock => refusal(400, "InvalidRequest"),
            ("PUT", _, true) if !self.has_object_lock => refusal(501, "NotImplemented"),
            ("PUT", Some(_), _) if header("if-none-match").is_some() => refusal(412, "PreconditionFailed"),
            ("PUT", ..) => {
                self.objects.insert(key, body);
                success(200, "")
            }
            ("GET" | "DELETE", None, _) => {
                refusal(404, if self.is_azure { "BlobNotFound" } else { "NoSuchKey" })
            }
            ("DELETE", ..) => {
                self.objects.remove(&key);
                success(202, "")
            }
            ("GET", ..) if self.archived.contains(&key) && self.is_azure => refusal(409, "BlobArchived"),
            ("GET", ..) if self.archived.contains(&key) => refusal(403, "InvalidObjectState"),
            ("GET", Some(bytes), _) => {
                let (first, last) = header("range").unwrap()["bytes=".len()..].split_once('-').unwrap();
                let (first, last) =
                    (first.parse().unwrap(), last.parse::<usize>().unwrap().min(bytes.len() - 1));
                let headers = format!("content-range: bytes {first}-{last}/{}\r\n", bytes.len());
                MockReply { status: 206, headers, body: bytes[first..=last].to_vec() }
            }
            _ => refusal(400, "UnsupportedHttpVerb"),
        }
    }
}

async fn serve(client: TcpStream, state: Arc<Mutex<MockState>>) -> io::Result<()> {
    let mut client = BufReader::new(client);
    let (head, body) = read_message(&mut client).await?;
    let MockReply { status, headers, body } = state.lock().unwrap().answer(&head, body);
    state.lock().unwrap().requests.push((head.lines().next().unwrap().to_owned(), status));
    let head = format!(
        "HTTP/1.1 {status} Status\r\nconnection: close\r\netag: \"0\"\r\nlast-modified: {DATE}\r\n{headers}\
         content-length: {}\r\n\r\n",
        body.len()
    );
    client.write_all(&[head.as_bytes(), &body].concat()).await
}

/// A peer whose savepoints go to a mock.
struct MockedCluster {
    peers: Peers,
    location: Location,
    state: Arc<Mutex<MockState>>,
    _listener: JoinSet<()>,
}

fn azure_at(address: SocketAddr) -> Location {
    let options = [
        ("AZURE_STORAGE_ENDPOINT", &*format!("http://{address}")),
        ("AZURE_STORAGE_ACCOUNT_NAME", "account"),
        ("AZURE_STORAGE_ACCOUNT_KEY", "dW51c2Vk"),
    ];
    Location::open_with(&format!("az://{BUCKET}/job"), options).unwrap()
}

impl MockedCluster {
    async fn start(state: MockState) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let location = if state.is_azure { azure_at(address) } else { location_at(address, "job") };
        let (mut task, state) = (JoinSet::new(), Arc::new(Mutex::new(state)));
        let shared = state.clone();
        task.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                connections.spawn(serve(client, shared.clone()));
            }
        });
        let authority = DevAuthority::create("test").unwrap();
        let peers = Peers::start_with(1, &authority, &location, |peer| peer.cut_from(2000)).await;
        Self { peers: peers.joined().await.unwrap(), location, state, _listener: task }
    }

    fn state(&self) -> MutexGuard<'_, MockState> {
        self.state.lock().unwrap()
    }

    /// Creates actors whose states have a part each, and takes a savepoint.
    async fn save(&self, seeds: std::ops::Range<u64>) -> String {
        let peer = &self.peers.all[0];
        for seed in seeds {
            let state = Ballast::new(seed, 2 * SPARED_BYTES);
            peer.create(&seed.to_string(), state, Placement::Here).await.unwrap();
        }
        peer.savepoint(DEADLINE).await.unwrap()
    }

    fn large_objects(&self) -> BTreeSet<String> {
        let is_large = |it: &(&String, &Vec<u8>)| it.0.contains("/packs/") && it.1.len() > SPARED_BYTES;
        self.state().objects.iter().filter(is_large).map(|it| it.0.clone()).collect()
    }
}

#[tokio::test]
async fn a_savepoint_shares_no_archived_pack_and_reads_few_to_find_out() {
    for (is_azure, code) in [(false, "InvalidObjectState"), (true, "BlobArchived")] {
        let cluster = MockedCluster::start(MockState { is_azure, ..MockState::default() }).await;
        let old = cluster.save(0..3).await;
        let oldest = cluster.large_objects();
        cluster.save(3..30).await;
        cluster.state().requests.clear();
        cluster.save(0..0).await;
        let reads =
            cluster.state().requests.iter().filter(|it| it.0.starts_with("GET /bucket/job/packs/")).count();
        assert_eq!(cluster.large_objects().len(), 30);
        assert!(reads < 20, "{reads}");

        cluster.location.keep(&old).await.unwrap();
        cluster.state().archived = oldest;
        cluster.location.verify(&cluster.save(0..0).await).await.unwrap();
        assert_eq!(cluster.large_objects().len(), 33, "only the archived packs are uploaded again");
        let error = cluster.location.verify(&old).await.unwrap_err().to_string();
        assert!(error.contains("has archived the file") && error.contains(code), "{error}");
        cluster.peers.destroy().await;
    }
}

#[tokio::test]
async fn writes_have_a_checksum_only_if_the_bucket_requires_one() {
    for has_object_lock in [true, false] {
        let cluster = MockedCluster::start(MockState { has_object_lock, ..MockState::default() }).await;
        cluster.location.verify(&cluster.save(0..1).await).await.unwrap();
        let rejected = cluster.state().requests.iter().filter(|it| matches!(it.1, 400 | 501)).count();
        assert_eq!(rejected, usize::from(has_object_lock));
        cluster.peers.destroy().await;
    }
}

#[tokio::test]
async fn blobs_are_deleted_without_a_batch() {
    let cluster = MockedCluster::start(MockState { is_azure: true, ..MockState::default() }).await;
    let is_probe_deleted = |it: &(String, u16)| it.0.starts_with("DELETE /bucket/job/probes/") && it.1 == 202;
    assert!(cluster.state().requests.iter().any(is_probe_deleted));
    assert!(!cluster.state().requests.iter().any(|it| it.0.starts_with("POST")));
    cluster.peers.destroy().await;
}
