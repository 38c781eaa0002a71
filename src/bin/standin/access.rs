//! How the command reaches a running cluster.

use std::net::{SocketAddr, ToSocketAddrs, UdpSocket};
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use clap::Args;
use standin::client::ConnectError;
use standin::id::NodeId;
use standin::identity::{Authority, Identity, Role, Token};
use standin::limits::CERTIFICATE_WARNING;
use standin::report::Report;
use standin::{CallError, Client, Reason};

use crate::Finding;
use crate::jobs::directory::{JobDirectory, JobLayout};
use crate::jobs::find;
use crate::run::ClusterRoute;
use crate::screen::{Screen, plain};
use crate::{status, token};

/// The options that select the cluster, the credentials and the output format.
#[derive(Debug, Args)]
#[command(next_help_heading = "Access")]
pub struct Access {
    /// Directory with your node.pem, node.key and ca.pem, from `standin cert issue`
    #[arg(long, env = "STANDIN_IDENTITY", hide_env_values = true, value_name = "DIR")]
    identity: Option<PathBuf>,
    /// File with the cluster's token. Without an identity, defaults to STANDIN_TOKEN or STANDIN_TOKEN_FILE.
    ///
    /// The token grants the role operator. The order of precedence is this option, the identity, STANDIN_TOKEN and
    /// STANDIN_TOKEN_FILE.
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Client addresses of the peers to try. The default port is 7401. The default host is localhost or, with a token,
    /// the hosts in STANDIN_CONTACTS.
    ///
    /// Separate the addresses with commas; one of them must answer. A contact's client port is taken to be its peer
    /// port plus 1.
    #[arg(
        long = "peer",
        env = "STANDIN_PEER_ADDRESSES",
        hide_env_values = true,
        value_name = "HOST[:PORT]",
        value_delimiter = ','
    )]
    peers: Vec<String>,
    /// A job on this machine: a name from `standin jobs`, or its directory. Without credentials and peers, the default
    /// is the running job.
    ///
    /// This option overrides --peer. The command uses the job's own credentials unless you pass others.
    #[arg(long, value_name = "JOB")]
    job: Option<PathBuf>,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

/// A cluster that answers, and who wants to know.
pub struct Visit {
    pub client: Client,
    pub identity: Identity,
    pub screen: Screen,
    pub json: bool,
}

#[expect(
    clippy::disallowed_methods,
    reason = "people compare these times with those of logs; nothing depends on them"
)]
pub fn wall_clock() -> SystemTime {
    SystemTime::now()
}

/// The start of a file name that sorts by its time of creation.
pub fn time_prefix() -> String {
    humantime::format_rfc3339_seconds(wall_clock()).to_string().replace(':', "") + "-"
}

/// The port that is meant where an address has none.
const PORT: u16 = 7401;
const REATTACH: &str = "No peer answers through ssh either: the hosts are unreachable, or the job has ended. To find \
                        out, and to get its outcome and its task records, use `standin run --attach ID`.";
const NO_JOB: &str = "no job was found on this machine. A job may still be starting, or may have been deleted after \
                      it succeeded.\n  \
                      - for a job in a directory that you have chosen, pass --job DIR\n  \
                      - for another cluster, pass --peer, and --token-file FILE (or STANDIN_TOKEN) or --identity DIR";
/// How long to wait for a report that only adds detail to the outcome of another request.
const DETAIL_TIMEOUT: Duration = Duration::from_secs(3);

impl Access {
    pub fn uses_token(&self) -> bool {
        self.token_file.is_some() || self.identity.is_none()
    }

    /// Selects the peer on this machine. Returns `None` if the arguments name a job, several peers or another host.
    pub fn local(mut self) -> Option<Self> {
        if self.job.is_some() {
            return None;
        }
        if self.peers.is_empty() {
            self.peers.push("localhost".to_owned());
        }
        let [peer] = self.peers.as_slice() else { return None };
        let is_local = |addr: SocketAddr| addr.ip().is_loopback() || UdpSocket::bind((addr.ip(), 0)).is_ok();
        with_port(peer).to_socket_addrs().ok()?.all(is_local).then_some(self)
    }

    /// The job on this machine that the command applies to. Credentials or addresses may be those of another cluster,
    /// so no job is chosen automatically if there are any.
    pub fn local_job(&self) -> Result<Option<JobDirectory>, String> {
        if let Some(name) = &self.job {
            return find::selected(name).map(Some);
        }
        if self.has_credentials_or_addresses() {
            return Ok(None);
        }
        let job = find::current(find::all(None)?)?;
        Ok(job.inspect(|job| eprintln!("standin: using the job {}", plain(&job.name()))))
    }

    fn has_credentials_or_addresses(&self) -> bool {
        let has_option = self.identity.is_some() || self.token_file.is_some() || !self.peers.is_empty();
        let variables = ["STANDIN_TOKEN", "STANDIN_TOKEN_FILE", "STANDIN_CONTACTS"];
        has_option || variables.iter().any(|name| std::env::var_os(name).is_some())
    }

    /// Returns an identity, and whether it was issued just now. The user's choice takes precedence over the job's own
    /// credentials, so a command never has a higher role than the user asked for.
    fn credentials(&self, job: Option<&JobDirectory>) -> Result<(Identity, bool), String> {
        let (token_file, identity) = match job
            .filter(|_| self.token_file.is_none() && self.identity.is_none())
        {
            Some(job) if job.layout == JobLayout::Development => return Ok((developer(job)?, true)),
            Some(job) => job.processes().next().map(|it| (it.token_file, it.identity)).unwrap_or_default(),
            None if !self.has_credentials_or_addresses() => return Err(NO_JOB.into()),
            None => (self.token_file.clone(), self.identity.clone()),
        };
        match (token_file, identity) {
            (None, Some(dir)) => Ok((Identity::load(dir).map_err(|e| e.to_string())?, false)),
            (file, _) => Ok((operator(token::find(file.as_deref())?)?, true)),
        }
    }

    /// Connects, and does something with the cluster.
    pub fn run(self, what: impl AsyncFnOnce(&Visit) -> Result<Finding, String>) -> Result<Finding, String> {
        self.run_on(self.local_job()?.as_ref(), what)
    }

    /// Like [`Access::run`], with the result of [`Access::local_job`].
    pub fn run_on(
        &self,
        job: Option<&JobDirectory>,
        what: impl AsyncFnOnce(&Visit) -> Result<Finding, String>,
    ) -> Result<Finding, String> {
        let of_job = job.map(client_addresses).transpose()?;
        let (identity, is_from_token) = self.credentials(job)?;
        let contacts = std::env::var("STANDIN_CONTACTS").ok().filter(|_| is_from_token);
        let peers = of_job.unwrap_or_else(|| addresses(&self.peers, &contacts.unwrap_or_default()));
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let mut route = ClusterRoute::direct(&peers);
        if let Some(access) = job.and_then(JobDirectory::host_access) {
            route = route.or_with(access);
        }
        tokio::task::LocalSet::new().block_on(&runtime.map_err(|e| e.to_string())?, async {
            if let Some(warning) = warning(&identity, wall_clock()).filter(|_| !is_from_token) {
                eprintln!("standin: {warning}");
            }
            let explain = |e| match job.filter(|job| job.layout == JobLayout::Remote) {
                Some(_) => format!("{e}\n{REATTACH}"),
                None => unreached(&e, &peers),
            };
            let connection = route.connect(identity.clone()).await.map_err(explain)?;
            let client = connection.client.clone();
            what(&Visit { client, identity, screen: Screen::of_stdout(), json: self.json }).await
        })
    }
}

fn client_addresses(job: &JobDirectory) -> Result<Vec<String>, String> {
    let (name, state) = (job.name(), job.state());
    // Another job may have its ports by now.
    if !job.may_be_running() {
        return Err(format!(
            "the job {name} is not running on this machine (state: {}). To reach a cluster on other machines, pass \
             --peer, and --token-file or --identity",
            state.as_str()
        ));
    }
    let found = Vec::from_iter(
        job.processes()
            .flat_map(|process| process.clients.into_iter().chain(process.hosts))
            .map(|addr| addr.to_string()),
    );
    if found.is_empty() {
        return Err(format!(
            "the job {name} has recorded no client address. If it is still starting, check its log. Otherwise check \
             its setting `clients`, and pass --peer, and --token-file or --identity, instead of --job"
        ));
    }
    Ok(found)
}

/// An operator's identity for a development cluster, whose CA only its user can read.
fn developer(job: &JobDirectory) -> Result<Identity, String> {
    const DAY: Duration = Duration::from_secs(24 * 3600);
    let (name, now) = (NodeId::new("developer").map_err(|e| e.to_string())?, wall_clock());
    let authority = Authority::load(&job.path).map_err(|e| e.to_string())?;
    authority.issue_as(Role::Operator, &name, now - DAY, now + 30 * DAY).map_err(|e| e.to_string())
}

/// An operator's identity, issued in memory.
fn operator(token: Option<Token>) -> Result<Identity, String> {
    let token = token.ok_or_else(|| {
        format!(
            "no identity: set STANDIN_TOKEN or --token-file FILE, or specify the directory with your \
             certificate in --identity DIR or STANDIN_IDENTITY. {}",
            how_to_issue("NAME", Role::Operator)
        )
    })?;
    let name = NodeId::new("token-holder").map_err(|e| e.to_string())?;
    token.issue(Role::Operator, &name).map_err(|e| e.to_string())
}

/// The client ports to try: those given, or else those of a job's `contacts`, or else the one on this machine.
fn addresses(given: &[String], contacts: &str) -> Vec<String> {
    if !given.is_empty() {
        return given.iter().map(|peer| with_port(peer)).collect();
    }
    let contacts = contacts.split(|c: char| c == ',' || c.is_whitespace()).filter(|word| !word.is_empty());
    // A job with a token accepts clients on the port after its peer port.
    let client_port = |contact: &str| {
        let completed = with_port(contact);
        let explicit = contact.rsplit_once(':').filter(|_| completed == contact);
        let next = explicit.and_then(|(host, port)| Some((host, port.parse::<u16>().ok()?.checked_add(1)?)));
        next.map_or(completed, |(host, port)| format!("{host}:{port}"))
    };
    let found: Vec<String> = contacts.map(client_port).collect();
    if found.is_empty() { vec![with_port("localhost")] } else { found }
}

impl Visit {
    /// Why there is no answer, and which certificate would have had one: this role is enough.
    pub fn explain(&self, error: &CallError, role: Role) -> String {
        match error.reason {
            // With a sufficient role, the cause is a private kind.
            Reason::NotAllowed(_) if self.identity.role() < role => {
                format!("{error}\n{}", how_to_issue(self.identity.node_id().as_str(), role))
            }
            _ => error.to_string(),
        }
    }

    /// Like [`Visit::explain`], and adds the cluster's problems if they may be the cause.
    pub async fn diagnose(&self, error: &CallError, role: Role) -> String {
        let text = self.explain(error, role);
        if !matches!(
            error.reason,
            Reason::Deadline | Reason::HostGone | Reason::NotHere | Reason::Unavailable(_)
        ) {
            return text;
        }
        match self.quick_report().await.filter(|report| status::verdict(report) == Finding::SomethingWaits) {
            Some(report) => format!("{text}\nStatus: {}", report.headline()),
            None => text,
        }
    }

    /// A report, if a peer provides one within a few seconds.
    pub async fn quick_report(&self) -> Option<Report> {
        tokio::time::timeout(DETAIL_TIMEOUT, self.client.report()).await.ok()?.ok()
    }
}

/// What to say weeks before a certificate runs out, and when it has: the other side only hangs up then.
fn warning(identity: &Identity, now: SystemTime) -> Option<String> {
    let until = identity.validity()?.until;
    let end = humantime::parse_rfc3339_weak(until.trim_end_matches(" UTC")).ok()?;
    let how = how_to_issue(identity.node_id().as_str(), identity.role());
    match end.duration_since(now) {
        Ok(left) if left > CERTIFICATE_WARNING => None,
        Ok(_) => Some(format!("your certificate expires on {until}. {how}")),
        Err(_) => Some(format!("your certificate expired on {until}. {how}")),
    }
}

/// Why there is no connection, and what to look at.
fn unreached(error: &ConnectError, peers: &[String]) -> String {
    match error {
        ConnectError::NoPeer(_) => format!(
            "{error}\nTried {}. Use --peer HOST:PORT to try other peers. A peer answers only if it has a \
             client port: see the job setting `clients`, or Builder::clients. A machine that is still waiting \
             for a node id answers only after 10 s. For a job that `standin jobs` lists, use --job.",
            peers.join(", ")
        ),
        _ => error.to_string(),
    }
}

fn how_to_issue(name: &str, role: Role) -> String {
    let role = if role == Role::Looker { "viewer" } else { role.as_str() };
    format!(
        "To issue a certificate with the cluster's ca.key, run: standin cert issue {name} --role {role} --ca \
         DIR --out DIR"
    )
}

/// A name or an address, with its port. IPv6 addresses may have brackets or none.
fn with_port(peer: &str) -> String {
    let peer = peer.trim();
    let has_port = peer.rsplit_once(':').is_some_and(|(host, port)| {
        port.parse::<u16>().is_ok() && (!host.contains(':') || host.ends_with(']'))
    });
    match peer.parse::<std::net::Ipv6Addr>() {
        Ok(addr) => format!("[{addr}]:{PORT}"),
        Err(_) if has_port => peer.to_owned(),
        Err(_) => format!("{peer}:{PORT}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn a_certificate_is_renewed_before_it_runs_out() {
        let day = |day: u64| SystemTime::UNIX_EPOCH + Duration::from_secs(day * 24 * 3600);
        let (authority, ann) = (Authority::create("demo").unwrap(), NodeId::new("ann").unwrap());
        let identity = authority.issue_as(Role::Looker, &ann, day(20_000), day(20_100)).unwrap();
        assert_eq!(warning(&identity, day(20_001)), None);
        let soon = warning(&identity, day(20_080)).unwrap();
        assert!(soon.starts_with("your certificate expires on 2025-01-12 00:00:00 UTC. "), "{soon}");
        assert!(soon.contains("standin cert issue ann --role viewer"), "{soon}");
        assert!(warning(&identity, day(20_101)).unwrap().starts_with("your certificate expired on"));
    }

    #[test]
    fn client_ports_follow_from_a_job_s_contacts_unless_peers_are_given() {
        let found = addresses(&[], "a, b:7500 ::1,[::1]:9");
        assert_eq!(found, ["a:7401", "b:7501", "[::1]:7401", "[::1]:10"]);
        assert_eq!(addresses(&["c:9".to_owned()], "a"), ["c:9"]);
        assert_eq!(addresses(&[], " "), ["localhost:7401"]);
    }

    #[test]
    fn the_port_may_be_left_out() {
        let given = ["worker-1", " worker-1:7 ", "10.0.0.7", "10.0.0.7:7", "::1", "[::1]", "[::1]:7"];
        let meant = [
            "worker-1:7401",
            "worker-1:7",
            "10.0.0.7:7401",
            "10.0.0.7:7",
            "[::1]:7401",
            "[::1]:7401",
            "[::1]:7",
        ];
        assert_eq!(given.map(with_port), meant);
    }
}
