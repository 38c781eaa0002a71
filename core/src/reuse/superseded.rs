//! Which values can be deleted because a later version of their stage has superseded them.
//!
//! Only data is deleted. Archives and records stay, so that the scheduler and the catalog see what they saw before,
//! and a reader gets an error instead of another result.

/// The end of the keys of a stage's archive, its record, and the digests of its inputs, which other stages may share.
const RECORDS: [&str; 3] = ["/log", "-record", "-inputs"];

/// The key of the outermost stage or loop whose data the value with this key is.
pub fn owner_of_data(key: &str) -> Option<&str> {
    let is_record = RECORDS.iter().any(|end| key.ends_with(end));
    key.split_once(['/', '@']).filter(|_| !is_record).map(|(owner, _)| owner)
}

#[cfg(test)]
mod tests {
    use super::owner_of_data;

    #[test]
    fn data_belongs_to_its_outermost_stage_and_records_to_none() {
        for data in ["a/7-1-0-stored", "a/7-1-0-result", "a/log-0-5", "a@2/b@1/c/7-1-0-p0"] {
            assert_eq!(owner_of_data(data), Some("a"));
        }
        for record in ["a/log", "a/parked-0/log", "a@3/state/log", "a/7-record", "a/7-inputs", "a"] {
            assert_eq!(owner_of_data(record), None);
        }
    }
}
