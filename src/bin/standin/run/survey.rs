//! What the hosts hold, and what that means for a run. This module has no I/O.

use std::net::IpAddr;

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
                _ => {}
            }
        }
        this
    }

    pub fn outcome(&self) -> Option<RunEnd> {
        self.exit.as_ref()?.outcome()
    }

    pub fn is_drained(&self) -> bool {
        self.exit == Some(ProcessExit::Status { code: DRAINED, had_peer: true })
    }

    /// The job's outcome, unless a launcher has reported it. A launcher stops a failed job, and removes a finished one.
    fn unreported_outcome(&self) -> Option<RunEnd> {
        self.outcome().filter(|end| *end == RunEnd::Finished || !self.is_stopped)
    }
}

/// Parses what the function `ending` in `host.sh` prints.
pub fn parse_exit(text: &str) -> ProcessExit {
    let status = |(code, had_peer): (&str, &str)| {
        Some(ProcessExit::Status { code: code.parse().ok()?, had_peer: had_peer.parse().ok()? })
    };
    let otherwise = if text == "stopped" { ProcessExit::Stopped } else { ProcessExit::Vanished };
    text.split_once(' ').and_then(status).unwrap_or(otherwise)
}

/// Splits a fingerprint into the hash of the program file and that of the arguments, variables and port.
pub fn fingerprint_parts(fingerprint: &str) -> (&str, &str) {
    fingerprint.split_once('.').unwrap_or((fingerprint, ""))
}

/// A job that an earlier run has left on the hosts.
pub struct ExistingJob {
    pub job: InstalledJob,
    pub is_running: bool,
    pub outcome: Option<RunEnd>,
}

/// Finds the job to continue, if there is one. `hosts` are the reachable hosts with their labels.
pub fn existing_job(
    hosts: &[(String, &HostSurvey)],
    fingerprint: &str,
) -> Result<Option<ExistingJob>, String> {
    let holders = || hosts.iter().filter_map(|(label, host)| Some((label, *host, host.job.as_ref()?)));
    let Some((first, _, job)) = holders().next() else { return Ok(None) };
    let remedy =
        "Add --discard to delete the existing data and start a new job, or choose another --name and --port";
    if let Some((other, ..)) = holders().find(|(.., other)| other.id != job.id) {
        return Err(format!("{first} and {other} hold different jobs with this name. {remedy}"));
    }
    // During a roll, the hosts have different programs, and each of them identifies the job.
    let Some((.., job)) = holders().find(|(.., job)| job.fingerprint == fingerprint) else {
        return Err(format!(
            "{first} holds a job with this name, but with another program, or other arguments, variables or ports. \
             Repeat the original command to resume that job. To replace only the program file of the running job, add \
             --roll. {remedy}"
        ));
    };
    let outcome =
        holders().filter_map(|(_, host, _)| host.unreported_outcome()).max_by_key(RunEnd::exit_status);
    let is_running = holders().any(|(_, host, _)| host.is_running);
    Ok(Some(ExistingJob { job: job.clone(), is_running, outcome }))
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

    fn found(hosts: &[&str]) -> Result<Option<(bool, Option<RunEnd>)>, String> {
        with_hosts(hosts, |hosts| Ok(existing_job(hosts, "f")?.map(|job| (job.is_running, job.outcome))))
    }

    #[test]
    fn a_run_continues_the_job_on_the_hosts_and_reports_each_outcome_once() {
        assert_eq!(found(&["", "ended 1"]), Ok(None));
        assert_eq!(found(&["", "job 1 f t;running", "job 1 f t;status 137 true"]), Ok(Some((true, None))));
        assert_eq!(found(&["job 1 f t;status 0 true;stopped"]), Ok(Some((false, Some(RunEnd::Finished)))));
        assert_eq!(found(&["job 1 g t;running", "job 1 f t;running"]), Ok(Some((true, None))));
        let failed = ["job 1 f t;status 70 true", "job 1 f t;status 0 true"];
        assert_eq!(found(&failed), Ok(Some((false, Some(RunEnd::Failed)))));
        assert_eq!(found(&["job 1 f t;status 70 true;stopped"]), Ok(Some((false, None))));
        assert_eq!(found(&["job 1 f t;status 0 false"]), Ok(Some((false, None))));
    }

    #[test]
    fn programs_and_jobs_are_never_mixed() {
        assert!(found(&["job 1 g t"]).unwrap_err().contains("add --roll"));
        assert!(
            found(&["", "job 1 g t"]).unwrap_err().starts_with("h1 holds a job with this name, but with")
        );
        assert!(found(&["job 1 f t", "job 2 f u"]).unwrap_err().starts_with("h0 and h1 hold different jobs"));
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
