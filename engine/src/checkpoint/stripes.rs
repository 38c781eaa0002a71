//! Reads a large copy from several holders concurrently, so that the link of one does not limit a restore.

use futures_util::future::select_ok;
use futures_util::stream::{self, BoxStream, select_all};
use futures_util::{FutureExt, StreamExt, TryStreamExt};
use std::collections::BTreeSet;
use std::io;
use std::sync::Mutex;

use crate::checkpoint::chunk::{Checked, Chunk};
use crate::checkpoint::chunk_sink::Sink;
use crate::checkpoint::fetch::Fetch;
use crate::checkpoint::{Checkpoints, chunk_negotiation, other};
use crate::id::RaftId;
use crate::store::CopyKey;
use crate::util::lock::lock;

/// The most holders that are read together.
pub(super) const MAX_STRIPED_HOLDERS: usize = 4;
/// A faster holder takes more stripes. Each of them repeats the manifest, so they are few.
const STRIPES_PER_HOLDER: usize = 3;

type Stripe = Vec<(usize, Chunk)>;

enum StripeEvent {
    Chunk(usize, Checked),
    /// This holder has no valid copy of a chunk.
    Missing(RaftId),
    /// This holder has sent its stripes, and no further one is left.
    Idle(RaftId),
}

impl Checkpoints {
    /// Returns the holder that was done first, and adds those that lack a chunk to `without`. The caller reads the
    /// rest, and deals with holders that fail. An error is one of this peer.
    pub(super) async fn read_striped<S: Sink>(
        &self,
        disks: &[RaftId],
        fetch: &mut Fetch<S>,
        without: &mut BTreeSet<RaftId>,
    ) -> io::Result<Option<RaftId>> {
        let key = fetch.key.clone();
        let open = |disk: &RaftId| {
            let opened = self.open_copy(*disk, &key, self.store_timeout());
            opened.map(|opened| opened.ok().flatten().map(|(.., manifest)| manifest).ok_or(())).boxed()
        };
        let Ok((manifest, _)) = select_ok(Vec::from_iter(disks.iter().map(open))).await else {
            return Ok(None);
        };
        let count = match fetch.begin(manifest).await {
            Err(e) if e.kind() == io::ErrorKind::Unsupported => return Ok(None),
            found => found?.chunks.len(),
        };
        let wanted = fetch.wanted();
        let length = wanted.len().div_ceil(disks.len() * STRIPES_PER_HOLDER).max(1);
        let stripes = Mutex::new(Vec::from_iter(wanted.chunks(length).rev().map(<[_]>::to_vec)));
        let mut events = select_all(disks.iter().map(|disk| self.take_stripes(*disk, &key, count, &stripes)));
        while let Some(event) = events.next().await {
            match event {
                StripeEvent::Chunk(at, checked) => fetch.put(at, checked).await?,
                StripeEvent::Missing(disk) => _ = without.insert(disk),
                StripeEvent::Idle(disk) => return Ok(Some(disk)),
            }
        }
        Ok(None)
    }

    /// Reads stripes until none is left, or the holder fails.
    fn take_stripes<'a>(
        &'a self,
        disk: RaftId,
        key: &'a CopyKey,
        count: usize,
        stripes: &'a Mutex<Vec<Stripe>>,
    ) -> BoxStream<'a, StripeEvent> {
        let own = stream::iter(std::iter::from_fn(move || lock(stripes).pop()));
        let chunks = own.then(move |stripe| self.read_stripe(disk, key, count, stripe).boxed()).try_flatten();
        let events = chunks.chain(stream::iter([Ok(StripeEvent::Idle(disk))]));
        events.scan((), |(), event| std::future::ready(event.ok())).boxed()
    }

    async fn read_stripe(
        &self,
        disk: RaftId,
        key: &CopyKey,
        count: usize,
        stripe: Stripe,
    ) -> io::Result<BoxStream<'static, io::Result<StripeEvent>>> {
        let opened = self.open_copy(disk, key, self.store_timeout()).await?;
        let (mut send, recv, _) = opened.ok_or_else(|| other("it has no copy"))?;
        chunk_negotiation::ask(&mut send, &stripe.iter().map(|(at, _)| *at).collect(), count).await?;
        let receive = move |(send, mut recv, mut rest): (_, _, std::vec::IntoIter<(usize, Chunk)>)| async move {
            let Some((at, chunk)) = rest.next() else { return Ok(None) };
            let checked = chunk_negotiation::receive(&mut recv, &chunk).await?;
            let event = checked.map_or(StripeEvent::Missing(disk), |checked| StripeEvent::Chunk(at, checked));
            Ok(Some((event, (send, recv, rest))))
        };
        Ok(stream::try_unfold((send, recv, stripe.into_iter()), receive).boxed())
    }
}
