//! What a process does after it has pledged to a charter: it signs, or finds out that the charter has failed.
//! `protocol/charter` has the rules.

use futures_util::stream::{self, StreamExt};
use std::net::SocketAddr;

use crate::disk_identity::DiskRecord;
use crate::error::Failure;
use crate::id::{ClusterId, Incarnation};
use crate::limits::MAX_ASKED_AT_ONCE;
use crate::peer::membership::stale_disk::OwnDisk;
use crate::peer::shared::Shared;
use crate::protocol::charter::{CHARTER_INDEX, Charter, SeatOutcome};
use crate::protocol::pledge::FounderRequest;
use crate::raft::{Consensus, write_first_snapshot};
use crate::task::join_all;
use crate::transport::{Refusal, RequestError};
use crate::util::lock::lock;

impl Shared {
    /// Signs the charter to which this empty process has pledged, once another founder has signed it. Withdraws the
    /// pledge if the attempt has failed.
    pub(super) async fn follow_pledge(&self) -> Result<Option<DiskRecord>, Failure> {
        let (ballot, charter) = {
            let pledger = lock(&self.joining.pledger);
            (pledger.pledge(), pledger.charter().cloned())
        };
        let Some(ballot) = ballot else { return Ok(None) };
        let Some(charter) = charter else {
            if let Ok(status) = self.ask_founder(ballot.addr, FounderRequest::Status).await {
                lock(&self.joining.pledger).review(ballot, &status.pledger);
            }
            return Ok(None);
        };
        let mut outcomes = vec![];
        let answers =
            stream::iter(charter.seats()).map(|(addr, ticket)| self.check_seat(&charter, addr, ticket));
        let mut answers = answers.buffer_unordered(MAX_ASKED_AT_ONCE);
        while let Some(outcome) = answers.next().await {
            if outcome == SeatOutcome::Signed {
                return self.sign_charter(charter.cluster_id()).await;
            }
            outcomes.push(outcome);
        }
        lock(&self.joining.pledger).review_seats(ballot, &outcomes);
        Ok(None)
    }

    /// Asks what has become of a seat, and revokes it if its signature is overdue.
    async fn check_seat(&self, charter: &Charter, addr: SocketAddr, ticket: u128) -> SeatOutcome {
        let (ballot, is_overdue) = {
            let pledger = lock(&self.joining.pledger);
            (pledger.pledge(), pledger.is_overdue(self.own.now()))
        };
        let request = if is_overdue { FounderRequest::Revoke(ticket) } else { FounderRequest::Status };
        let status = if addr == self.own_addr() {
            self.on_founder_request(request)
        } else {
            match self.ask_founder(addr, request).await {
                Err(RequestError::Refused(Refusal::WrongCluster)) => return SeatOutcome::Void,
                answer => answer.ok(),
            }
        };
        let Some(status) = status else { return SeatOutcome::Open };
        if let Some(ballot) = ballot {
            lock(&self.joining.pledger).review(ballot, &status.pledger);
        }
        charter.outcome(ticket, &status)
    }

    /// Makes this empty disk a voter of a ratified charter's cluster, if this process still has a seat there.
    pub(super) async fn sign_charter(
        &self,
        cluster: Option<ClusterId>,
    ) -> Result<Option<DiskRecord>, Failure> {
        let Some(cluster_id) = cluster else { return Ok(None) };
        let Some((charter, ticket)) = lock(&self.joining.pledger).sign(cluster_id) else { return Ok(None) };
        let Some((node, seat)) = charter.seat_of(ticket) else { return Ok(None) };
        // Until the snapshot is durable, the disk counts as empty after a crash.
        let mut disk = DiskRecord {
            cluster_id,
            node: node.clone(),
            raft_id: seat.raft_id,
            incarnation: Incarnation(0),
            asked: vec![ticket, self.nonce],
            is_old: true,
        };
        disk.renew(self.store.as_ref()).await?;
        write_first_snapshot(self.store.clone(), &charter.0, CHARTER_INDEX, &charter.voters()).await?;
        disk.is_old = false;
        disk.write(self.store.as_ref()).await?;
        Ok(Some(disk))
    }

    /// Empties a disk that holds nothing but a failed or superseded charter. Returns whether it did.
    pub(super) async fn withdraw_signature(&self, disk: &DiskRecord) -> Result<bool, Failure> {
        let Some(consensus) = self.own.consensus().filter(|_| disk.is_unclaimed_seat()) else {
            return Ok(false);
        };
        let is_overdue = lock(&self.joining.pledger).is_overdue(self.own.now());
        if !is_overdue || self.has_entries(&consensus)? {
            return Ok(false);
        }
        let charter = consensus.applied().read(|state| Charter(Box::new(state.clone())));
        let others = charter.seats().into_iter().filter(|(_, ticket)| !disk.asked.contains(ticket));
        let checks = Vec::from_iter(others.map(|(addr, ticket)| self.check_seat(&charter, addr, ticket)));
        let outcomes = join_all(checks).await;
        // The other founders may all have been replaced since they bootstrapped another cluster.
        let is_obsolete = charter.calls_for_withdrawal(&outcomes)
            || (!outcomes.contains(&SeatOutcome::Signed) && self.greet_absent().await.is_some());
        if !is_obsolete {
            return Ok(false);
        }
        self.stop_consensus().await;
        // An entry may have arrived, and been acknowledged, in the meantime.
        if self.has_entries(&consensus)? {
            return Ok(false);
        }
        if let Some(transport) = self.rpc.transport() {
            transport.set_hello(None, None, None);
        }
        DiskRecord { is_old: true, ..disk.clone() }.renew(self.store.as_ref()).await?;
        lock(&self.joining.pledger).give_up_seat();
        *lock(&self.own_disk) = OwnDisk::default();
        crate::info!(node = %self.own.node, "a bootstrap failed before its first log entry; starting again");
        Ok(true)
    }

    fn has_entries(&self, consensus: &Consensus) -> std::io::Result<bool> {
        let applied = consensus.applied().read_at(|_, index, _| index);
        Ok(applied > CHARTER_INDEX || self.store.log_bounds()?.is_some())
    }

    /// Whether this process has signed a charter and has not been admitted. That charter may yet fail.
    pub(crate) fn has_unclaimed_seat(&self) -> bool {
        DiskRecord::read(self.store.as_ref())
            .is_ok_and(|disk| disk.is_some_and(|disk| disk.is_unclaimed_seat()))
    }
}
