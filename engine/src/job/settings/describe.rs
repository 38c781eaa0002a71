//! Configures a peer from the merged settings.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::addresses::{CLIENT_PORT, HostPort, PEER_PORT};
use super::network::{HostNetwork, wildcard};
use super::sources::{self, DEFAULT_FILE, MergedSettings};
use super::{Settings, paths, values};
use crate::actor::FailoverPolicy;
use crate::id::NodeId;
use crate::identity::{Identity, Token};
use crate::job::arguments::ProcessArguments;
use crate::job::development::{self, DevelopmentSlot};
use crate::job::give_up::limit_lookups;
use crate::job::record::CredentialPaths;
use crate::job::runs::ResumeRequest;
use crate::job::{JobError, kinds};
use crate::limits::MAX_CONTACT_NAMES;
use crate::peer::{Builder, Peer};

/// A configured peer, and the settings that apply to the job itself.
pub(in crate::job) struct Described {
    pub(in crate::job) builder: Builder,
    pub(in crate::job) peers: usize,
    pub(in crate::job) slot: Option<DevelopmentSlot>,
    pub(in crate::job) sets_exit_status: bool,
    pub(in crate::job) shows_progress: bool,
    pub(in crate::job) leave_within: Option<Duration>,
    pub(in crate::job) keeps_vote: bool,
    pub(in crate::job) give_up_after: Option<Duration>,
    pub(in crate::job) arguments: ProcessArguments,
    pub(in crate::job) resume: ResumeRequest,
    pub(in crate::job) credentials: CredentialPaths,
    /// See [`Settings::identified_by`].
    pub(in crate::job) program: Option<PathBuf>,
}

/// The resolved addresses of a peer.
struct PeerAddresses {
    listen: SocketAddr,
    advertise: Option<SocketAddr>,
}

impl Settings {
    /// Configures a peer that runs no job, from these settings, the environment and the settings file. A program that
    /// starts its peer this way can be run by `standin chaos`.
    ///
    /// The settings that concern a job's process, such as `leave-within`, have no effect, and no signal is handled.
    /// Actors have no default failover unless `failover-after` is set. With `savepoints`, `recover-after` defaults to
    /// one minute as in a job, so set it to `never` if acknowledged work must not be rolled back automatically.
    ///
    /// ```no_run
    /// # use standin_engine as standin;
    /// # async fn start() -> Result<(), Box<dyn std::error::Error>> {
    /// let peer = standin::job::Settings::default().peer_builder().await?.start().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns [`JobError::Settings`] if a setting is invalid, or if there is neither a token nor an identity.
    pub async fn peer_builder(self) -> Result<Builder, JobError> {
        sources::warn_of_unknown_variables();
        let configure = async {
            let (merged, network) = (self.merged()?, HostNetwork::system());
            if merged.is_development() {
                return Err(
                    "this peer has no cluster. Set STANDIN_TOKEN to the output of `standin token new`, or \
                            run the program with `standin chaos`"
                        .to_owned(),
                );
            }
            let (settings, http) = (&merged.settings, merged.http_address(&network).await?);
            let builder = settings.apply_options(merged.cluster_peer(&network).await?);
            with_http(settings.apply_savepoints(builder).await?, http)
        };
        configure.boxed().await.map_err(|why| JobError::Settings(Token::redact(&why)))
    }

    /// Reads the remaining sources, and configures the peer.
    pub(in crate::job) fn describe(self) -> BoxFuture<'static, Result<Described, JobError>> {
        async move {
            sources::warn_of_unknown_variables();
            let digest = self.digest_of_arguments(self.identifying_arguments());
            let invalid = |why: String| JobError::Settings(Token::redact(&why));
            let merged = self.merged().map_err(invalid)?;
            limit_lookups(merged.settings.give_up_limit(), merged.describe(digest)).await.map_err(invalid)
        }
        .boxed()
    }

    /// Applies the settings that development clusters have too.
    fn apply_options(&self, mut builder: Builder) -> Builder {
        for (name, count) in self.resources.iter().flatten() {
            builder = builder.task_resource(name, *count);
        }
        if let Some(is_enabled) = self.nice_tasks {
            builder = builder.nice_tasks(is_enabled);
        }
        if let Some(zone) = &self.zone {
            builder = builder.label("zone", zone);
        }
        if let Some(timing) = &self.timing {
            builder = builder.timing(timing.clone()).require_same_lease();
        }
        if let Some(copies) = self.copies {
            builder = builder.default_copies(copies);
        }
        if let Some(copies) = self.value_copies {
            builder = builder.value_copies(copies);
        }
        if let Some(after) = self.failover_after {
            builder = builder.default_failover(FailoverPolicy::StandIn { after });
        }
        if let Some(stable) = self.stable {
            builder = builder.stable(stable);
        }
        if let Some(number) = self.program {
            builder = builder.program(number);
        }
        builder
    }
}

impl MergedSettings {
    fn peers(&self) -> usize {
        self.settings.peers.unwrap_or(1)
    }

    fn is_development(&self) -> bool {
        let Settings { identity, data_dir, contacts, listen, advertise, node, clients, .. } = &self.settings;
        // A location belongs to one CA, and a development cluster creates a new CA each time.
        let has_location = enabled(self.settings.savepoints.as_deref()).is_some();
        let has_path = identity.is_some() || data_dir.is_some() || has_location;
        let has_address = listen.is_some() || advertise.is_some() || enabled(clients.as_deref()).is_some();
        self.token.is_none() && contacts.is_empty() && node.is_none() && !has_path && !has_address
    }

    /// `digest` identifies the program's own arguments.
    async fn describe(self, digest: u64) -> Result<Described, String> {
        let (settings, network) = (&self.settings, HostNetwork::system());
        let arguments = ProcessArguments { digest, is_ignored: settings.ignore_arguments.unwrap_or(false) };
        let mut http = self.http_address(&network).await?;
        let (builder, slot) = if !self.is_development() {
            (self.cluster_peer(&network).await?, None)
        } else if let (Some(file), Some(_)) = (&self.empty_file, &settings.settings) {
            return Err(format!(
                "the settings file {} contains no settings. To start a development cluster, whose data does not \
                 persist, omit --settings and STANDIN_SETTINGS",
                file.display()
            ));
        } else {
            if self.empty_file.is_some() {
                crate::warn!(
                    advice = "restore the file's contents, or delete it if you want a development cluster",
                    "standin.toml contains no settings; starting a development cluster"
                );
            }
            let (mut builder, slot) =
                development::describe(self.peers(), settings.identifying_program(), arguments)?;
            if settings.clients.is_none() {
                builder = builder.clients((Ipv4Addr::LOCALHOST, 0).into());
            }
            http = http.map(|first| slot.own_port(first));
            (builder, Some(slot))
        };
        let builder = settings.apply_savepoints(settings.apply_options(kinds(builder))).await?;
        Ok(Described {
            builder: with_http(builder, http)?,
            peers: self.peers(),
            slot,
            sets_exit_status: settings.job_exit_status.unwrap_or(false),
            shows_progress: settings.job_progress.unwrap_or(true),
            leave_within: settings.leave_within,
            keeps_vote: settings.keep_vote.unwrap_or(false),
            give_up_after: settings.give_up_limit(),
            arguments,
            resume: ResumeRequest {
                drops_superseded: std::sync::Arc::new((settings.drop_superseded == Some(true)).into()),
                resumed_run: settings.resume_from,
                ..ResumeRequest::new(
                    settings.resume == Some(true) || settings.resume_from.is_some(),
                    settings.redo.as_deref().unwrap_or_default(),
                )
            },
            credentials: self.credential_paths(),
            program: settings.identifying_program().map(PathBuf::from),
        })
    }

    async fn http_address(&self, network: &HostNetwork) -> Result<Option<SocketAddr>, String> {
        let Some(text) = enabled(self.settings.http.as_deref()) else { return Ok(None) };
        network.local("http", &HostPort::parse("http", text, PEER_PORT)?, false).await.map(Some)
    }

    fn credential_paths(&self) -> CredentialPaths {
        // STANDIN_TOKEN may have taken precedence over the file. A pipe cannot be read twice.
        let is_used = |file: &PathBuf| {
            file.is_file()
                && Token::load(file).ok().map(|token| token.expose())
                    == self.token.as_ref().map(Token::expose)
        };
        CredentialPaths {
            token_file: self.settings.token_file.clone().filter(is_used),
            identity: self.settings.identity.clone(),
        }
    }

    /// Configures a peer that is not part of a development cluster. Everything is parsed before the first wait for DNS.
    async fn cluster_peer(&self, network: &HostNetwork) -> Result<Builder, String> {
        let settings = &self.settings;
        let mut builder = self.authenticated()?;
        let contacts = self.contacts()?;
        let clients = enabled(settings.clients.as_deref());
        let clients = clients.map(|text| HostPort::parse("clients", text, CLIENT_PORT)).transpose()?;
        let PeerAddresses { listen, advertise } = self.addresses(network, &contacts).await?;
        builder = builder.listen(listen);
        if let Some(advertise) = advertise {
            builder = builder.advertise(advertise);
        }
        if let Some(clients) = self.client_address(network, clients, listen).await? {
            builder = builder.clients(clients);
        }
        for contact in &contacts {
            builder = match contact {
                HostPort::Ip(addr) => builder.contacts([*addr]),
                HostPort::Name(..) => builder.contact_names([contact.to_string()]),
            };
        }
        let data_dir = match (&settings.data_dir, &self.token) {
            (Some(dir), _) => dir.clone(),
            (None, Some(token)) => self.default_data_dir(token, advertise.unwrap_or(listen))?,
            (None, None) => return Err(missing_data_dir()),
        };
        Ok(builder.data_dir(data_dir).bootstrap_expect(self.peers()))
    }

    /// A builder with this peer's credentials and node id.
    fn authenticated(&self) -> Result<Builder, String> {
        let node = self.settings.node.as_ref().map(NodeId::new).transpose();
        let node = node.map_err(|e| format!("setting `node`: {e}"))?;
        match (self.token.clone(), &self.settings.identity, node) {
            (Some(token), _, Some(node)) => Ok(Peer::builder(node).token(token)),
            (Some(token), _, None) => Ok(Peer::unnamed(token)),
            (None, Some(_), _) if self.settings.data_dir.is_none() => Err(missing_data_dir()),
            (None, Some(dir), node) => certified(dir, node),
            (None, None, _) => Err("no token or identity is set. Set STANDIN_TOKEN on every machine to the same \
                output of `standin token new`, or set --identity to a directory from `standin cert issue`. For a \
                development cluster on this machine, omit all settings except `peers`"
                .into()),
        }
    }

    fn contacts(&self) -> Result<Vec<HostPort>, String> {
        let texts = &self.settings.contacts;
        if texts.is_empty() && self.peers() > 1 {
            let what =
                "the host names or addresses of the machines, or to one name that resolves to all of them";
            return Err(missing("contacts", "HOST,HOST", "[\"HOST\", \"HOST\"]", what));
        }
        let parse = |text: &String| HostPort::parse_remote("contacts", text, PEER_PORT);
        let contacts: Vec<HostPort> = texts.iter().map(parse).collect::<Result<_, _>>()?;
        if contacts.iter().filter(|contact| matches!(contact, HostPort::Name(..))).count() > MAX_CONTACT_NAMES
        {
            return Err(format!(
                "setting `contacts`: more than {MAX_CONTACT_NAMES} host names; list fewer, use IP addresses, or use \
                 one name that resolves to all machines"
            ));
        }
        Ok(contacts)
    }

    /// Resolves `listen` and `advertise`, and derives the missing ones in the same address family.
    async fn addresses(&self, network: &HostNetwork, contacts: &[HostPort]) -> Result<PeerAddresses, String> {
        let Settings { listen, advertise, .. } = &self.settings;
        let listen = listen.as_deref().map(|text| HostPort::parse("listen", text, PEER_PORT)).transpose()?;
        let port = listen.as_ref().map_or(PEER_PORT, HostPort::port);
        let advertise = advertise.as_deref().map(|text| HostPort::parse_remote("advertise", text, port));
        let advertise = advertise.transpose()?;
        let omits_port =
            |text: &String| HostPort::parse("contacts", text, 0).is_ok_and(|host| host.port() == 0);
        let public_port = advertise.as_ref().map_or(port, HostPort::port);
        if ![PEER_PORT, 0].contains(&public_port) && self.settings.contacts.iter().any(omits_port) {
            crate::warn!(
                port = public_port,
                advice = "add the port to every contact",
                "contacts without a port use port 7400, but this peer uses another"
            );
        }
        // An address among the two settings decides the family, and otherwise the contacts do.
        let v6 = match (&listen, &advertise) {
            (Some(HostPort::Ip(addr)), _) | (Some(_), Some(HostPort::Ip(addr))) => addr.is_ipv6(),
            (None, Some(HostPort::Ip(addr))) if addr.is_ipv6() => true,
            (None, None) => false,
            _ => network.uses_ipv6(contacts).await,
        };
        let bound = match &listen {
            Some(host) => Some(network.local("listen", host, v6).await?),
            None => None,
        };
        let is_v6 = |contact: &HostPort| matches!(contact, HostPort::Ip(addr) if addr.is_ipv6());
        if bound.is_some_and(|bound| bound.is_ipv4()) && !contacts.is_empty() && contacts.iter().all(is_v6) {
            return Err(
                "setting `listen` is an IPv4 address, but all `contacts` are IPv6; listen on [::]".into()
            );
        }
        let own = match (&advertise, bound) {
            (Some(host), _) => network.local("advertise", host, v6).await?,
            (None, Some(bound)) if !bound.ip().is_unspecified() => bound,
            (None, _) if port == 0 => {
                return Err(
                    "setting `listen`: port 0 needs a specific IP address, such as 127.0.0.1:0".into()
                );
            }
            (None, _) => {
                let family = bound.map(|bound| bound.ip());
                SocketAddr::new(network.own_address(contacts, family, self.peers() > 1).await?, port)
            }
        };
        let is_chosen = advertise.iter().chain(&listen).chain(contacts).any(HostPort::is_loopback);
        if own.ip().is_loopback() && !is_chosen && self.peers() > 1 {
            self.refuse_loopback(own)?;
        }
        let listen = bound.unwrap_or(SocketAddr::new(wildcard(v6 || own.is_ipv6()), port));
        Ok(PeerAddresses { listen, advertise: Some(own).filter(|own| *own != listen) })
    }

    /// A host name has led to a loopback address, although the job has other peers.
    fn refuse_loopback(&self, own: SocketAddr) -> Result<(), String> {
        if self.token.is_some() {
            return Err(format!(
                "this peer would advertise the loopback address {own}, which other machines cannot reach, because a \
                 host name resolves to it (see /etc/hosts). Set `advertise` to this machine's IP address, or add \
                 another machine to `contacts`. If all peers run on this machine, use `localhost`"
            ));
        }
        // Programs with certificates may rely on this to run all peers on one machine.
        crate::warn!(
            address = %own,
            advice = "set `advertise` to this machine's IP address, or add another machine to `contacts`",
            "advertising a loopback address, which other machines cannot reach"
        );
        Ok(())
    }

    async fn client_address(
        &self,
        network: &HostNetwork,
        clients: Option<HostPort>,
        listen: SocketAddr,
    ) -> Result<Option<SocketAddr>, String> {
        let Some(clients) = clients else {
            if self.token.is_none() || self.settings.clients.is_some() {
                return Ok(None);
            }
            let port = if listen.port() == 0 { Some(0) } else { listen.port().checked_add(1) };
            let mut addr = listen;
            let why = "setting `listen`: the default client port would exceed 65535; set `clients` as well";
            addr.set_port(port.ok_or(why)?);
            return Ok(Some(addr));
        };
        let addr = network.local("clients", &clients, listen.is_ipv6()).await?;
        let overlaps = addr.ip() == listen.ip() || addr.ip() == wildcard(listen.is_ipv6());
        let overlaps = overlaps || listen.ip() == wildcard(addr.is_ipv6());
        if overlaps && addr.port() == listen.port() && addr.port() != 0 {
            return Err(format!(
                "settings `clients` and `listen` both use port {}; they must differ",
                addr.port()
            ));
        }
        Ok(Some(addr))
    }

    fn default_data_dir(&self, token: &Token, own: SocketAddr) -> Result<PathBuf, String> {
        let arguments = sources::own_arguments(self.settings.identifying_arguments(), |_| true);
        // Adding a second token to prepare a rotation does not change the directory.
        let tokens = token.expose();
        let signing = tokens.split(',').next().unwrap_or_default();
        let job = paths::job_name(
            self.settings.identifying_program(),
            signing,
            &self.settings.contacts,
            &arguments,
        );
        // A machine's IP address may change when it reboots. Loopback addresses tell the peers of one machine apart.
        let place = match paths::host_name() {
            Some(host) if own.ip().is_loopback() => format!("{host}-{}-{}", own.ip(), own.port()),
            Some(host) => format!("{host}-{}", own.port()),
            None => format!("{}-{}", own.ip(), own.port()),
        };
        let machine = self.settings.node.as_ref().map_or(place, |node| format!("node-{node}"));
        let dir = paths::default_data_dir(&job, &machine)
            .map_err(|why| format!("{why}; {}", missing_data_dir()))?;
        let is_empty = || dir.read_dir().is_ok_and(|mut entries| entries.next().is_none());
        if self.settings.ignore_arguments == Some(true) && is_empty() {
            warn_of_new_directory(&dir);
        }
        Ok(dir)
    }
}

/// Several jobs may share a token, so only the user knows which directory has the job that should continue.
fn warn_of_new_directory(dir: &Path) {
    crate::alert!(dir = %dir.display(),
        "these arguments have a new data directory; set data-dir to use an earlier one");
}

fn certified(dir: &Path, expected: Option<NodeId>) -> Result<Builder, String> {
    let identity = Identity::load(dir)
        .map_err(|e| format!("setting `identity`: cannot load the certificate in {}: {e}", dir.display()))?;
    match expected {
        Some(node) if node != *identity.node_id() => Err(format!(
            "setting `node` is {node}, but the certificate in {} is for {}",
            dir.display(),
            identity.node_id()
        )),
        _ => Ok(Peer::builder(identity.node_id().clone()).identity_dir(dir)),
    }
}

/// The value of an optional address, unless it is `off`.
fn enabled(address: Option<&str>) -> Option<&str> {
    address.filter(|text| !values::is_off(text))
}

fn with_http(builder: Builder, http: Option<SocketAddr>) -> Result<Builder, String> {
    let Some(addr) = http else { return Ok(builder) };
    #[cfg(feature = "http")]
    let serving = Ok(builder.http(addr));
    #[cfg(not(feature = "http"))]
    let serving = Err(format!(
        "setting `http`: cannot serve HTTP at {addr}, because this program was built without standin's `http` \
         feature; enable it in Cargo.toml"
    ));
    serving
}

fn missing_data_dir() -> String {
    missing("data-dir", "DIR", "\"DIR\"", "a directory that only this process uses")
}

fn missing(setting: &str, value: &str, in_file: &str, what: &str) -> String {
    let variable = setting.replace('-', "_").to_uppercase();
    format!(
        "setting `{setting}` is missing. Set it to {what}: use --{setting} {value}, STANDIN_{variable}={value}, or \
         {setting} = {in_file} in {DEFAULT_FILE}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::settings::network::tests::MACHINE;

    /// The listen address and the advertised address of one of three peers. `file` has one setting after each `;`.
    async fn addresses(file: &str, token: Option<Token>) -> Result<String, String> {
        let settings = sources::parse_file(format!("peers = 3; {file}").replace(';', "\n").as_bytes())?;
        let merged = MergedSettings { settings, token, empty_file: None };
        let PeerAddresses { listen, advertise } = merged.addresses(&MACHINE, &merged.contacts()?).await?;
        Ok(format!("{listen} {}", advertise.unwrap_or(listen)))
    }

    #[tokio::test(start_paused = true)]
    async fn both_addresses_have_the_same_family_and_port() {
        for (file, expected) in [
            ("contacts = ['self:1', 'four:1']", "0.0.0.0:7400 10.0.0.9:7400"),
            ("contacts = ['self:1', 'six:1']", "[::]:7400 [fd00::9]:7400"),
            ("contacts = 'both:1'; listen = '0.0.0.0:9'", "0.0.0.0:9 10.0.0.9:9"),
            ("contacts = 'hangs:1'; listen = '10.0.0.9:9'; advertise = '10.1.1.1'", "10.0.0.9:9 10.1.1.1:9"),
            ("contacts = 'hangs:1'; advertise = '10.1.1.1:9'", "0.0.0.0:7400 10.1.1.1:9"),
            ("contacts = 'six:1'; advertise = 'both:1'", "[::]:7400 [fd00::2]:1"),
            ("contacts = 'four:1'; listen = 'both:1'", "10.0.0.2:1 10.0.0.2:1"),
            ("contacts = '127.0.0.1:1'", "0.0.0.0:7400 127.0.0.1:7400"),
        ] {
            assert_eq!(addresses(file, Token::generate().ok()).await.unwrap(), expected, "{file}");
        }
        let mixed = addresses("contacts = 'fd00::1'; listen = '0.0.0.0'", None).await.unwrap_err();
        assert!(mixed.contains("listen on [::]"), "{mixed}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_name_that_leads_to_loopback_is_refused_with_a_token() {
        for file in ["contacts = 'self:1'", "contacts = 'four:1'; advertise = 'self:1'"] {
            let why = addresses(file, Token::generate().ok()).await.unwrap_err();
            assert!(why.contains("loopback") && why.contains("`advertise`"), "{why}");
            assert!(addresses(file, None).await.is_ok(), "programs with certificates get a warning");
        }
    }
}
