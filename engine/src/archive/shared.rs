//! Parts that several savepoints may share. They are immutable, and are stored outside the savepoints' folders.
//!
//! A savepoint's list has the description of each shared part that it uses, with every base before its deltas.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;

use crate::archive::head::SharedList;
use crate::archive::{Archive, PartWriter, SavepointHead, SavepointName, SavepointPart, damaged};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct PartAddress {
    /// The savepoint for which the part was uploaded. It may never have been completed.
    pub(crate) savepoint: SavepointName,
    pub(crate) number: u64,
}

impl PartAddress {
    /// The record that describes the part.
    pub(super) fn description_path(self) -> String {
        format!("{}/{}.part", self.savepoint.shared_folder(), self.number)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SharedPart {
    pub(crate) savepoint: SavepointName,
    pub(crate) part: SavepointPart,
    /// Set if the part has a single checkpoint, which a later one may replace. It is a hash of the actor's name.
    pub(crate) owner: Option<u64>,
    /// Set if that checkpoint is a delta. It then lacks the chunks that the checkpoint in this older part has.
    pub(crate) base: Option<PartAddress>,
}

impl SharedPart {
    pub(crate) fn address(&self) -> PartAddress {
        PartAddress { savepoint: self.savepoint, number: self.part.number }
    }
}

/// The paths and sizes of the files of all shared parts. Files with other names are ignored.
pub(super) struct PackListing(pub(super) BTreeMap<PartAddress, BTreeMap<String, u64>>);

impl PackListing {
    pub(super) async fn read(archive: &Archive) -> io::Result<Self> {
        let address = |path: &str| {
            let (folder, file) = path.strip_prefix("packs/")?.split_once('/')?;
            let (number, suffix) = file.split_once('.')?;
            let address =
                PartAddress { savepoint: SavepointName::parse(folder)?, number: number.parse().ok()? };
            (suffix == "part" || suffix.parse::<u64>().is_ok()).then_some(address)
        };
        let mut parts: BTreeMap<PartAddress, BTreeMap<String, u64>> = BTreeMap::new();
        for (path, size) in archive.list("packs").await? {
            if let Some(address) = address(&path) {
                parts.entry(address).or_default().insert(path, size);
            }
        }
        Ok(Self(parts))
    }

    pub(super) fn is_described(&self, address: PartAddress) -> bool {
        self.0.get(&address).is_some_and(|files| files.contains_key(&address.description_path()))
    }

    pub(super) fn check(&self, shared: &SharedPart) -> io::Result<()> {
        let files = self.0.get(&shared.address());
        shared.part.check_packs(&shared.savepoint.shared_folder(), |_, path| files?.get(path).copied())
    }
}

impl Archive {
    /// Deletes the packs of a failed upload. Only its uploader knows that the part will never be described.
    pub(crate) async fn discard_part(&self, savepoint: SavepointName, number: u64) -> io::Result<()> {
        let (address, packs) = (PartAddress { savepoint, number }, PackListing::read(self).await?);
        let files = packs.0.get(&address).filter(|_| !packs.is_described(address));
        self.delete_all(files.into_iter().flat_map(BTreeMap::keys).cloned().collect()).await
    }

    /// Marks a part as complete, so that later attempts can use it, unless a leader has abandoned it.
    pub(crate) async fn describe_part(&self, shared: &SharedPart) -> io::Result<()> {
        let path = shared.address().description_path();
        self.retrying(|| self.create(&path, shared)).await.map(drop)
    }

    /// Gives an incomplete part an empty description, which a late one cannot replace. Returns whether the part has
    /// such a description, and can therefore never be used.
    pub(super) async fn abandon_part(&self, part: PartAddress) -> io::Result<bool> {
        let path = part.description_path();
        Ok(self.create(&path, &None::<SharedPart>).await?
            || self.read(&path).await? == Some(None::<SharedPart>))
    }

    /// Deletes the description of a damaged shared part, so that the next savepoint uploads its checkpoints again.
    pub(super) async fn withdraw(&self, part: PartAddress) -> io::Result<()> {
        let path = part.description_path();
        self.retrying(|| self.delete(&path)).await
    }

    /// Stores the list of a savepoint's shared parts as its part with this number, unless there are none.
    pub(crate) async fn write_shared_list(
        &self,
        name: SavepointName,
        number: u64,
        parts: &[SharedPart],
    ) -> io::Result<Option<SharedList>> {
        if parts.is_empty() {
            return Ok(None);
        }
        let trailer = rmp_serde::to_vec(parts).map_err(io::Error::other)?;
        let list = PartWriter::new(self.clone(), name.folder(), number).finish_with(trailer).await?;
        Ok(Some(SharedList { list, bytes: parts.iter().map(|shared| shared.part.length).sum() }))
    }

    pub(super) async fn shared_parts(&self, head: &SavepointHead) -> io::Result<Vec<SharedPart>> {
        let Some(SharedList { list, .. }) = &head.shared else { return Ok(vec![]) };
        let bytes = self.trailer(&head.name().folder(), list).await?;
        crate::msgpack::from_slice(&bytes)
            .map_err(|e| damaged(format!("the list of the packs of {} cannot be read: {e}", head.name())))
    }
}
