//! Finds the chunks of a large state.
//!
//! The content decides where a chunk ends (FastCDC; Xia and others, 2020). That scan takes as long as the digest, so it
//! is skipped where the previous checkpoint predicts the next chunk and the digest confirms it (RapidCDC; Ni and Jiang,
//! 2019). A wrong prediction costs one digest. A right one may keep a boundary that a scan would not choose; readers
//! accept any boundaries.

use bytes::Bytes;
use fastcdc::v2020::FastCDC;
use hashbrown::HashMap;

use crate::checkpoint::chunk::Chunk;
use crate::store::ChunkDigest;

/// For each chunk of an earlier state, the chunk that followed it, unless different ones did.
///
/// In a run of equal bytes, the truncated chunk at the end of a part would match everywhere and fragment the run.
#[derive(Default)]
pub(super) struct Successors(HashMap<ChunkDigest, Option<Chunk>>);

impl Successors {
    pub(super) fn of(chunks: &[Chunk]) -> Self {
        let mut successors = HashMap::with_capacity(chunks.len());
        for [chunk, next] in chunks.array_windows() {
            successors.entry(chunk.digest).or_insert(Some(*next)).take_if(|known| known != next);
        }
        Self(successors)
    }

    /// The chunk that followed `previous` before, if `rest` starts with it.
    fn confirmed(&self, previous: &Chunk, rest: &[u8], shortest: usize) -> Option<Chunk> {
        // The last chunk of a part may be shorter. Repeating such chunks could exceed the size limit of a manifest.
        let predicted = self.0.get(&previous.digest)?.filter(|chunk| chunk.len() >= shortest)?;
        Some(Chunk::of(rest.get(..predicted.len())?)).filter(|chunk| *chunk == predicted)
    }
}

/// The chunks of `bytes` in order, given their shortest, usual and longest length.
pub(super) fn chunks<'a>(
    bytes: &'a Bytes,
    (shortest, usual, longest): (usize, usize, usize),
    successors: &'a Successors,
) -> impl Iterator<Item = (Chunk, Bytes)> + 'a {
    let scanner = FastCDC::new(bytes, shortest, usual, longest);
    let (mut start, mut previous) = (0, None);
    std::iter::from_fn(move || {
        let rest = bytes.get(start..).filter(|rest| !rest.is_empty())?;
        let predicted = previous.and_then(|previous| successors.confirmed(&previous, rest, shortest));
        let chunk = predicted.unwrap_or_else(|| Chunk::of(&bytes[start..scanner.cut(start, rest.len()).1]));
        let content = bytes.slice(start..start + chunk.len());
        (start, previous) = (start + chunk.len(), Some(chunk));
        Some((chunk, content))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::util::prng::Prng;

    const LENGTHS: (usize, usize, usize) = (256, 1024, 4096);

    fn noise(length: usize) -> Vec<u8> {
        let mut random = Prng::new(5);
        (0..length).map(|_| random.any() as u8).collect()
    }

    /// Also checks that the chunks add up to the input, and match their names.
    fn split(bytes: &[u8], earlier: &[Chunk]) -> Vec<Chunk> {
        let (bytes, successors) = (Bytes::copy_from_slice(bytes), Successors::of(earlier));
        let (names, contents): (Vec<_>, Vec<_>) = chunks(&bytes, LENGTHS, &successors).unzip();
        assert_eq!(contents.concat(), bytes);
        assert!(names.iter().copied().eq(contents.iter().map(|content| Chunk::of(content))));
        names
    }

    #[test]
    fn without_an_earlier_state_the_boundaries_are_those_of_fastcdc() {
        let bytes = noise(100_000);
        let expected = FastCDC::new(&bytes, LENGTHS.0, LENGTHS.1, LENGTHS.2).map(|cut| cut.length);
        assert!(split(&bytes, &[]).iter().map(Chunk::len).eq(expected));
    }

    #[test]
    fn predictions_survive_changes_insertions_and_truncation() {
        let mut bytes = noise(100_000);
        let earlier = split(&bytes, &[]);
        bytes[20_000] ^= 1;
        bytes.splice(50_000..50_000, [7; 333]);
        bytes.truncate(90_000);
        assert_eq!(split(&bytes, &earlier), split(&bytes, &[]));
    }

    #[test]
    fn an_unchanged_run_of_equal_bytes_keeps_its_chunks() {
        let bytes = vec![0; 10 * LENGTHS.2 + LENGTHS.1];
        let earlier = split(&bytes, &[]);
        assert_eq!(split(&bytes, &earlier), earlier);
    }

    #[test]
    fn a_confirmed_prediction_replaces_the_scan_unless_it_is_too_short() {
        let bytes = noise(20_000);
        let first = split(&bytes, &[])[0];
        let next = |length| Chunk::of(&bytes[first.len()..][..length]);
        assert_eq!(split(&bytes, &[first, next(300)])[1], next(300));
        assert_eq!(split(&bytes, &[first, next(10)]), split(&bytes, &[]));
    }
}
