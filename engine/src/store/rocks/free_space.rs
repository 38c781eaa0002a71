//! Whether there is room on the disk.
//!
//! The Raft log must go on where a disk fills up. So copies, which may be kept elsewhere, are refused before that, and
//! what is left is for the log and for cleaning up.

use rustix::fs::fstatvfs;
use std::fs::File;
use std::io;
use std::path::Path;

use crate::id::{ActorId, is_job_record};
use crate::limits::{KEPT_ROOM_BYTES, KEPT_ROOM_SHARE};

pub(super) struct FreeSpace {
    folder: File,
}

impl FreeSpace {
    pub(super) fn of(folder: &Path) -> io::Result<Self> {
        Ok(Self { folder: File::open(folder)? })
    }

    /// How many bytes are free, and how many of them are kept.
    fn look(&self) -> io::Result<(u64, u64)> {
        let disk = fstatvfs(&self.folder)?;
        let of = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
        Ok((of(disk.f_bavail), KEPT_ROOM_BYTES.min(of(disk.f_blocks) / KEPT_ROOM_SHARE)))
    }

    /// The bytes that copies may still use.
    pub(super) fn available(&self) -> Option<u64> {
        self.look().ok().map(|(free, kept)| free.saturating_sub(kept))
    }

    /// Refuses so many bytes if too little is left with them. A job's records may use half of the reserve, so that it
    /// can start on a full disk and delete its data.
    pub(super) fn admit<'a>(
        &self,
        bytes: usize,
        mut of: impl Iterator<Item = &'a ActorId>,
    ) -> io::Result<()> {
        let (free, kept) = self.look()?;
        let kept = if of.all(is_job_record) { kept / 2 } else { kept };
        if free < kept.saturating_add(bytes as u64) {
            let why = format!(
                "the disk is nearly full: {free} bytes are free, of which {kept} are reserved for the log"
            );
            return Err(io::Error::new(io::ErrorKind::StorageFull, why));
        }
        Ok(())
    }
}
