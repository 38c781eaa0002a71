//! Chooses the UDP ports of a development cluster.
//!
//! A port is free until its process binds it, so two clusters that start together could choose the same one. On Linux,
//! an abstract socket with the port's number in its name marks the choice. Like a port, that name belongs to the
//! network namespace, and is released when its process ends.

use std::hash::{BuildHasher, RandomState};
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::ops::Range;
use std::os::unix::net::UnixDatagram;

/// Below the ports of `standin run` and those that the kernel assigns.
const PORT_RANGE: Range<u16> = 20_000..24_000;

/// A port that no other development cluster chooses until this value is dropped.
pub(super) struct ClaimedPort {
    pub(super) address: SocketAddr,
    _marker: Option<UnixDatagram>,
}

/// Starts at a random port, because those of another cluster are unmarked once its first process has ended.
pub(super) fn claim(count: usize) -> io::Result<Vec<ClaimedPort>> {
    claim_from(usize::from(RandomState::new().hash_one(()) as u16) % PORT_RANGE.len(), count)
}

fn claim_from(offset: usize, count: usize) -> io::Result<Vec<ClaimedPort>> {
    let mut claimed = vec![];
    for port in PORT_RANGE.cycle().skip(offset).take(PORT_RANGE.len()) {
        match claim_port(port) {
            Ok(port) => claimed.push(port),
            Err(e) if e.kind() == ErrorKind::AddrInUse => {}
            Err(e) => return Err(e),
        }
        if claimed.len() == count {
            return Ok(claimed);
        }
    }
    Err(io::Error::other(format!("fewer than {count} of the UDP ports {PORT_RANGE:?} are free")))
}

fn claim_port(port: u16) -> io::Result<ClaimedPort> {
    // The marker comes first, so that the probe below cannot occupy a port that another cluster is about to bind.
    let marker = match mark(port) {
        Err(e) if e.kind() == ErrorKind::AddrInUse => return Err(e),
        // Without abstract sockets, the random start still makes a collision unlikely.
        marker => marker.ok(),
    };
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    UdpSocket::bind(address)?;
    Ok(ClaimedPort { address, _marker: marker })
}

#[cfg(target_os = "linux")]
fn mark(port: u16) -> io::Result<UnixDatagram> {
    use std::os::linux::net::SocketAddrExt;
    let name = std::os::unix::net::SocketAddr::from_abstract_name(format!("standin-port-{port}"))?;
    let marker = UnixDatagram::bind_addr(&name)?;
    marker.shutdown(std::net::Shutdown::Read)?;
    Ok(marker)
}

#[cfg(not(target_os = "linux"))]
fn mark(_port: u16) -> io::Result<UnixDatagram> {
    Err(ErrorKind::Unsupported.into())
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn clusters_that_start_at_the_same_port_get_different_ports() {
        let clusters = [claim_from(0, 3).unwrap(), claim_from(0, 3).unwrap()];
        let addresses = BTreeSet::from_iter(clusters.iter().flatten().map(|port| port.address));
        assert_eq!(addresses.len(), 6, "{addresses:?}");
    }
}
