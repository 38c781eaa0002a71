//! The hosts file: one `[USER@]HOST[:PORT]` on each line, optionally followed by `KEY=VALUE` options.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::net::{IpAddr, Ipv6Addr};
use std::path::Path;

use serde::{Deserialize, Serialize};
use standin::identity::Token;

const MAX_FILE_BYTES: u64 = 1024 * 1024;
/// The launcher keeps an `ssh` process and its pipes open for each host.
const MAX_HOSTS: usize = 200;
/// Open MPI's options for the number of processes. The lowest one becomes the number of cores for tasks.
const PROCESS_COUNT_OPTIONS: [&str; 3] = ["slots", "max_slots", "max-slots"];
const CORES_VARIABLE: &str = "_STANDIN_CORES";

/// The options that become settings of one host's process, and their variables.
const SETTINGS: [(&str, &str); 3] =
    [("zone", "STANDIN_ZONE"), ("stable", "STANDIN_STABLE"), ("resources", "STANDIN_RESOURCES")];

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostEntry {
    pub user: Option<String>,
    /// A host name, an IP address, or an alias from the user's ssh configuration.
    pub name: String,
    /// The port of its SSH server.
    pub port: Option<u16>,
    /// The address at which the other hosts reach it, if that is not the one at which ssh does.
    pub address: Option<IpAddr>,
    pub variables: BTreeMap<String, String>,
}

impl HostEntry {
    /// Advice after a failed login, if the port may be meant as a number of processes, as in MPICH.
    pub fn port_hint(&self) -> &'static str {
        if self.port.is_some_and(|port| port != 22 && port <= 512) {
            " (the number after the colon is the SSH port; remove it if it is a number of processes)"
        } else {
            ""
        }
    }

    fn without_cores(&self) -> Self {
        let mut host = self.clone();
        host.variables.remove(CORES_VARIABLE);
        host
    }

    /// The name of the host in the output.
    pub fn label(&self) -> String {
        match self.port {
            Some(port) if self.name.contains(':') => format!("[{}]:{port}", self.name),
            Some(port) => format!("{}:{port}", self.name),
            None => self.name.clone(),
        }
    }
}

pub fn read(path: &Path) -> Result<Vec<HostEntry>, String> {
    let mut bytes = vec![];
    let read = File::open(path).and_then(|file| file.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes));
    let hosts = match read {
        Ok(length) if length as u64 > MAX_FILE_BYTES => Err("it is larger than 1 MiB".into()),
        Ok(_) => decode(&bytes).and_then(|text| parse(&text)),
        Err(e) => Err(e.to_string()),
    };
    hosts.map_err(|why| format!("the hosts file {}: {why}", path.display()))
}

/// Decodes UTF-8 or UTF-16. Invalid bytes are tolerated here, because they do no harm in comments.
pub fn decode(bytes: &[u8]) -> Result<String, String> {
    let unit: fn([u8; 2]) -> u16 = match bytes {
        [0xff, 0xfe, ..] | [1..=255, 0, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] | [0, 1..=255, ..] => u16::from_be_bytes,
        _ => return Ok(String::from_utf8_lossy(bytes).into_owned()),
    };
    let (pairs, []) = bytes.as_chunks() else { return Err("it is truncated, or is not a text file".into()) };
    Ok(String::from_utf16_lossy(&pairs.iter().copied().map(unit).collect::<Vec<_>>()))
}

/// A host that is listed several times runs one process: batch schedulers list a host once for each CPU.
fn parse(text: &str) -> Result<Vec<HostEntry>, String> {
    let mut hosts: Vec<HostEntry> = vec![];
    for (at, line) in text.replace("\r\n", "\n").split(['\n', '\r']).enumerate() {
        let content = line.trim_start_matches('\u{feff}').split('#').next().unwrap_or_default();
        let mut words = content.split_whitespace();
        let Some(first) = words.next() else { continue };
        let invalid = |why: String| format!("line {}: {why}", at + 1);
        // As a host name, a token would reach DNS servers and the list of processes.
        if Token::redact(content) != content {
            return Err(invalid("it contains a token; pass a token file as --token-file instead".into()));
        }
        for name in expand(first).map_err(invalid)? {
            let mut host = destination(&name).map_err(invalid)?;
            words.clone().try_for_each(|word| set_option(&mut host, word)).map_err(invalid)?;
            match hosts.iter().find(|other| other.name == host.name && other.port == host.port) {
                Some(other) if other.without_cores() == host.without_cores() => {}
                Some(_) => {
                    return Err(invalid(format!(
                        "{name} is already listed with another user or other options"
                    )));
                }
                None if hosts.len() == MAX_HOSTS => {
                    return Err(format!("it lists more than {MAX_HOSTS} hosts"));
                }
                None => hosts.push(host),
            }
        }
    }
    if hosts.is_empty() { Err("it lists no hosts".into()) } else { Ok(hosts) }
}

/// Expands a range as Slurm writes it, such as `node[01-03,7]`. The brackets of an address start their name.
fn expand(word: &str) -> Result<Vec<String>, String> {
    let parts = word.split_once('[').and_then(|(start, rest)| Some((start, rest.split_once(']')?)));
    let Some((start, (ranges, end))) =
        parts.filter(|(start, _)| !start.is_empty() && !start.ends_with(['@', '/']))
    else {
        return Ok(vec![word.into()]);
    };
    let mut names = vec![];
    for range in ranges.split(',') {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let numbers = first.parse::<u32>().ok().zip(last.parse().ok()).filter(|(from, to)| from <= to);
        let (from, to) =
            numbers.ok_or_else(|| format!("\"{word}\" has an invalid range; write it as node[01-03,7]"))?;
        let room = (MAX_HOSTS + 1).saturating_sub(names.len());
        names.extend((from..=to).take(room).map(|number| format!("{start}{number:00$}{end}", first.len())));
    }
    Ok(names)
}

fn destination(word: &str) -> Result<HostEntry, String> {
    let invalid = |why: &str| format!("\"{word}\" {why}; write one [USER@]HOST[:PORT] on each line");
    let rest = word.strip_prefix("ssh://").unwrap_or(word);
    let (user, rest) = rest.rsplit_once('@').map_or((None, rest), |(user, rest)| (Some(user), rest));
    let is_ipv6 = |text: &str| text.split('%').next().is_some_and(|addr| addr.parse::<Ipv6Addr>().is_ok());
    let (name, port) = match rest.rsplit_once(':') {
        Some((name, port)) if !is_ipv6(rest) && !rest.ends_with(']') => (name, Some(port)),
        _ => (rest, None),
    };
    let bracketed = name.strip_prefix('[').and_then(|name| name.strip_suffix(']'));
    let name = bracketed.filter(|name| is_ipv6(name) || port.is_some()).unwrap_or(name);
    // ssh would take a leading dash for an option, and passes names to the shell of a ProxyCommand.
    let is_word = |text: &str, others: &str| {
        let is_allowed = |c: char| c.is_alphanumeric() || others.contains(c);
        !text.is_empty() && !text.starts_with('-') && text.chars().all(is_allowed)
    };
    if !is_word(name, if is_ipv6(name) { ":%._-" } else { "._-+" }) {
        return Err(invalid("is not a host name or address"));
    }
    if user.is_some_and(|user| !is_word(user, "._-+@\\")) {
        return Err(invalid("has an invalid user name"));
    }
    let port = port
        .map(|port| port.parse().ok().filter(|port| *port > 0).ok_or_else(|| invalid("has an invalid port")));
    Ok(HostEntry {
        user: user.map(Into::into),
        name: name.into(),
        port: port.transpose()?,
        ..HostEntry::default()
    })
}

fn set_option(host: &mut HostEntry, word: &str) -> Result<(), String> {
    let (key, value) = word.split_once('=').filter(|(_, value)| !value.is_empty()).unwrap_or_default();
    let is_repeated = if key == "address" {
        let address = value.trim_matches(['[', ']']).parse();
        let address = address.map_err(|_| format!("\"{value}\" is not an IP address without a port"))?;
        host.address.replace(address).is_some()
    } else if let Some((_, variable)) = SETTINGS.iter().find(|(name, _)| *name == key) {
        host.variables.insert((*variable).into(), value.into()).is_some()
    } else if let Some(cores) = value.parse::<u32>().ok().filter(|_| PROCESS_COUNT_OPTIONS.contains(&key)) {
        let earlier = host.variables.get(CORES_VARIABLE).and_then(|it| it.parse().ok());
        host.variables.insert(CORES_VARIABLE.into(), earlier.unwrap_or(cores).min(cores).to_string());
        false
    } else {
        return Err(format!(
            "\"{word}\" is not an option; write one host on each line, optionally followed by address=IP, zone=NAME, \
             slots=CORES, stable=true or resources=NAME=COUNT,..."
        ));
    };
    if is_repeated { Err(format!("{key} is set twice")) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(bytes: &[u8]) -> Vec<String> {
        parse(&decode(bytes).unwrap()).unwrap().iter().map(HostEntry::label).collect()
    }

    #[test]
    fn hosts_are_read_in_every_usual_form() {
        let text =
            "gpu_1\nann@b.example:2222\n10.0.0.7\n::1\nann@corp@[fd00::2]:22\n[fd00::3]\nssh://c:23\ngpu_1";
        let expected = ["gpu_1", "b.example:2222", "10.0.0.7", "::1", "[fd00::2]:22", "fd00::3", "c:23"];
        assert_eq!(labels(text.as_bytes()), expected);
        assert_eq!(parse(text).unwrap()[4].user.as_deref(), Some("ann@corp"));
        let host = &parse("a address=10.0.0.7\tresources=gpu=2,disk=1 # zone=b").unwrap()[0];
        assert_eq!(host.address, Some([10, 0, 0, 7].into()));
        assert_eq!(host.variables, [("STANDIN_RESOURCES".into(), "gpu=2,disk=1".into())].into());
    }

    #[test]
    fn the_process_counts_of_mpi_are_ignored_or_explained() {
        assert_eq!(labels(b"a:4\nb slots=4 max_slots=8"), ["a:4", "b"]);
        let has_hint = |line| !parse(line).unwrap()[0].port_hint().is_empty();
        assert_eq!(["a:4", "a:64", "a:22", "a:2222"].map(has_hint), [true, true, false, false]);
    }

    #[test]
    fn a_token_file_is_refused_without_showing_the_token() {
        let token = Token::generate().unwrap().expose();
        let why = parse(&token).unwrap_err();
        assert!(why.contains("--token-file") && !why.contains(&token));
    }

    #[test]
    fn the_file_is_read_as_editors_save_it() {
        for text in ["# all\n\n a \nb # two\n", "\u{feff}a\r\nb", "a\rb\r", "a\u{a0}\n\u{feff}b\n"] {
            assert_eq!(labels(text.as_bytes()), ["a", "b"]);
            for bytes in [u16::to_le_bytes, u16::to_be_bytes] {
                assert_eq!(labels(&text.encode_utf16().flat_map(bytes).collect::<Vec<_>>()), ["a", "b"]);
            }
        }
        assert_eq!(labels(b"a # Z\xfcrich\nb"), ["a", "b"]);
    }

    #[test]
    fn an_ambiguous_or_unsafe_line_is_refused_with_its_number() {
        let lines =
            ["-oProxyCommand=x", "-l@b", "u@-b", "b;c", "b,c", "b c", "b slots=x", "b:0", "b:x", "b:", "@b"];
        let more = [
            "[workers]",
            "b[1:3]",
            "u@a",
            "a zone=b",
            "b zone=",
            "b zone=c zone=d",
            "b address=c",
            "b\u{fffd}",
        ];
        for line in lines.into_iter().chain(more) {
            assert!(parse(&format!("a\r\n{line}")).unwrap_err().starts_with("line 2: "), "{line}");
        }
        assert_eq!(parse("# none\n").unwrap_err(), "it lists no hosts");
        assert!(parse(&(0..=MAX_HOSTS).map(|n| format!("h{n}\n")).collect::<String>()).is_err());
    }

    #[test]
    fn a_range_lists_several_hosts_with_the_same_options() {
        let hosts = parse("ann@w-[08-10,3].x slots=2 max_slots=4").unwrap();
        assert_eq!(
            Vec::from_iter(hosts.iter().map(HostEntry::label)),
            ["w-08.x", "w-09.x", "w-10.x", "w-3.x"]
        );
        assert!(hosts.iter().all(|host| host.variables[CORES_VARIABLE] == "2"));
        assert!(parse("w[3-1]").is_err() && parse("w[1-999999999]").is_err());
    }
}
