//! The record in which a host keeps the run that it has installed. Its logs and its exit status belong to that run.

use std::net::IpAddr;
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

use super::mark::RunNumber;
use super::origin::JobOrigin;

/// Takes the place of the hash of the settings in the fingerprint, so that no earlier release resumes the job.
const RESERVED: &str = "marks";
/// Commands show this much of a job's id.
pub const SHORT_ID: usize = 12;

/// Hashes of what a command would run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct ProgramIdentity {
    /// The program file, the sent files, the setup and the name of the output directory. A roll changes only this.
    pub program: String,
    /// The arguments, the variables and the port.
    pub settings: String,
    /// Those parts of `program` on which the results depend.
    pub inputs: String,
}

impl ProgramIdentity {
    pub fn is_same(&self, other: &Self) -> bool {
        (&self.program, &self.settings) == (&other.program, &other.settings)
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RunManifest {
    pub id: String,
    pub run: RunNumber,
    pub identity: ProgramIdentity,
    /// The number that the program declares to the cluster.
    pub number: u64,
    pub origin: JobOrigin,
    /// Identifies all variables of the host's process, including secrets. Release 0.1.1 has not recorded it.
    pub environment: String,
    /// The job's hosts when this one was installed.
    pub contacts: Vec<IpAddr>,
    pub port: u16,
    /// Who has begun the run. Releases up to 0.1.2 have not recorded it.
    pub owner: Option<String>,
    /// When the run began, in seconds since 1970. Only messages use it.
    pub time: Option<u64>,
    /// The last run that has rebuilt the cluster. Older data directories belong to another cluster.
    pub rescued: Option<RunNumber>,
    /// Whether the job is one of `standin map`, whose results are not in its logs.
    pub is_map: bool,
}

impl RunManifest {
    /// Ignores the words of later releases.
    pub fn parse(line: &str) -> Option<Self> {
        let [id, fingerprint, number] = line.split(' ').collect::<Vec<_>>().get(..3)?.try_into().ok()?;
        let value = |key: &str| line.split(' ').find_map(|word| word.strip_prefix(key)?.strip_prefix('='));
        let text = |key: &str| value(key).unwrap_or_default().to_owned();
        let program = str::split(fingerprint, '.').next()?.into();
        Some(Self {
            id: id.into(),
            run: RunNumber::parse(value("run")?)?,
            identity: ProgramIdentity { program, settings: text("settings"), inputs: text("inputs") },
            number: number.parse().unwrap_or(0),
            origin: JobOrigin::parse(line),
            environment: text("environment"),
            contacts: text("contacts").split(',').filter_map(|ip| ip.parse().ok()).collect(),
            port: value("port").and_then(|port| port.parse().ok()).unwrap_or(super::DEFAULT_PORT),
            owner: value("owner").map(str::to_owned),
            time: value("time").and_then(|time| time.parse().ok()),
            rescued: value("rescued").and_then(RunNumber::parse),
            is_map: value("kind") == Some("map"),
        })
    }

    /// The hosts' scripts read the first four words by their position.
    pub fn to_line(&self) -> String {
        let Self { id, run, identity, number, environment, port, .. } = self;
        let ProgramIdentity { program, settings, inputs } = identity;
        let contacts = Vec::from_iter(self.contacts.iter().map(IpAddr::to_string)).join(",");
        let optional = [
            self.owner.as_ref().map(|owner| format!(" owner={owner}")),
            self.time.map(|time| format!(" time={time}")),
            self.rescued.map(|run| format!(" rescued={run}")),
            self.is_map.then(|| " kind=map".into()),
        ];
        format!(
            "{id} {program}.{RESERVED} {number} run={run} settings={settings} inputs={inputs} \
             environment={environment} contacts={contacts} port={port}{} {}",
            String::from_iter(optional.into_iter().flatten()),
            self.origin.to_line()
        )
    }

    /// Completes the phrase "the job ...".
    pub fn describe(&self) -> String {
        // The formatter supports only years with four digits.
        let time =
            self.time.filter(|time| *time < 1 << 37).map(|time| UNIX_EPOCH + Duration::from_secs(time));
        match self.owner.as_ref().zip(time) {
            Some((owner, time)) => {
                format!(
                    "{}, which {owner} started at {}",
                    short_id(&self.id),
                    humantime::format_rfc3339_seconds(time)
                )
            }
            None => short_id(&self.id).into(),
        }
    }
}

pub fn short_id(id: &str) -> &str {
    id.get(..SHORT_ID).unwrap_or(id)
}

/// This user and machine, as one word.
pub fn own_name() -> String {
    let user = ["USER", "LOGNAME"].into_iter().find_map(|name| std::env::var(name).ok());
    let machine = Command::new("uname").arg("-n").output().map(|output| output.stdout).unwrap_or_default();
    let machine = String::from_utf8_lossy(machine.trim_ascii());
    let name = format!("{}@{machine}", user.as_deref().unwrap_or("someone"));
    name.chars().take(100).map(|c| if c.is_alphanumeric() || "@._-".contains(c) { c } else { '_' }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Later releases must read this record.
    const GOLDEN: &str = "0123456789abcdef p.marks 2 run=0000000300000007 settings=s inputs=i environment=e \
                          contacts=10.0.0.1,fd00::2 port=7402 owner=ann@laptop time=1800000000 \
                          rescued=0000000200000001 kind=map arguments=a files=f savepoints=l checks-variables";

    #[test]
    fn the_stored_form_stays_readable() {
        let manifest = RunManifest::parse(&format!("{GOLDEN} later=4")).unwrap();
        assert_eq!(manifest.to_line(), GOLDEN);
        assert_eq!(manifest.describe(), "0123456789ab, which ann@laptop started at 2027-01-15T08:00:00Z");
        assert_eq!(["", "a b", "a b 0", "a b 0 run=x"].map(RunManifest::parse), [const { None }; 4]);
    }
}
