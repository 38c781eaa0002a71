//! The client of an object store, with what particular stores need in addition.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use object_store::path::Path as ObjectPath;
use object_store::{ObjectStore, PutOptions, PutPayload};

use super::azure::AzureDeleter;
use super::explain::StoreResponse;

/// An S3 bucket with Object Lock requires a checksum in each write, but some compatible servers reject one. Checksums
/// are therefore used only after a write has failed without one and succeeded with one.
pub(super) struct ChecksumFallback {
    pub(super) store: Box<dyn ObjectStore>,
    /// Shared with the clients that replace this one.
    pub(super) is_required: Arc<AtomicBool>,
}

pub(super) struct ProviderClient {
    pub(super) store: Box<dyn ObjectStore>,
    pub(super) checksums: Option<ChecksumFallback>,
    pub(super) deleter: Option<AzureDeleter>,
}

impl Deref for ProviderClient {
    type Target = dyn ObjectStore;

    fn deref(&self) -> &Self::Target {
        &*self.store
    }
}

impl ProviderClient {
    pub(super) fn new(store: impl ObjectStore) -> Self {
        Self { store: Box::new(store), checksums: None, deleter: None }
    }

    pub(super) async fn write(
        &self,
        path: &ObjectPath,
        payload: PutPayload,
        options: PutOptions,
    ) -> object_store::Result<()> {
        let Some(ChecksumFallback { store, is_required }) = &self.checksums else {
            return self.store.put_opts(path, payload, options).await.map(drop);
        };
        if !is_required.load(Ordering::Relaxed) {
            match self.store.put_opts(path, payload.clone(), options.clone()).await {
                // A rejected write has had no effect, so even a creation can be repeated.
                Err(error) if StoreResponse::of(&error).is_some_and(|it| it.may_need_checksum()) => {}
                outcome => return outcome.map(drop),
            }
        }
        store.put_opts(path, payload, options).await.map(|_| is_required.store(true, Ordering::Relaxed))
    }
}
