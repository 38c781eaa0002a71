//! What stays in memory.

/// How many bytes more this thread uses after something than before it. A simulation has one thread.
pub fn growth(of: impl FnOnce()) -> i64 {
    allocation_counter::measure(of).bytes_current
}
