//! The certificate of a running peer: how it is replaced, and when it runs out.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::id::NodeId;
use crate::identity::{self, Identity, IdentityDir, IdentityError};
use crate::limits::{CERTIFICATE_WARNING, IDENTITY_LOOK};
use crate::peer::Peer;
use crate::peer::shared::Shared;
use crate::task::run_blocking;

const HOUR: Duration = Duration::from_secs(3600);
const DAY: u64 = 24 * 3600;

impl Peer {
    /// Replaces this peer's certificate, private key and trusted CAs while it is running.
    ///
    /// New connections use the new identity immediately. Connections that this peer opened are replaced, without
    /// interrupting requests in flight. Connections that other peers opened stay open, unless their certificates are no
    /// longer trusted.
    ///
    /// If the certificates are stored in files, use [`Builder::identity_dir`](crate::Builder::identity_dir) instead,
    /// which reloads them automatically.
    ///
    /// # Errors
    /// Returns [`IdentityError`] if the certificate is for a different node, cluster or role, or if it fails
    /// verification against its own CAs, for example because it has expired. The peer then keeps its current identity.
    pub fn set_identity(&self, identity: Identity) -> Result<(), IdentityError> {
        self.shared.set_identity(identity)
    }

    /// Returns the time at which a node's certificate expires.
    ///
    /// For another node, this refers to the certificate that it presented when it last connected with this peer.
    /// Returns `None` if the two have never been connected, or if the node renews its certificate from a
    /// [token](crate::Builder::token).
    pub fn certificate_expires(&self, node: &NodeId) -> Option<SystemTime> {
        self.shared.certificate_end(node).map(|end| UNIX_EPOCH + Duration::from_secs(end))
    }
}

impl Shared {
    fn set_identity(&self, identity: Identity) -> Result<(), IdentityError> {
        let mut done = Ok(());
        self.identity.send_if_modified(|current| {
            done = identity.check_successor_of(current).and_then(|()| {
                let taken =
                    self.rpc.transport().map_or(Ok(()), |transport| transport.set_identity(&identity));
                let port = self.client_port.get();
                let taken = taken.and_then(|()| port.map_or(Ok(()), |port| port.set_identity(&identity)));
                taken.map_err(|e| IdentityError::Unverified(e.to_string()))
            });
            if done.is_ok() {
                *current = identity;
            }
            done.is_ok()
        });
        done
    }

    /// Until when a node's certificate is valid, in seconds since 1970: this one's, or that of a node that this peer
    /// has met.
    pub(crate) fn certificate_end(&self, node: &NodeId) -> Option<u64> {
        if *node == self.own.node {
            let identity = self.identity.borrow();
            return identity.validity().filter(|_| !identity.is_from_token())?.end();
        }
        self.rpc.transport()?.certificate_end(node)
    }

    /// Takes what is new in the directory, and warns before the certificate runs out.
    pub(crate) async fn keep_identity(self: Arc<Self>, mut dir: Option<IdentityDir>) {
        let mut warned = None;
        loop {
            if let Some(mut found) = dir.take() {
                let shared = self.clone();
                // A directory may be on a disk that hangs.
                let looked = run_blocking(move || {
                    let taken = found.look(|identity| shared.set_identity(identity));
                    (found, taken)
                });
                let Ok((found, taken)) = looked.await else { return };
                let shown = found.path().display();
                match taken {
                    Ok(true) => {
                        crate::info!(node = %self.own.node, dir = %shown, "switched to the new certificate")
                    }
                    Ok(false) => {}
                    Err(why) => crate::warn!(
                        node = %self.own.node, dir = %shown, %why,
                        advice = "correct the files, which the peer reloads automatically",
                        "cannot use the new certificate; keeping the old one"
                    ),
                }
                dir = Some(found);
            }
            let is_from_token = self.identity.borrow().is_from_token();
            if is_from_token {
                self.renew_from_token();
            } else {
                self.warn_of_end(&mut warned);
            }
            if !self.own.pause(if dir.is_some() || is_from_token { IDENTITY_LOOK } else { HOUR }).await {
                return;
            }
        }
    }

    fn renew_from_token(&self) {
        let renewal = self.identity.borrow().renewal(identity::now());
        if let Some(Err(why)) = renewal.map(|renewed| self.set_identity(renewed?)) {
            crate::warn!(
                node = %self.own.node, %why,
                advice = "each certificate is valid for seven days; check the machine's clock and its source \
                 of random numbers",
                "cannot renew the certificate from the token; retrying"
            );
        }
    }

    fn warn_of_end(&self, warned: &mut Option<u64>) {
        let validity = self.identity.borrow().validity();
        let now = identity::now();
        if let Some(validity) = validity
            && let Some(end) = validity.end()
            && is_to_warn(now, validity.begin().unwrap_or(0)..end, *warned)
        {
            *warned = Some(now);
            let (until, days) = (validity.until, end.saturating_sub(now) / DAY);
            crate::warn!(
                node = %self.own.node, %until, days,
                advice = "once it has expired, other peers reject this peer's new connections",
                "this peer's certificate expires soon: issue a new one"
            );
        }
    }
}

/// Whether to say that a certificate runs out: once a day, from a while before, but not while most of its time is
/// ahead: where they are issued for a week, that is no news. All in seconds since 1970.
fn is_to_warn(now: u64, valid: Range<u64>, warned: Option<u64>) -> bool {
    let before = CERTIFICATE_WARNING.as_secs().min(valid.end.saturating_sub(valid.start) / 4);
    valid.end.saturating_sub(now) <= before && warned.is_none_or(|then| now.abs_diff(then) >= DAY)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_that_runs_out_is_told_of_once_a_day() {
        let told = |valid: Range<u64>| {
            let (mut warned, mut days) = (None, vec![]);
            for hour in 0..24 * 1003 {
                let now = hour * 3600;
                if is_to_warn(now, valid.clone(), warned) {
                    warned = Some(now);
                    days.push(now / DAY);
                }
            }
            days
        };
        assert_eq!(told(0..1000 * DAY), (970..1003).collect::<Vec<_>>(), "after its end, too");
        assert_eq!(told(992 * DAY..1000 * DAY), (998..1003).collect::<Vec<_>>(), "not for most of its time");
    }
}
