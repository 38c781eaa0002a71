//! What the hosts hold. This module has no I/O.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use super::manifest::RunManifest;
use super::mark::{HostMark, RunNumber, RunPhase};
use super::roll_plan::ProgramNumbers;
use super::supervisor::{DRAINED, ProcessExit, RunEnd};

/// What the host's peer has last read in the cluster's log. The default means that it has not joined a cluster.
#[derive(Debug, Clone, Default)]
pub struct ClusterRecord {
    pub index: u64,
    pub run: RunNumber,
    /// The addresses of the members that were not drained.
    pub hosts: Vec<IpAddr>,
}

impl ClusterRecord {
    fn parse(text: &str) -> Option<Self> {
        let mut words = text.split(' ');
        let (index, run) = (words.next()?.parse().ok()?, RunNumber::parse(words.next()?)?);
        Some(Self { index, run, hosts: words.filter_map(|word| word.parse().ok()).collect() })
    }
}

/// The replies of the function `inspect` in `host.sh`. It has no `Debug`, because it contains the token.
#[derive(Clone, Default)]
pub struct HostSurvey {
    /// The address at which the other hosts reach this one.
    pub address: Option<IpAddr>,
    /// Equal for two names of one machine.
    machine: String,
    /// The output of `uname -sm`.
    pub platform: String,
    /// By the ids of the jobs.
    pub marks: BTreeMap<String, HostMark>,
    pub job: Option<RunManifest>,
    /// If there is no job: the one that has left its logs and its status behind.
    pub removed: Option<RunManifest>,
    pub token: String,
    pub stderr_bytes: u64,
    /// Also true while the host is about to restart the process.
    pub is_running: bool,
    /// Whether a command has stopped the process.
    pub is_stopped: bool,
    /// The input of [`parse_exit`], or an empty text.
    pub status: String,
    /// What the last process has recorded about its job.
    pub record: String,
    /// How often the host has restarted the process in this run, and the exit before the last restart.
    pub restarts: u64,
    pub last_restart: Option<ProcessExit>,
    /// The restarts, except for those during a roll.
    pub crashes: u64,
    pub last_crash: Option<ProcessExit>,
    pub numbers: ProgramNumbers,
    /// `None` if the program's library has never written that record.
    pub cluster: Option<ClusterRecord>,
    /// Whether a roll has installed the program, and has not accepted it yet.
    pub is_on_trial: bool,
    /// Whether a roll is working on the host.
    pub is_held: bool,
    /// Whether the process starts from the savepoint of a rescue.
    pub has_rescue: bool,
    /// Whether the program, the token or the settings have been deleted from the job's directory.
    pub is_incomplete: bool,
    /// Whether the host has a working directory for its program.
    pub has_working_directory: bool,
    /// Whether a peer has opened the data directory.
    pub has_data: bool,
    /// The names and the client addresses of the host's other running jobs.
    pub neighbours: Vec<(String, SocketAddr)>,
    /// The UDP sockets of all users.
    sockets: Vec<SocketAddr>,
    /// If the host has no job: the idle jobs with data beside its directory, by their host names.
    siblings: Vec<(String, RunManifest)>,
}

/// Reads an address from `/proc/net/udp`. Of the IPv6 addresses, only the wildcard counts, which also covers IPv4.
fn parse_socket(text: &str) -> Option<SocketAddr> {
    let (address, port) = text.split_once(':')?;
    let bits = u32::from_str_radix(address, 16).ok().filter(|bits| *bits == 0 || address.len() == 8)?;
    Some(SocketAddr::from((bits.to_le_bytes(), u16::from_str_radix(port, 16).ok()?)))
}

impl HostSurvey {
    pub fn parse(replies: &[String]) -> Self {
        let mut this = Self::default();
        for reply in replies {
            let (key, value) = reply.split_once(' ').unwrap_or((reply, ""));
            let (first, rest) = value.split_once(' ').unwrap_or((value, ""));
            match key {
                "address" => this.address = value.parse().ok().map(|ip: IpAddr| ip.to_canonical()),
                "machine" => this.machine = value.into(),
                "platform" => this.platform = value.into(),
                "marks" => value.split(' ').for_each(|entry| this.add_mark(entry)),
                "job" => this.job = RunManifest::parse(value),
                "removed" => this.removed = RunManifest::parse(value),
                "token" => this.token = value.into(),
                "stderr" => this.stderr_bytes = value.parse().unwrap_or(0),
                "running" => this.is_running = true,
                "stopped" => this.is_stopped = true,
                "status" => this.status = value.into(),
                "outcome" => this.record = value.into(),
                "exits" => {
                    this.restarts = first.parse().unwrap_or(0);
                    this.last_restart = parse_exit(rest);
                }
                "crashes" => {
                    this.crashes = first.parse().unwrap_or(0);
                    this.last_crash = parse_exit(rest);
                }
                "numbers" => this.numbers = ProgramNumbers::parse(value),
                "cluster" => this.cluster = Some(ClusterRecord::parse(value).unwrap_or_default()),
                "trial" => this.is_on_trial = true,
                "held" => this.is_held = true,
                "rescue" => this.has_rescue = true,
                "incomplete" => this.is_incomplete = true,
                "work" => this.has_working_directory = true,
                "data" => this.has_data = true,
                "neighbour" => this.neighbours.extend(rest.parse().map(|clients| (first.into(), clients))),
                "sockets" => this.sockets = value.split(' ').filter_map(parse_socket).collect(),
                "sibling" => this.siblings.extend(RunManifest::parse(rest).map(|job| (first.into(), job))),
                _ => {}
            }
        }
        // Another command's run may have reached this host only through the cluster.
        if let (Some(job), Some(cluster)) = (&this.job, &this.cluster) {
            this.add_mark(&format!("{}={}", job.id, cluster.run.at(RunPhase::Known)));
        }
        this
    }

    /// Whether a program other than the job's process uses this port or the next one.
    pub fn has_ports_in_use(&self, port: u16) -> bool {
        // A process listens on all addresses, except on loopback.
        let own = self.address.filter(IpAddr::is_loopback);
        let is_obstacle = |socket: &SocketAddr| {
            socket.port().wrapping_sub(port) <= 1
                && (socket.ip().is_unspecified() || own.is_none_or(|it| it == socket.ip()))
        };
        !self.is_running && self.sockets.iter().any(is_obstacle)
    }

    fn add_mark(&mut self, entry: &str) {
        if let Some((id, Some(mark))) = entry.split_once('=').map(|(id, mark)| (id, HostMark::parse(mark))) {
            self.marks.insert(id.into(), mark.max(self.mark_of(id)));
        }
    }

    pub fn mark_of(&self, id: &str) -> HostMark {
        self.marks.get(id).copied().unwrap_or_default()
    }

    pub fn manifest_of(&self, id: &str) -> Option<&RunManifest> {
        self.job.as_ref().filter(|job| job.id == id)
    }

    /// The number of the host's program.
    pub fn program(&self) -> u64 {
        self.job.as_ref().map_or(0, |job| job.number)
    }

    pub fn exit(&self) -> Option<ProcessExit> {
        parse_exit(&self.status)
    }

    /// How the job has ended for this host. After a mere return, it may continue on the others.
    pub fn outcome(&self) -> Option<RunEnd> {
        match self.exit()? {
            ProcessExit::Returned => Some(RunEnd::Finished),
            exit => exit.outcome(),
        }
    }

    /// What to do if the host's name has changed since it ran a job that is meant. That cannot be told
    /// from another host with the same home directory, so the data is never adopted automatically.
    pub fn renaming_advice(&self, is_meant: impl Fn(&RunManifest) -> bool) -> Option<String> {
        let is_removed = |job: &RunManifest| {
            self.mark_of(&job.id).phase == RunPhase::Closed || self.removed.iter().any(|own| own.id == job.id)
        };
        let (name, _) = self.siblings.iter().find(|(_, job)| is_meant(job) && !is_removed(job))?;
        let (_boot_id, dir) = self.machine.split_once(' ')?;
        Some(format!(
            "the job has data under the host name {name}. If the host was renamed, move the contents of {} into \
             {dir}, and use --resume",
            Path::new(dir).with_file_name(name).display()
        ))
    }

    pub fn is_drained(&self) -> bool {
        self.exit() == Some(ProcessExit::Status { code: DRAINED, had_peer: true })
    }

    /// Describes the job with one adjective.
    pub fn state(&self) -> &'static str {
        match self.outcome() {
            _ if self.is_running => "running",
            Some(RunEnd::Finished) => "finished",
            Some(_) => "failed",
            None => "stopped",
        }
    }
}

/// Parses what the function `exit_status` in `process.sh` prints.
pub fn parse_exit(text: &str) -> Option<ProcessExit> {
    let (code, rest) = text.split_once(' ')?;
    let (had_peer, record) = rest.split_once(' ').unwrap_or((rest, ""));
    Some(ProcessExit::new(code.parse().ok()?, had_peer.parse().ok()?, record))
}

/// The addresses of a job's hosts, as the newest record of the cluster has them, or else the newest manifest.
pub fn hosts_of_job<'a>(id: &str, hosts: impl Iterator<Item = &'a HostSurvey> + Clone) -> Vec<IpAddr> {
    let holders = hosts.filter_map(|host| Some((host.manifest_of(id)?, host.cluster.as_ref())));
    let clusters = holders.clone().filter_map(|(job, cluster)| Some((job.rescued, cluster?)));
    let cluster =
        clusters.filter(|(_, it)| !it.hosts.is_empty()).max_by_key(|(rescued, it)| (*rescued, it.index));
    let manifest = holders.map(|(job, _)| job).max_by_key(|job| (job.run, job.contacts.len()));
    cluster.map(|(_, it)| it.hosts.clone()).or(manifest.map(|job| job.contacts.clone())).unwrap_or_default()
}

/// Whether processes wait to form a cluster, and an empty host is missing from their contacts.
pub fn awaits_other_contacts(hosts: &[&HostSurvey]) -> bool {
    let has_formed = |host: &&HostSurvey| host.cluster.as_ref().is_some_and(|it| !it.hosts.is_empty());
    let waits_without = |host: &HostSurvey, address: IpAddr| {
        host.is_running
            && host.cluster.is_some()
            && host.job.iter().any(|job| !job.contacts.contains(&address))
    };
    let mut added = hosts.iter().filter(|host| host.job.is_none()).filter_map(|host| host.address);
    !hosts.iter().any(has_formed)
        && added.any(|address| hosts.iter().any(|host| waits_without(host, address)))
}

/// Checks that the hosts are distinct machines, with addresses at which they can reach each other.
pub fn check_addresses(hosts: &[(String, &HostSurvey)]) -> Result<(), String> {
    let remedy = "add address=IP to its line in the hosts file";
    for (at, (label, host)) in hosts.iter().enumerate() {
        let address = host.address.ok_or_else(|| format!("the address of {label} is unknown: {remedy}"))?;
        for (other_label, other) in &hosts[..at] {
            if other.machine == host.machine {
                return Err(format!("{other_label} and {label} are the same machine. List it once"));
            }
            let Some(other) = other.address else { continue };
            let (odd, why) = if other == address {
                (label, "they are equal")
            } else if other.is_loopback() != address.is_loopback() {
                (if address.is_loopback() { label } else { other_label }, "only one is a loopback address")
            } else if other.is_ipv4() != address.is_ipv4() {
                (label, "one is IPv4 and the other IPv6")
            } else {
                continue;
            };
            return Err(format!(
                "{other_label} ({other}) and {label} ({address}) cannot use these addresses, because {why}. Correct \
                 the address of {odd}: {remedy}"
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each host is given as its replies, separated by semicolons.
    fn with_hosts<T>(hosts: &[&str], decide: impl Fn(&[(String, &HostSurvey)]) -> T) -> T {
        let parse = |host: &&str| HostSurvey::parse(&host.split(';').map(str::to_owned).collect::<Vec<_>>());
        let hosts: Vec<HostSurvey> = hosts.iter().map(parse).collect();
        decide(&hosts.iter().enumerate().map(|(at, host)| (format!("h{at}"), host)).collect::<Vec<_>>())
    }

    const JOB: &str = "job 1 p.marks 0 run=1 contacts=10.0.0.1,10.0.0.2";

    #[test]
    fn only_processes_without_a_cluster_need_the_address_of_an_empty_host() {
        let needs_restart = |cluster: &str, second: &str| {
            with_hosts(&[&format!("{JOB};running;{cluster}"), second], |hosts| {
                awaits_other_contacts(&Vec::from_iter(hosts.iter().map(|(_, host)| *host)))
            })
        };
        let hosts = ["address 10.0.0.3", "address 10.0.0.2", &format!("address 10.0.0.3;{JOB}")];
        assert_eq!(hosts.map(|host| needs_restart("cluster", host)), [true, false, false]);
        assert!(!needs_restart("cluster 7 1 10.0.0.1", hosts[0]) && !needs_restart("", hosts[0]));
    }

    #[test]
    fn the_newest_record_of_the_cluster_names_the_hosts_and_raises_the_mark() {
        let [old, new] = ["7 1 10.0.0.1", "9 2 10.0.0.3"].map(|cluster| format!("{JOB};cluster {cluster}"));
        let hosts_of = |hosts: &[&str]| {
            with_hosts(hosts, |hosts| format!("{:?}", hosts_of_job("1", hosts.iter().map(|(_, host)| *host))))
        };
        assert_eq!(hosts_of(&[&new, &old, JOB]), "[10.0.0.3]");
        assert_eq!(hosts_of(&[JOB, ""]), "[10.0.0.1, 10.0.0.2]");
        let mark = with_hosts(&[&format!("marks 1=1.1;{new}")], |hosts| hosts[0].1.mark_of("1"));
        assert_eq!(Some(mark), HostMark::parse("2.0"));
    }

    #[test]
    fn hosts_that_cannot_form_a_cluster_are_refused() {
        let check = |second: &str| with_hosts(&["machine a;address 10.0.0.1", second], check_addresses);
        assert_eq!(check("machine b;address ::ffff:10.0.0.2"), Ok(()));
        for (second, why) in [
            ("machine a;address 10.0.0.2", "the same machine"),
            ("machine b;address 10.0.0.1", "they are equal"),
            ("machine b;address 127.0.0.1", "loopback address. Correct the address of h1"),
            ("machine b;address fd00::1", "IPv6"),
            ("machine b;address", "the address of h1 is unknown"),
        ] {
            assert!(check(second).unwrap_err().contains(why), "{second}");
        }
    }
}
