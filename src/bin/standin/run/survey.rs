//! What the hosts hold. This module has no I/O.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use super::origin::JobOrigin;
use super::roll_plan::ProgramNumbers;
use super::supervisor::{DRAINED, ProcessExit, RunEnd};

/// A job as a host stores it. It has no `Debug`, because it contains the token.
#[derive(Clone, PartialEq, Eq)]
pub struct InstalledJob {
    pub id: String,
    pub fingerprint: String,
    pub token: String,
}

/// The replies of the function `inspect` in `host.sh`.
#[derive(Clone, Default)]
pub struct HostSurvey {
    /// The address at which the other hosts reach this one.
    pub address: Option<IpAddr>,
    /// Equal for two names of one machine.
    machine: String,
    /// The ids of jobs that have been removed from this host.
    pub ended: Vec<String>,
    /// Those among them that other hosts may keep.
    pub vacated: Vec<String>,
    pub job: Option<InstalledJob>,
    pub stderr_bytes: u64,
    pub is_running: bool,
    pub is_stopped: bool,
    pub exit: Option<ProcessExit>,
    /// The number of the host's program.
    pub program: u64,
    pub numbers: ProgramNumbers,
    /// Whether a roll has installed the program, and has not accepted it yet.
    pub is_on_trial: bool,
    /// Whether the program, the token or the settings have been deleted from the job's directory.
    pub is_incomplete: bool,
    /// Whether the host has a working directory for its program.
    pub has_working_directory: bool,
    /// Whether the setup of another program may have replaced what this one's has installed.
    pub has_later_setup: bool,
    /// Whether a command is rolling the job.
    pub is_rolling: bool,
    /// Earlier releases have recorded neither this field nor the next two.
    pub origin: JobOrigin,
    /// Identifies the variables with which the process was started.
    pub environment: Option<String>,
    /// The hosts with which the process was started.
    contacts: Vec<IpAddr>,
    /// Whether a peer has opened the data directory.
    pub has_data: bool,
    /// The exit status of a launcher that has delivered the output of the finished job, and has kept the job.
    pub reported: Option<u8>,
    /// The names and the client addresses of the host's other running jobs.
    pub neighbours: Vec<(String, SocketAddr)>,
    /// The number of the last resume in which this host has taken part.
    pub resumes: u64,
    /// The number of the last resume that has begun. It is recorded before that resume changes anything.
    announced: u64,
    /// A job's id and its value of `resumes`, which the host keeps when it deletes that job.
    last_resume: Option<(String, u64)>,
    /// If the host has no job: the idle jobs with data beside its directory, by their host names.
    siblings: Vec<(String, InstalledJob)>,
}

/// Identifies the hosts that were unreachable during a resume, and still have the earlier program or its outcome.
#[derive(Clone, Copy, Default)]
pub struct ResumeNumbers {
    /// The highest number on any host before this run.
    before: u64,
    /// What this run records on the hosts.
    pub current: u64,
}

impl ResumeNumbers {
    /// `resumed_at` is the Unix time, if this run resumes the job. It orders two resumes that have reached no common
    /// host.
    pub fn of<'a>(hosts: impl Iterator<Item = &'a HostSurvey>, resumed_at: Option<u64>) -> Self {
        let before = hosts.map(|host| host.resumes.max(host.announced)).max().unwrap_or(0);
        Self { before, current: resumed_at.map_or(before, |time| time.max(before.saturating_add(1))) }
    }

    /// Whether this run resumes the job.
    pub fn is_resume(self) -> bool {
        self.current > self.before
    }

    /// Whether a later resume than this run knows of has begun on the host.
    pub fn is_overtaken_on(self, host: &HostSurvey) -> bool {
        host.resumes.max(host.announced) > self.current
    }

    pub fn is_missed_by(self, host: &HostSurvey) -> bool {
        host.resumes < self.before || self.has_retried_failure_of(host)
    }

    /// Whether the outcome that the host has, or is about to have, belongs to a run before the last resume.
    pub fn outdates(self, host: &HostSurvey) -> bool {
        self.is_missed_by(host) && (host.is_running || host.outcome().is_some())
    }

    fn has_retried_failure_of(self, host: &HostSurvey) -> bool {
        host.resumes < self.current && host.outcome() == Some(RunEnd::Failed) && !host.is_stopped
    }
}

/// Makes a resume count even if all hosts that took part in it have since deleted the job.
pub fn share_last_resumes(hosts: Vec<&mut HostSurvey>) {
    let last_resumes = Vec::from_iter(hosts.iter().filter_map(|host| host.last_resume.clone()));
    for host in hosts {
        let Some(job) = &host.job else { continue };
        let numbers = last_resumes.iter().filter(|(id, _)| *id == job.id).map(|(_, number)| *number);
        host.announced = numbers.fold(host.announced, u64::max);
    }
}

impl HostSurvey {
    pub fn parse(replies: &[String]) -> Self {
        let mut this = Self::default();
        for reply in replies {
            let (key, value) = reply.split_once(' ').unwrap_or((reply, ""));
            let mut words = value.split_whitespace().map(str::to_owned);
            match key {
                "address" => this.address = value.parse().ok().map(|ip: IpAddr| ip.to_canonical()),
                "machine" => this.machine = value.into(),
                "ended" => this.ended = words.collect(),
                "vacated" => this.vacated = words.collect(),
                "job" => {
                    let [id, fingerprint, token] = [(); 3].map(|()| words.next().unwrap_or_default());
                    this.job = Some(InstalledJob { id, fingerprint, token });
                }
                "stderr" => this.stderr_bytes = value.parse().unwrap_or(0),
                "running" => this.is_running = true,
                "stopped" => this.is_stopped = true,
                "status" => this.exit = Some(parse_exit(value)),
                "program" => this.program = value.parse().unwrap_or(0),
                "numbers" => this.numbers = ProgramNumbers::parse(value),
                "trial" => this.is_on_trial = true,
                "incomplete" => this.is_incomplete = true,
                "work" => this.has_working_directory = true,
                "later-setup" => this.has_later_setup = true,
                "rolling" => this.is_rolling = true,
                "origin" => this.origin = JobOrigin::parse(value),
                "started" => {
                    this.environment = words.next();
                    this.contacts = words.filter_map(|word| word.parse().ok()).collect();
                }
                "neighbour" => {
                    this.neighbours.extend(words.next().zip(words.next().and_then(|it| it.parse().ok())))
                }
                "resumes" => this.resumes = value.parse().unwrap_or(0),
                "last-resume" => {
                    this.last_resume = words.next().zip(words.next().and_then(|n| n.parse().ok()))
                }
                "announced" => this.announced = value.parse().unwrap_or(0),
                "sibling" => {
                    let [name, id, fingerprint] = [(); 3].map(|()| words.next().unwrap_or_default());
                    this.siblings.push((name, InstalledJob { id, fingerprint, token: String::new() }));
                }
                "data" => this.has_data = true,
                "reported" => this.reported = Some(value.parse().unwrap_or(1)),
                _ => {}
            }
        }
        this
    }

    /// How the job has ended for this host. After a mere return, it may continue on the others.
    pub fn outcome(&self) -> Option<RunEnd> {
        match self.exit.as_ref()? {
            ProcessExit::Returned => Some(RunEnd::Finished),
            exit => exit.outcome(),
        }
    }

    /// What to do if the host's name has changed since it ran a job that is meant. That cannot be told
    /// from another host with the same home directory, so the data is never adopted automatically.
    pub fn renaming_advice(&self, is_meant: impl Fn(&InstalledJob) -> bool) -> Option<String> {
        let (name, _) =
            self.siblings.iter().find(|(_, job)| is_meant(job) && !self.ended.contains(&job.id))?;
        let (_boot_id, dir) = self.machine.split_once(' ')?;
        Some(format!(
            "the job has data under the host name {name}. If the host was renamed, move the contents of {} into \
             {dir}, and use --resume",
            Path::new(dir).with_file_name(name).display()
        ))
    }

    pub fn is_drained(&self) -> bool {
        self.exit == Some(ProcessExit::Status { code: DRAINED, had_peer: true })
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

/// Parses what the function `ending` in `host.sh` prints.
pub fn parse_exit(text: &str) -> ProcessExit {
    let status = |(code, rest): (&str, &str)| {
        let (had_peer, record) = rest.split_once(' ').unwrap_or((rest, ""));
        Some(ProcessExit::new(code.parse().ok()?, had_peer.parse().ok()?, record))
    };
    let otherwise = match text.split_once(' ').unwrap_or((text, "")) {
        (how, "finished" | "repeated") => {
            ProcessExit::InterruptedAfterFinish { was_stopped: how == "stopped" }
        }
        ("stopped", _) => ProcessExit::Stopped,
        _ => ProcessExit::Vanished,
    };
    text.split_once(' ').and_then(status).unwrap_or(otherwise)
}

/// Splits a fingerprint into the hash of the program file and that of the arguments, variables and port.
pub fn fingerprint_parts(fingerprint: &str) -> (&str, &str) {
    fingerprint.split_once('.').unwrap_or((fingerprint, ""))
}

/// Whether an empty host is missing from the contacts of a running process.
pub fn has_unknown_host(hosts: &[&HostSurvey]) -> bool {
    let mut added = hosts.iter().filter(|host| host.job.is_none()).filter_map(|host| host.address);
    added.any(|address| hosts.iter().any(|host| host.is_running && !host.contacts.contains(&address)))
}

/// Whether the job of `host` has a host that is not listed. An unreachable one, which is `None`, may be any host.
pub fn has_unlisted_host(host: &HostSurvey, listed: &[Option<IpAddr>]) -> bool {
    let unknown = host.contacts.iter().filter(|contact| !listed.contains(&Some(**contact)));
    unknown.count() > listed.iter().filter(|address| address.is_none()).count()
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

    #[test]
    fn a_host_is_unknown_only_if_it_is_empty_and_has_a_new_address() {
        let is_unknown = |second: &str| {
            with_hosts(&["job 1 f t;running;started e 10.0.0.1 10.0.0.2", second], |hosts| {
                has_unknown_host(&Vec::from_iter(hosts.iter().map(|(_, host)| *host)))
            })
        };
        let hosts = ["address 10.0.0.3", "address 10.0.0.2", "address 10.0.0.3;job 1 f t"];
        assert_eq!(hosts.map(is_unknown), [true, false, false]);
    }

    #[test]
    fn an_unreachable_host_stands_for_one_contact() {
        let [a, b] = ["10.0.0.1", "10.0.0.2"].map(|ip| ip.parse().ok());
        let lists = [&[a, b][..], &[a, None], &[a], &[None]];
        let has_unlisted = with_hosts(&["started e 10.0.0.1 10.0.0.2"], |hosts| {
            lists.map(|listed| has_unlisted_host(hosts[0].1, listed))
        });
        assert_eq!(has_unlisted, [false, false, true, true]);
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
