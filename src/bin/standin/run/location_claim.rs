//! Keeps two local runs from using one token and savepoint location at the same time. Their processes would find each
//! other through the location, and mix their results.

use std::io;
use std::os::unix::net::UnixDatagram;

use standin::identity::Token;
use standin::savepoint::Location;

use super::plan::{self, RunRefusal};

/// Holds a socket's name. Unlike a lock file, that depends on no directory, and ends with the process.
pub struct LocationClaim {
    _socket: Option<UnixDatagram>,
}

impl LocationClaim {
    /// Fails only if another run on this machine has the claim.
    pub fn take(token: &Token, location: Option<&str>) -> Result<Self, RunRefusal> {
        let bound = location.map(str::trim).map(|text| {
            // The processes know the location by this name, however it is spelled.
            let location = Location::open(text).map_or_else(|_| text.to_owned(), |it| it.to_string());
            // Other users can see the name.
            let name = blake3::hash(format!("{} {location}", token.expose()).as_bytes());
            bind(&format!("standin-run-{name}"))
        });
        match bound {
            Some(Err(error)) if error.kind() == io::ErrorKind::AddrInUse => {
                Err(plan::shared_location_refusal())
            }
            bound => Ok(Self { _socket: bound.and_then(Result::ok) }),
        }
    }
}

#[cfg(target_os = "linux")]
fn bind(name: &str) -> io::Result<UnixDatagram> {
    use std::os::linux::net::SocketAddrExt;
    UnixDatagram::bind_addr(&std::os::unix::net::SocketAddr::from_abstract_name(name)?)
}

#[cfg(not(target_os = "linux"))]
fn bind(_name: &str) -> io::Result<UnixDatagram> {
    Err(io::ErrorKind::Unsupported.into())
}
