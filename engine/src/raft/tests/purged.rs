//! The log never returns entries with a gap before them.

use futures_util::TryStreamExt;
use openraft::EntryPayload;
use openraft::entry::RaftEntry;
use openraft::storage::{RaftLogReader, RaftLogStorage, RaftLogStorageExt};
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use crate::raft::log::Log;
use crate::raft::types::{LogEntry, LogId};
use crate::store::MemoryStore;

fn id(index: u64) -> LogId {
    LogId { leader_id: 1.into(), index }
}

/// A log from 5 to 9.
async fn purged() -> Log {
    let mut log = Log::open(Arc::new(MemoryStore::new(Duration::ZERO))).unwrap();
    log.blocking_append((0..10).map(|i| LogEntry::new(id(i), EntryPayload::Blank))).await.unwrap();
    log.purge(id(4)).await.unwrap();
    log
}

#[tokio::test]
async fn nothing_is_read_across_a_gap() {
    let mut log = purged().await;
    assert_eq!(log.limited_get_log_entries(5, 9).await.unwrap().len(), 4);
    for (start, end) in [(2, 9), (2, 4), (10, 12)] {
        assert_eq!(log.limited_get_log_entries(start, end).await.unwrap_err().kind(), ErrorKind::InvalidData);
    }
    let applied: Result<Vec<LogEntry>, _> = log.entries_stream(2..9_u64).await.try_collect().await;
    assert_eq!(applied.unwrap_err().kind(), ErrorKind::InvalidData);
}
