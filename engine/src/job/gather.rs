//! Waits for the machines of a new job.

use std::time::Duration;
use tokio::time::{Instant, sleep};

use crate::Standing;
use crate::job::Job;
use crate::limits::JOB_POLL;
use crate::peer::WaitError;
use crate::peer::job_host::WaitCause;
use crate::report::BlockerKind;

/// A job does not start short while machines keep joining at intervals of up to this many lease durations.
const QUIET_LEASES: u32 = 5;

/// Waits until this peer has joined. Unless the job has begun, also waits until `peers` machines have joined or the
/// time for that is over, and until the members vote.
pub(super) async fn gather(job: &Job, peers: usize) -> Result<(), WaitError> {
    let (peer, host) = (job.peer(), job.host());
    // The peer reports its own blockers.
    while let Err(why) = peer.joined(JOB_POLL.1).await {
        if !matches!(why, WaitError::Deadline(_)) {
            return Err(why);
        }
    }
    let wait = host.track_wait();
    let (mut arrived, mut last_arrival) = (0, Instant::now());
    while !job.has_begun() {
        if std::mem::replace(&mut arrived, host.arrivals()) != arrived {
            last_arrival = Instant::now();
        }
        let is_quiet = last_arrival.elapsed() >= host.timing().lease * QUIET_LEASES;
        let are_enough = arrived >= peers || (is_quiet && host.may_start_short());
        if are_enough && host.has_expected_voters() {
            if arrived < peers {
                crate::warn!(
                    node = %peer.node_id(), arrived, peers,
                    advice = "no action is needed if capacity is short; if the other machines are running, \
                     read their output",
                    "the job starts with fewer machines than expected; the others can join later"
                );
            }
            break;
        }
        peer.wait_until(|_| true, Duration::ZERO).await?;
        if !host.is_usable() {
            return Err(WaitError::NotMember);
        }
        // Without a lease, the cause is one that the peer reports.
        let cause = || if are_enough { missing_votes(job) } else { missing_machines(arrived, peers) };
        wait.set(peer.status().holds_lease.then(cause));
        sleep(JOB_POLL.0).await;
    }
    Ok(())
}

fn missing_machines(arrived: usize, peers: usize) -> WaitCause {
    WaitCause::new(
        BlockerKind::Startup,
        format!("more processes: {arrived} of {peers} have joined"),
        "Start the others with the same settings. If they are running, their output says why they have not joined.",
    )
}

fn missing_votes(job: &Job) -> WaitCause {
    let members = job.host().members(None).members;
    let learners = members.iter().filter(|member| member.standing == Standing::Up && !member.votes);
    let names = Vec::from_iter(learners.map(|member| member.node.as_str())).join(", ");
    WaitCause::new(
        BlockerKind::Startup,
        format!("the first change of voters to complete; the members without a vote are [{names}]"),
        "Check the disks of those members, their `advertise` setting and the firewall, or stop them.",
    )
}
