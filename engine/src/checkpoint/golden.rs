//! Samples of what copies of checkpoints are known by, stored as and sent as.

use bytes::Bytes;
use std::collections::BTreeSet;

use crate::checkpoint::chunk::{Chunk, pack};
use crate::checkpoint::chunk_negotiation;
use crate::checkpoint::content::Content;
use crate::checkpoint::encoded::EncodedCheckpoint;
use crate::checkpoint::holder::read_copies;
use crate::checkpoint::manifest::{Layout, Manifest, WrittenManifest, digest, of_chunks, of_whole};
use crate::checkpoint::replicate::CopyBatch;
use crate::golden::{SampleSink, Samples, actor};
use crate::id::Epoch;
use crate::store::CopyKey;

fn content() -> Content {
    let sessions = Bytes::from(vec![9; 20]).into();
    Content { kind_version: 3, state: vec![7; 300].into(), sessions }
}

pub(crate) fn samples(to: &mut Samples) {
    to.since("c205d37");
    let whole = of_whole(&content());
    to.note(&crate::msgpack::from_slice::<WrittenManifest<'_>>(&whole).unwrap());
    to.bytes("manifest of a whole copy", whole.clone(), |bytes| {
        let read = Manifest::read(&Bytes::copy_from_slice(bytes)).unwrap();
        let Content { kind_version, state, sessions } = content();
        read == Manifest {
            kind_version,
            state: Layout::Whole(state),
            sessions: Layout::Whole(sessions.joined()),
        }
    });
    let chunks = [Chunk::of(&[7; 30_000]), Chunk::of(&[8; 300]), Chunk::of(&[7; 30_000])];
    let in_chunks = of_chunks(3, &chunks, &chunks[1..2]);
    to.note(&crate::msgpack::from_slice::<WrittenManifest<'_>>(&in_chunks).unwrap());
    to.bytes("manifest of chunks", in_chunks, |bytes| {
        let read = Manifest::read(&Bytes::copy_from_slice(bytes)).unwrap();
        let [state, sessions] = [&chunks[..], &chunks[1..2]].map(|part| Layout::Chunks(part.to_vec()));
        read == Manifest { kind_version: 3, state, sessions }
    });
    to.bytes("digest of a copy", digest(&whole).to_vec(), |_| true);
    chunk(to);
    shipment(to);
    let places = BTreeSet::from([0, 3, 8]);
    let reads = |bits: &[u8]| chunk_negotiation::decode(bits, 10).is_ok_and(|read| read == places);
    to.bytes("chunks that are wanted", chunk_negotiation::encode(&places, 10).to_vec(), reads);
}

/// Another release of the compression may find a shorter way to say the same.
fn chunk(to: &mut Samples) {
    let plain: Bytes = (0..3_000).map(|n: u32| (n / 100) as u8).collect();
    let reads = |stored: &[u8]| {
        let checked = Chunk::of(&plain).check(Bytes::copy_from_slice(stored));
        stored.len() < 1_000 && checked.is_some_and(|checked| checked.plain == plain)
    };
    to.read_only("compressed chunk", || pack(plain.clone()).to_vec(), reads);
}

fn shipment(to: &mut Samples) {
    let encoded = EncodedCheckpoint::whole(&content());
    let keys =
        [1, 300].map(|seq| CopyKey { actor: actor("1"), epoch: Epoch(300), seq, digest: encoded.digest });
    let CopyBatch { frames, .. } = CopyBatch::new(keys.iter().map(|key| (key, &encoded)).collect());
    let [frame, end] = &frames[..] else { panic!("{} frames", frames.len()) };
    assert!(end.is_empty());
    to.bytes("two copies on their way", frame.to_vec(), |bytes| {
        let read = read_copies(&Bytes::copy_from_slice(bytes)).unwrap();
        read == keys.map(|key| (key, encoded.manifest.clone()))
    });
}
