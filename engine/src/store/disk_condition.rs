//! How a disk gets on, for whoever relies on it: one that hangs gives no error, and one that failed only to whoever
//! writes next.

/// The health of a store's disk. If two samples are equal while writes are pending, the disk made no progress between
/// them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Condition {
    /// Whether any operation is waiting for the disk.
    pub is_awaited: bool,
    /// The number of completed syncs. Unsynced writes do not indicate progress, because a cache absorbs them.
    pub done: u64,
    /// The number of bytes that remain to be synced, as far as the store knows.
    pub bytes: u64,
    /// Whether there is too little free space for more checkpoint copies.
    pub is_full: bool,
    /// The bytes that copies may still use, if the store knows of a limit.
    pub(crate) available: Option<u64>,
    /// The error that made the store reject all further writes, if any.
    pub failure: Option<String>,
}
