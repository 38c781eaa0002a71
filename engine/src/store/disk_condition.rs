//! How a disk gets on, for whoever relies on it: one that hangs gives no error, and one that failed only to whoever
//! writes next.

/// What a store knows of its disk. Two that are equal, with writes that wait, mean that nothing got done between them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Condition {
    /// Whether anybody waits for the disk.
    pub is_awaited: bool,
    /// How many syncs it has done. Other writes show nothing: a cache takes them.
    pub done: u64,
    /// How much it has to sync, in bytes, as far as that is known.
    pub bytes: u64,
    /// Whether there is too little room for more copies.
    pub is_full: bool,
    /// Why the store takes no more writes.
    pub failure: Option<String>,
}
