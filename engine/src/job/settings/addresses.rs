//! Parses the addresses in settings.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};

/// The default port for connections between peers.
pub(super) const PEER_PORT: u16 = 7400;
/// The default port for connections from clients.
pub(super) const CLIENT_PORT: u16 = 7401;

/// The value of an address setting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum HostPort {
    Ip(SocketAddr),
    Name(String, u16),
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(addr) => addr.fmt(f),
            Self::Name(name, port) => write!(f, "{name}:{port}"),
        }
    }
}

impl HostPort {
    /// Parses `HOST` or `HOST:PORT` for an address to listen on.
    pub(super) fn parse(setting: &str, text: &str, default_port: u16) -> Result<Self, String> {
        parse(text, default_port).map_err(|why| format!("setting `{setting}`: {text:?} {why}"))
    }

    /// Parses an address that peers connect to.
    pub(super) fn parse_remote(setting: &str, text: &str, default_port: u16) -> Result<Self, String> {
        match Self::parse(setting, text, default_port)? {
            Self::Ip(addr) if addr.ip().is_unspecified() || addr.ip().is_multicast() => Err(format!(
                "setting `{setting}`: {text:?} is not the address of one machine, so peers cannot connect to it"
            )),
            parsed if parsed.port() == 0 => {
                Err(format!("setting `{setting}`: {text:?} needs a port from 1 to 65535"))
            }
            parsed => Ok(parsed),
        }
    }

    pub(super) fn port(&self) -> u16 {
        match self {
            Self::Ip(addr) => addr.port(),
            Self::Name(_, port) => *port,
        }
    }

    /// Whether the user evidently means this machine's loopback interface.
    pub(super) fn is_loopback(&self) -> bool {
        match self {
            Self::Ip(addr) => addr.ip().is_loopback(),
            Self::Name(name, _) => {
                name.to_ascii_lowercase().split(['.', '-']).any(|part| part == "localhost")
            }
        }
    }
}

/// The error continues a sentence that starts with the text.
fn parse(text: &str, default_port: u16) -> Result<HostPort, String> {
    if let Ok(mut addr) = text.parse::<SocketAddr>() {
        addr.set_ip(addr.ip().to_canonical());
        return Ok(HostPort::Ip(addr));
    }
    if let Some((_, rest)) = text.split_once("://") {
        let host = rest.split('/').next().unwrap_or_default();
        return Err(format!("is a URL; write only the host and the port, such as {host}"));
    }
    if text.contains('$') {
        return Err("contains a variable that was not expanded".into());
    }
    if text.contains('%') {
        return Err("names an interface; use an address that is not link-local".into());
    }
    if let Ok(ip) = text.parse::<Ipv6Addr>() {
        return match text.rsplit_once(':') {
            Some((host, port @ ("7400" | "7401"))) if host.parse::<Ipv6Addr>().is_ok() => {
                Err(format!("is ambiguous; write [{host}]:{port} if {port} is the port, or else [{text}]"))
            }
            _ => Ok(HostPort::Ip(SocketAddr::new(ip.to_canonical(), default_port))),
        };
    }
    let (host, port) = match text.rsplit_once(':').filter(|_| !text.ends_with(']')) {
        Some((host, _)) if host.contains(':') && !host.starts_with('[') => {
            return Err("is not a valid address; write an IPv6 address with a port as [fd00::7]:7400".into());
        }
        Some((host, port)) => {
            (host, port.parse().map_err(|_| "has an invalid port; use a number from 1 to 65535")?)
        }
        None => (text, default_port),
    };
    let bracketed = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    if let Ok(ip) = bracketed.unwrap_or(host).parse::<IpAddr>() {
        return Ok(HostPort::Ip(SocketAddr::new(ip.to_canonical(), port)));
    }
    check_name(host, port)?;
    Ok(HostPort::Name(host.to_owned(), port))
}

fn check_name(host: &str, port: u16) -> Result<(), String> {
    let labels: Vec<&str> = host.strip_suffix('.').unwrap_or(host).split('.').collect();
    let is_number = |label: &str| label.bytes().all(|b| b.is_ascii_digit());
    let is_label = |label: &str| {
        !label.is_empty() && label.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_'))
    };
    if is_number(host) {
        let port = host.parse().unwrap_or(port);
        Err(format!("has no host; write HOST:{port} (0.0.0.0 listens on all interfaces)"))
    } else if host.contains(['[', ']']) {
        Err("is not a host name or an address; lists in brackets and ranges are not expanded".into())
    } else if !labels.iter().all(|label| is_label(label)) {
        Err(format!("is not a host name or an address; write one such as worker-1 or 10.0.0.7:{port}"))
    } else if labels.last().is_some_and(|label| is_number(label)) {
        // The resolver would read 10.0.7 as 10.0.0.7, and 010.0.0.7 as 8.0.0.7.
        Err("is not a valid IPv4 address, which has four numbers from 0 to 255 without leading zeros".into())
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_and_names_are_read_with_and_without_a_port() {
        for (text, expected) in [
            ("10.0.0.7", "10.0.0.7:9"),
            ("10.0.0.7:1", "10.0.0.7:1"),
            ("::1", "[::1]:9"),
            ("[::1]", "[::1]:9"),
            ("[::1]:2", "[::1]:2"),
            ("fd00::7400", "[fd00::7400]:9"),
            ("[fd00::1:7400]", "[fd00::1:7400]:9"),
            ("[fe80::1%2]:3", "[fe80::1%2]:3"),
            ("::ffff:10.0.0.7", "10.0.0.7:9"),
            ("[::ffff:10.0.0.7]:1", "10.0.0.7:1"),
            ("localhost", "localhost:9"),
            ("Worker_1.example.:3", "Worker_1.example.:3"),
        ] {
            assert_eq!(HostPort::parse_remote("contacts", text, 9).unwrap().to_string(), expected);
        }
    }

    #[test]
    fn an_invalid_address_is_refused_with_its_cause() {
        for (text, cause) in [
            ("udp://10.0.0.7:7400/", "such as 10.0.0.7:7400"),
            ("worker-1:65536", "invalid port"),
            ("10.0.0.7:-1", "invalid port"),
            ("[::1]:70000", "invalid port"),
            ("worker-1:", "invalid port"),
            ("worker-1:0", "from 1 to 65535"),
            ("8080", "HOST:8080"),
            (":8080", "HOST:8080"),
            ("10.0.7", "IPv4"),
            ("010.0.0.7", "IPv4"),
            ("10.0.0.256:1", "IPv4"),
            ("10.0.0.0/24", "not a host name"),
            ("ann@worker-1", "not a host name"),
            ("node[1-4]", "ranges"),
            ("$(POD_IP)", "not expanded"),
            ("fd00::1:7400", "[fd00::1]:7400"),
            ("fd00::1:22000", "[fd00::7]:7400"),
            ("fe80::1%eth0", "link-local"),
            ("0.0.0.0", "one machine"),
            ("[::]:7400", "one machine"),
        ] {
            let why = HostPort::parse_remote("contacts", text, 9).unwrap_err();
            assert!(why.contains("`contacts`") && why.contains(text) && why.contains(cause), "{why}");
        }
    }
}
