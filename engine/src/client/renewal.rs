//! Renews the certificate of a client whose identity is from a token.

use std::sync::{Arc, Mutex, Weak};

use tokio::time::sleep;

use crate::client::Client;
use crate::client::peers::Peers;
use crate::identity::{self, Identity};
use crate::limits::IDENTITY_LOOK;
use crate::util::lock::lock;

impl Client {
    /// Starts the task that renews the identity for as long as it is from a token.
    pub(super) fn start_renewal(&self) {
        let peers = &self.caller.peers;
        peers.runtime.spawn(renew(Arc::downgrade(peers), Arc::downgrade(&self.identity)));
    }
}

/// Runs until the client is dropped.
async fn renew(peers: Weak<Peers>, current: Weak<Mutex<Identity>>) {
    loop {
        sleep(IDENTITY_LOOK).await;
        let (Some(peers), Some(current)) = (peers.upgrade(), current.upgrade()) else { return };
        let mut current = lock(&current);
        if !current.is_from_token() {
            return;
        }
        // After a failure the certificate is still due, so the next round retries.
        if let Some(Ok(renewed)) = current.renewal(identity::now())
            && peers.transport.set_identity(&renewed).is_ok()
        {
            *current = renewed;
        }
    }
}
