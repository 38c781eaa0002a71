//! Deletes stored values that the program has no further use for.

use serde::Serialize;
use std::collections::BTreeMap;
use std::ops::Range;

use crate::job::retry::retrying;
use crate::job::scheduler::messages::ValueRef;
use crate::job::tasks::stored::collect_handles;
use crate::job::values::{self, PART_BYTES};
use crate::job::{Job, JobError, codec};
use crate::util::lock::lock;

/// For each part that these handles cover from its start, the number of bytes that they cover without a gap.
fn covered_parts(mut handles: Vec<ValueRef>) -> BTreeMap<(String, u64), u64> {
    let mut covered = BTreeMap::new();
    handles.sort_unstable();
    for handle in &handles {
        for number in values::parts(handle) {
            let within = |offset: u64| offset.saturating_sub(number * PART_BYTES).min(PART_BYTES);
            let Range { start, end } =
                within(handle.offset)..within(handle.offset.saturating_add(handle.len));
            let bytes: &mut u64 = covered.entry((handle.key.clone(), number)).or_default();
            if start <= *bytes {
                *bytes = end.max(*bytes);
            }
        }
    }
    covered
}

impl Job {
    /// Deletes the stored values whose handles are in `value`, such as the result of a stage that a later stage has
    /// consumed. Without this, each link of a chain of stages or [scopes](Job::scope) stays until the job ends.
    ///
    /// A replacement replays the program, so only tasks and scopes that have finished may have read these values. A
    /// later reader gets an error. That includes a task that an edit repeats, so redo the stage that has stored them.
    ///
    /// Handles within the stored values are not followed. The values of one task are deleted in parts of 4 MiB, and a
    /// part stays if it also has a value whose handle is not passed.
    ///
    /// # Errors
    /// Returns [`JobError::Stage`] in a task, loop or scope, and if the program has read one of the values with
    /// [`Job::fetch`] or [`Job::read_range`] outside of those, because a replacement would repeat that call. Returns
    /// another error if this process has left the job.
    pub async fn release<V: Serialize + ?Sized>(&self, value: &V) -> Result<(), JobError> {
        if !self.is_in_main_flow() {
            return Err(JobError::Stage(
                "`Job::release` cannot be called in a task, loop or scope, because those may run again; call it after \
                 the outermost one"
                    .into(),
            ));
        }
        let (encoded, handles) = collect_handles(|| codec::encode_unchecked(&value));
        encoded?;
        if let Some(fetched) =
            handles.iter().find(|it| lock(&self.inner.stages.fetched_keys).contains(&it.key))
        {
            let remedy = match fetched.key.contains(values::STREAMED) {
                true => "use `Job::read_range_if_kept`",
                false => "call `Job::fetch` within `Job::scope`",
            };
            return Err(JobError::Stage(format!(
                "nothing was released, because the program has fetched one of these values, and a replacement would \
                 fetch it again; {remedy}"
            )));
        }
        let (peer, covered) = (self.peer(), covered_parts(handles));
        let deletion = async {
            let ids = covered.keys().map(|(key, number)| values::part_id(key, *number));
            let ids = ids.collect::<Result<Vec<_>, _>>()?;
            let lengths = retrying(peer, values::READ, || peer.job_host().value_lengths(&ids)).await?;
            let parts = ids.iter().zip(lengths).zip(covered.values());
            let whole = parts.filter(|((_, length), bytes)| length.is_some_and(|length| length <= **bytes));
            let names = Vec::from_iter(whole.map(|((id, _), _)| id.key().to_owned()));
            values::delete_parts(peer, names).await
        };
        deletion.await.map_err(|error| self.explain(error.into()))
    }

    /// Whether the caller is outside of all tasks, loops and scopes.
    pub(super) fn is_in_main_flow(&self) -> bool {
        self.inner.scope.current().is_ok_and(|scope| scope.is_root())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_keeps_the_rest_of_its_part() {
        let handle = |offset, len| ValueRef { key: "k".into(), offset, len };
        let handles = vec![handle(10, PART_BYTES), handle(0, 10), handle(PART_BYTES + 20, PART_BYTES)];
        assert_eq!(Vec::from_iter(covered_parts(handles).into_values()), [PART_BYTES, 10, 20]);
    }
}
