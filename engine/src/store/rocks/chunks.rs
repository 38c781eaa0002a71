//! Chunks in the store. Their names are in the database, and so are the bytes of those that come alone; those that come
//! many at once lie in packs. A name says which.
//!
//! A pack is durable before a name leads there, and removed when no name does and that is durable.

use bytes::Bytes;
use rocksdb::ReadOptions;
use std::collections::BTreeSet;
use std::io;
use std::sync::MutexGuard;

use crate::id::{ActorId, is_value};
use crate::limits::{MAX_STORED_VALUE_BYTES, UNLOGGED_CHUNK_BYTES};
use crate::store::PACKED_VALUE_BYTES;
use crate::store::error::{corrupt, refused};
use crate::store::rocks::RocksStore;
use crate::store::rocks::batch::StoreBatch;
use crate::store::rocks::chunk_packs::{ChunkLocation, ChunkPacks, Needed, PackChange, PageCache};
use crate::store::rocks::codec::{CopyPart, chunk_key, copy_prefix, parse_chunk_owner};
use crate::store::rocks::database::{family, io_error, iterate};
use crate::store::rocks::disk::Disk;
use crate::store::rocks::options::Column;
use crate::store::{ChunkDigest, Durable};
use crate::util::lock::lock;

/// A write of names that was made: the lock under which it was, its number, and the packs that nothing needs any more.
type Named<'a> = (MutexGuard<'a, ()>, io::Result<u64>, Vec<u64>);

impl RocksStore {
    pub(super) fn put_chunks(&self, actor: &ActorId, chunks: &[(ChunkDigest, Bytes)], done: Durable) {
        let bytes: usize = chunks.iter().map(|(_, bytes)| bytes.len()).sum();
        let named = match bytes < if is_value(actor) { PACKED_VALUE_BYTES } else { UNLOGGED_CHUNK_BYTES } {
            true => self.write_names(actor, |batch| self.add_unpacked(batch, actor, chunks)),
            false => {
                let packed = self.flusher.admit().and_then(|()| self.pack(actor, chunks, bytes));
                self.write_names(actor, |batch| self.add_packed(batch, actor, chunks, packed?, bytes))
            }
        };
        self.queue_named(named, done);
    }

    fn add_unpacked(
        &self,
        batch: &mut StoreBatch,
        actor: &ActorId,
        chunks: &[(ChunkDigest, Bytes)],
    ) -> io::Result<PackChange> {
        let mut change = PackChange::default();
        for (digest, bytes) in chunks {
            change.before.extend(self.disk.place(actor, digest)?);
            batch.put_unsealed(Column::Chunks, chunk_key(CopyPart::Name, actor, digest), Bytes::new());
            batch.put_unsealed(Column::Chunks, chunk_key(CopyPart::Bytes, actor, digest), bytes.clone());
        }
        Ok(change)
    }

    fn add_packed(
        &self,
        batch: &mut StoreBatch,
        actor: &ActorId,
        chunks: &[(ChunkDigest, Bytes)],
        pack: u64,
        bytes: usize,
    ) -> io::Result<PackChange> {
        let mut change = PackChange { pack: Some((pack, bytes as u64)), ..PackChange::default() };
        let places = ChunkLocation::all(pack, chunks.iter().map(|(_, bytes)| bytes.len()));
        for ((digest, _), place) in chunks.iter().zip(places) {
            change.before.extend(self.disk.place(actor, digest)?);
            change.now.push(place);
            batch.put_unsealed(Column::Chunks, chunk_key(CopyPart::Name, actor, digest), place.encode());
        }
        Ok(change)
    }

    fn pack(&self, actor: &ActorId, chunks: &[(ChunkDigest, Bytes)], bytes: usize) -> io::Result<u64> {
        if bytes > MAX_STORED_VALUE_BYTES {
            return Err(refused(format!("{bytes} bytes of chunks exceed the store's limit for one write")));
        }
        self.write_pack(actor, chunks.iter().map(|(_, bytes)| bytes), bytes)
    }

    fn write_pack<'a>(
        &self,
        actor: &ActorId,
        chunks: impl Iterator<Item = &'a Bytes>,
        bytes: usize,
    ) -> io::Result<u64> {
        let pulse = self.flusher.pulse();
        pulse.owes(bytes);
        let work = pulse.begin_sync();
        let written = self.packs.write(chunks, PageCache::of(actor));
        drop(work);
        pulse.paid(bytes as u64);
        written.inspect_err(|e| {
            // What the disk holds is as it was if nothing was begun.
            if e.kind() != io::ErrorKind::ResourceBusy {
                self.stop(e);
            }
        })
    }

    /// Makes a write that changes where chunks of an actor lie. One that fails changes nothing, and may leave a pack
    /// that goes when the store is opened again.
    fn write_names(
        &self,
        actor: &ActorId,
        fill: impl FnOnce(&mut StoreBatch) -> io::Result<PackChange>,
    ) -> Named<'_> {
        let mut needed = lock(&self.needed);
        let mut batch = StoreBatch::default();
        let filled = fill(&mut batch);
        let order = lock(&self.order);
        let written = filled.and_then(|change| Ok((self.write(batch)?, change)));
        match written {
            Ok((number, change)) => (order, Ok(number), needed.apply(actor, change)),
            Err(e) => (order, Err(e), vec![]),
        }
    }

    /// Has `done` called when names are durable. Then those packs go that nothing needs.
    fn queue_named(&self, (order, written, empty): Named<'_>, done: Durable) {
        if empty.is_empty() {
            return self.flusher.queue(order, written, done);
        }
        let packs = self.packs.clone();
        let remove = move |outcome: io::Result<()>| {
            if outcome.is_ok() {
                packs.remove(&empty);
            }
            done(outcome);
        };
        self.flusher.queue(order, written, Box::new(remove));
    }

    /// The same of a write that needs no sync, if no pack goes with it.
    fn settle_named(&self, (order, written, empty): Named<'_>) -> io::Result<()> {
        let number = written?;
        if !empty.is_empty() {
            self.queue_named((order, Ok(number), empty), Box::new(drop));
        }
        Ok(())
    }

    pub(super) fn get_chunks(
        &self,
        actor: &ActorId,
        chunks: &[ChunkDigest],
    ) -> io::Result<Vec<Option<Bytes>>> {
        let places: Vec<_> =
            chunks.iter().map(|digest| self.disk.place(actor, digest)).collect::<io::Result<_>>()?;
        let packed: Vec<_> = places.iter().flatten().copied().collect();
        let mut packed = self.packs.read(&packed, PageCache::of(actor))?.into_iter();
        let found = places.into_iter().zip(chunks).map(|(place, digest)| match place {
            None => self.disk.unpacked(actor, digest),
            Some(place) => match packed.next().flatten() {
                Some(bytes) => Ok(Some(bytes)),
                None => self.get_moved(actor, digest, place),
            },
        });
        found.collect()
    }

    /// A chunk that is no more where it was a moment ago.
    fn get_moved(
        &self,
        actor: &ActorId,
        digest: &ChunkDigest,
        mut was: ChunkLocation,
    ) -> io::Result<Option<Bytes>> {
        loop {
            match self.disk.place(actor, digest)? {
                None => return self.disk.unpacked(actor, digest),
                // Its pack is lost.
                Some(place) if place == was => return Ok(Some(Bytes::new())),
                Some(place) => was = place,
            }
            if let Some(bytes) = self.packs.read(&[was], PageCache::of(actor))?.pop().flatten() {
                return Ok(Some(bytes));
            }
        }
    }

    pub(super) fn list_chunks(&self, actor: &ActorId) -> io::Result<BTreeSet<ChunkDigest>> {
        let mut chunks = BTreeSet::new();
        self.disk.each_name(Some(actor), |_, digest, _| chunks.extend([digest]))?;
        Ok(chunks)
    }

    pub(super) fn list_chunked_actors(&self) -> io::Result<Vec<ActorId>> {
        let end = copy_prefix(CopyPart::Bytes, None);
        let db = self.disk.db()?;
        let mut stored = iterate(&db, Column::Chunks, &copy_prefix(CopyPart::Name, None), end)?;
        let mut actors = Vec::new();
        while let Some(key) = stored.key() {
            let actor = parse_chunk_owner(key).ok_or_else(malformed)?;
            // On to the next actor: no digest is greater than this.
            stored.seek([&chunk_key(CopyPart::Name, &actor, &[0xff; 32]), [0].as_slice()].concat());
            actors.push(actor);
        }
        stored.status().map_err(io_error)?;
        Ok(actors)
    }

    pub(super) fn delete_chunks(&self, actor: &ActorId, chunks: &[ChunkDigest]) -> io::Result<()> {
        let named = self.write_names(actor, |batch| {
            let mut change = PackChange::default();
            for digest in chunks {
                let place = self.disk.place(actor, digest)?;
                if place.is_none() && is_value(actor) {
                    let key = chunk_key(CopyPart::Bytes, actor, digest);
                    self.released.add(Column::Chunks, self.disk.stored_length(Column::Chunks, &key));
                }
                change.before.extend(place);
                batch.delete(Column::Chunks, chunk_key(CopyPart::Name, actor, digest));
                batch.delete(Column::Chunks, chunk_key(CopyPart::Bytes, actor, digest));
            }
            Ok(change)
        });
        self.settle_named(named)?;
        self.disk.sweep_chunks();
        // Nothing is lost where that does not work but room.
        if let Err(e) = self.merge_packs() {
            crate::warn!(
                error = %e,
                advice = "check the disk, and restart the peer",
                "cannot reclaim the disk space of removed chunks"
            );
        }
        Ok(())
    }

    /// Writes what is needed of the emptiest packs again, for as long as too much lies there that nothing needs.
    fn merge_packs(&self) -> io::Result<()> {
        let Ok(_merging) = self.merges.try_lock() else { return Ok(()) };
        let sparse = || lock(&self.needed).sparse();
        while let Some((actor, packs)) = sparse() {
            let chunks = self.disk.in_packs(&actor, &packs)?;
            self.move_chunks(&actor, &packs, &chunks)?;
        }
        Ok(())
    }

    /// Writes these chunks again, which are all that is needed of some packs.
    fn move_chunks(
        &self,
        actor: &ActorId,
        packs: &BTreeSet<u64>,
        chunks: &[(ChunkLocation, ChunkDigest)],
    ) -> io::Result<()> {
        let places: Vec<_> = chunks.iter().map(|(place, _)| *place).collect();
        // What is gone or spoiled stays so: who reads it notices.
        let bytes: Vec<_> = self
            .packs
            .read(&places, PageCache::of(actor))?
            .into_iter()
            .map(Option::unwrap_or_default)
            .collect();
        let length = bytes.iter().map(Bytes::len).sum();
        let new = match bytes.is_empty() {
            true => None,
            false => Some(self.write_pack(actor, bytes.iter(), length)?),
        };
        let named = self.write_names(actor, |batch| {
            let mut change = PackChange { left: packs.clone(), ..PackChange::default() };
            let Some(new) = new else { return Ok(change) };
            change.pack = Some((new, length as u64));
            for ((old, digest), place) in
                chunks.iter().zip(ChunkLocation::all(new, bytes.iter().map(Bytes::len)))
            {
                // It may have been removed meanwhile.
                if self.disk.place(actor, digest)? == Some(*old) {
                    change.now.push(place);
                    batch.put_unsealed(
                        Column::Chunks,
                        chunk_key(CopyPart::Name, actor, digest),
                        place.encode(),
                    );
                }
            }
            Ok(change)
        });
        self.settle_named(named)
    }
}

fn malformed() -> io::Error {
    corrupt("the name of a chunk is malformed")
}

impl Disk {
    /// Where a chunk lies, if it is in a pack.
    fn place(&self, actor: &ActorId, digest: &ChunkDigest) -> io::Result<Option<ChunkLocation>> {
        let name = chunk_key(CopyPart::Name, actor, digest);
        let db = self.db()?;
        let stored = db.get_pinned_cf(family(&db, Column::Chunks)?, name).map_err(io_error)?;
        Ok(stored.and_then(|stored| ChunkLocation::decode(&stored)))
    }

    /// A chunk whose bytes are in the database.
    fn unpacked(&self, actor: &ActorId, chunk: &ChunkDigest) -> io::Result<Option<Bytes>> {
        let db = self.db()?;
        let (column, key) = (family(&db, Column::Chunks)?, chunk_key(CopyPart::Bytes, actor, chunk));
        // Its digest is checked anyway; RocksDB's own sums take longer than that. What was read without them is kept
        // from others, and believed only if something was found.
        let mut unchecked = ReadOptions::default();
        unchecked.set_verify_checksums(false);
        unchecked.fill_cache(false);
        let found = match db.get_pinned_cf_opt(column, &key, &unchecked) {
            Ok(Some(found)) => Some(found.to_vec()),
            Ok(None) | Err(_) => db.get_cf(column, &key).map_err(io_error)?,
        };
        Ok(found.map(Bytes::from))
    }

    /// Looks at the names of chunks, of one actor or of all.
    fn each_name(
        &self,
        actor: Option<&ActorId>,
        mut look: impl FnMut(&[u8], ChunkDigest, Option<ChunkLocation>),
    ) -> io::Result<()> {
        let from = copy_prefix(CopyPart::Name, actor);
        let db = self.db()?;
        let mut stored = iterate(&db, Column::Chunks, &from, copy_prefix(CopyPart::Bytes, None))?;
        while let Some((key, place)) = stored.item().filter(|(key, _)| key.starts_with(&from)) {
            let digest = key.last_chunk().ok_or_else(malformed)?;
            look(key, *digest, ChunkLocation::decode(place));
            stored.next();
        }
        stored.status().map_err(io_error)
    }

    /// What is needed of some packs of an actor, as it lies there.
    fn in_packs(
        &self,
        actor: &ActorId,
        packs: &BTreeSet<u64>,
    ) -> io::Result<Vec<(ChunkLocation, ChunkDigest)>> {
        let mut chunks = vec![];
        self.each_name(Some(actor), |_, digest, place| {
            chunks.extend(place.filter(|place| packs.contains(&place.pack)).map(|place| (place, digest)));
        })?;
        chunks.sort_unstable();
        Ok(chunks)
    }

    /// Finds out what is needed of each pack. Nothing of the others is: their names were never written, or are removed.
    pub(super) fn index_packs(&self, packs: &ChunkPacks) -> io::Result<Needed> {
        let (files, mut needed, mut lost) = (packs.list()?, Needed::default(), vec![]);
        self.each_name(None, |key, _, place| {
            let Some(place) = place else { return };
            packs.is_used(place.pack);
            let Some(bytes) = files.get(&place.pack) else { return lost.push(key.to_vec()) };
            if !needed.has(place.pack) {
                parse_chunk_owner(key).iter().for_each(|actor| needed.add(place.pack, actor, *bytes));
            }
            needed.need(place);
        })?;
        files.keys().for_each(|number| packs.is_used(*number));
        let unnamed: Vec<_> = files.into_keys().filter(|number| !needed.has(*number)).collect();
        packs.remove(&unnamed);
        if !lost.is_empty() {
            crate::error!(
                count = lost.len(),
                advice = "their contents are fetched again when needed; find out what deleted files in the \
                 store's `packs` directory",
                "chunk files are missing from this disk"
            );
            // Nobody is to rely on them.
            self.write(StoreBatch::of(|batch| {
                lost.into_iter().for_each(|name| batch.delete(Column::Chunks, name));
                Ok(())
            })?)?;
        }
        Ok(needed)
    }
}

#[cfg(test)]
mod tests;
