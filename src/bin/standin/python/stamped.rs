//! A pickle with the stamps of the files that its task has used. Jobs store this format.
//!
//! A pickle ends with a full stop. Any stamps follow it, then their length as four bytes, and then [`MARK`].

use serde_bytes::ByteBuf;

use crate::file_stamps::FileStamp;

const MARK: u8 = 0xff;
const SIGNED: u8 = 0xfe;

pub fn join(mut pickle: Vec<u8>, stamps: &[FileStamp]) -> ByteBuf {
    if let Some(encoded) = rmp_serde::to_vec(stamps).ok().filter(|_| !stamps.is_empty()) {
        pickle.extend([&encoded[..], &(encoded.len() as u32).to_le_bytes(), &[MARK]].concat());
    }
    pickle.into()
}

/// Adds to the job's result the node that proposes it. Python ignores what follows a pickle.
pub fn sign(pickle: Vec<u8>, node: &str) -> ByteBuf {
    [&pickle[..], &[0], node.as_bytes(), &[SIGNED]].concat().into()
}

/// The result of an earlier release belongs to every node.
pub fn is_signed_by(result: &[u8], node: &str) -> bool {
    result.last() != Some(&SIGNED) || result.ends_with(&sign(vec![], node))
}

pub fn split(bytes: &[u8]) -> (&[u8], Vec<FileStamp>) {
    let split = || {
        let (rest, length) = bytes.strip_suffix(&[MARK])?.split_last_chunk()?;
        let (pickle, encoded) = rest.split_at(rest.len().checked_sub(u32::from_le_bytes(*length) as usize)?);
        Some((pickle, rmp_serde::from_slice(encoded).ok()?))
    };
    split().unwrap_or((bytes, vec![]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::file_stamps::{FileRole, FileStamper};

    #[test]
    fn a_pickle_without_stamps_is_stored_as_it_is() {
        let stamper = FileStamper::default();
        let mut files = stamper.for_attempt();
        files.add(&std::env::current_exe().unwrap(), FileRole::Input);
        let stamps = files.stamps(true);
        assert_eq!(stamps.len(), 1);
        assert_eq!(split(&join(b"N.".to_vec(), &stamps)), (&b"N."[..], stamps));
        assert_eq!(join(b"N.".to_vec(), &[]), b"N.");
        assert_eq!(split(&[MARK; 9]), (&[MARK; 9][..], vec![]));
    }
}
