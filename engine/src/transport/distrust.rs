//! Explains handshakes that fail because one side does not accept the other's certificate.

use std::net::SocketAddr;

use quinn::{ConnectionError, TransportErrorCode};
use rustls::AlertDescription;

use crate::transport::{Dest, RequestError, Transport};

const FOREIGN: &str = "it uses another token or certificate authority than this process";
const EXPIRED: &str = "a certificate has expired or is not valid yet: check the clocks of both machines";
const REVOKED: &str = "either its certificate or this process's certificate has been revoked";

/// The cause in a user's terms, whichever side ended the handshake. Returns `None` for other failures.
pub(super) fn explain(error: &ConnectionError) -> Option<&'static str> {
    let code = match error {
        ConnectionError::TransportError(local) => local.code,
        ConnectionError::ConnectionClosed(remote) => remote.error_code,
        _ => return None,
    };
    let causes = [
        (AlertDescription::UnknownCA, FOREIGN),
        // The signature does not match a trusted CA that has the same name.
        (AlertDescription::DecryptError, FOREIGN),
        (AlertDescription::CertificateExpired, EXPIRED),
        (AlertDescription::CertificateRevoked, REVOKED),
    ];
    causes
        .into_iter()
        .find(|(alert, _)| code == TransportErrorCode::crypto((*alert).into()))
        .map(|(_, why)| why)
}

impl Transport {
    /// The address and the cause, if the last attempt to connect to this contact failed because of a certificate.
    pub(crate) fn certificate_problem(&self, contact: SocketAddr) -> Option<String> {
        match self.dial_error(&Dest::contact(contact))? {
            RequestError::NotSent(why)
                if [FOREIGN, EXPIRED, REVOKED].iter().any(|end| why.ends_with(end)) =>
            {
                Some(why)
            }
            _ => None,
        }
    }
}
