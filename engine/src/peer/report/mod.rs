//! What this peer tells of the cluster to whoever looks at it.

mod name_pattern;
mod upgrade;

use standin_core::NodeIdExt;
use std::time::Duration;

use crate::clock::{Mono, millis};
use crate::id::{ActorId, NodeId};
use crate::identity;
use crate::limits::{MAX_LINES_PER_LOOK, REPORT_KEPT, REPORT_SHARE};
use crate::peer::Peer;
use crate::peer::own_process::problems::{LAPSE_WINDOW, slowness, unreached};
use crate::peer::report::name_pattern::NamePattern;
use crate::peer::report::upgrade::{software_report, upgrade_report};
use crate::peer::shared::Shared;
use crate::protocol::actor_table::PackedEntry;
use crate::protocol::death_cost::{DirectorySurvey, WhatIf};
use crate::protocol::quorum_probe::Voters;
use crate::protocol::state::{Standing, State};
use crate::raft::View;
use crate::report::{
    ActorReport, ActorState, DeathCost, MemberReport, MemberState, PastEvent, ProcessCounts, Report,
    SlownessReport,
};
use crate::util::collections::CollectMap;
use crate::util::lock::lock;

/// The newest report.
pub(crate) struct CachedReport {
    report: Report,
    /// Until when it is new enough for all who ask.
    until: Mono,
}

impl Peer {
    /// Returns this peer's view of the cluster: its members, the state of its actors, and which machines can fail
    /// safely.
    ///
    /// Building a report scans the actor directory, which takes a few tenths of a second for a million actors. The
    /// result is cached for ten times as long as it took to build, up to 1 s, so that scans use only a fraction of one
    /// thread regardless of the number of callers. With few actors, the cache expires too quickly to notice.
    ///
    /// This method does not wait for other peers, so it leaves [`Report::job`] empty. See
    /// [`Job::progress`](crate::job::Job::progress).
    pub fn report(&self) -> Report {
        let shared = &self.shared;
        let mut newest = lock(&shared.newest_report);
        let begin = shared.own.now();
        if let Some(kept) = newest.as_ref().filter(|kept| kept.until > begin) {
            return kept.report.clone();
        }
        let mut report = shared.survey();
        if let Some(CachedReport { report: before, .. }) = newest.as_ref() {
            report.process.never_less_than(&before.process);
        }
        let end = shared.own.now();
        let rest = (end.since(begin) * REPORT_SHARE).min(REPORT_KEPT);
        *newest = Some(CachedReport { report: report.clone(), until: end + rest });
        report
    }

    /// Returns the impact of a simultaneous failure of all the given members, according to this peer's view.
    ///
    /// Node ids that are not members are ignored; [`Report::members`] lists the valid ones. This method scans the actor
    /// directory.
    ///
    /// A peer without a lease cannot confirm that a majority is alive, so it always sets [`DeathCost::majority`].
    pub fn what_if(&self, nodes: &[NodeId]) -> DeathCost {
        let (shared, mut walk) = (&self.shared, WhatIf::die(nodes.iter().cloned()));
        while shared.own.state(|s| walk.look(s, MAX_LINES_PER_LOOK)) == Some(true) {}
        let Some(consensus) = shared.own.consensus() else {
            let mut cost = DeathCost::default();
            cost.majority = true;
            return cost;
        };
        let voters = confirmed_voters(&consensus.view(), shared.gate.is_open());
        consensus.applied().read(|s| walk.cost(s, &voters))
    }

    /// Returns up to `most` actors whose names, written as `kind/key`, match `pattern`. In the pattern, `*` matches any
    /// text.
    ///
    /// The results are in the actor directory's internal order. To get the next page, pass the last actor of the
    /// previous page as `after`. A page with fewer than `most` actors is the last one.
    ///
    /// ```
    /// # use standin_engine as standin;
    /// # fn list(peer: &standin::Peer) {
    /// let mut page = peer.actor_reports("account/*", None, 500);
    /// while let Some(last) = page.last() {
    ///     page.iter().for_each(|actor| println!("{} is {:?}", actor.id, actor.state));
    ///     page = peer.actor_reports("account/*", Some(&last.id), 500);
    /// }
    /// # }
    /// ```
    pub fn actor_reports(&self, pattern: &str, after: Option<&ActorId>, most: usize) -> Vec<ActorReport> {
        let (pattern, mut found, mut before) = (NamePattern::new(pattern), vec![], after.cloned());
        let mut look = |state: &State| {
            let (mut seen, mut last) = (0, None);
            for line in state.actors.after(before.as_ref()).take(MAX_LINES_PER_LOOK) {
                if found.len() >= most {
                    return false;
                }
                (seen, last) = (seen + 1, Some(line));
                if !line.is_unborn() && pattern.fits(line.name) {
                    found.push(actor_report(state, &line));
                }
            }
            before = last.filter(|_| seen == MAX_LINES_PER_LOOK).map(|line| line.id());
            before.is_some()
        };
        while self.shared.own.state(&mut look) == Some(true) {}
        for actor in found.iter_mut().filter(|actor| actor.host.as_ref() == Some(&self.shared.own.node)) {
            let load = self.shared.hosting.host.load(&actor.id);
            actor.messages = load.map(|load| load.came);
            actor.mailbox = load.map(|load| load.waiting);
        }
        found
    }

    /// Returns the events that this peer observed after the event with the number `after`. Pass 0 to get all of them.
    /// The peer keeps the most recent [`EVENT_BACKLOG`](crate::limits::EVENT_BACKLOG) (4,096) events.
    pub fn past_events(&self, after: u64) -> Vec<PastEvent> {
        self.shared.past_events(after)
    }
}

/// What transports count that is no connection.
const NO_CONNECTIONS: [&str; 4] = ["bad_frames", "streams", "noise", "replies_lost"];

impl ProcessCounts {
    /// An activation that ended between two looks was in neither: whoever takes differences must not see it go.
    fn never_less_than(&mut self, before: &Self) {
        for (kind, counts) in &mut self.kinds {
            let before = before.kinds.get(kind).map_or(0, |before| before.messages);
            counts.messages = counts.messages.max(before);
        }
    }
}

impl Shared {
    fn process_counts(&self) -> ProcessCounts {
        let counters = self.rpc.transport().map(|transport| transport.counters());
        let connections = counters.iter().flat_map(|counters| counters.by_name());
        let connections = connections.filter(|(what, _)| !NO_CONNECTIONS.contains(what));
        ProcessCounts {
            kinds: self.hosting.host.counts(),
            commits: self.own.commit_times.read(),
            restores: self.own.restore_times.read(),
            connections: connections.map(|(what, count)| (what.to_owned(), count)).collect_map(),
        }
    }

    pub(crate) fn past_events(&self, after: u64) -> Vec<PastEvent> {
        self.own.history.after(after, self.own.now())
    }

    fn survey(&self) -> Report {
        let consensus = self.own.consensus();
        let view = consensus.as_ref().map(|c| c.view());
        let mut report = Report {
            cluster: self.cluster.clone(),
            node: self.own.node.clone(),
            release: crate::RELEASE.to_owned(),
            phase: self.own.phase.borrow().clone().into(),
            holds_lease: self.gate.is_open(),
            obstacle: self.obstacle(),
            blockers: self.blockers(),
            leader: None,
            applied: 0,
            members: Default::default(),
            actors: Default::default(),
            spare_machines: None,
            process: self.process_counts(),
            job: None,
            job_is_stale: false,
            job_age_ms: None,
            upgrade: None,
            savepoints: self.savepoint_report(),
        };
        let (Some(consensus), Some(view)) = (consensus, view) else { return report };
        let voters = &confirmed_voters(&view, report.holds_lease);
        let applied = consensus.applied();
        let mut survey = DirectorySurvey::with_voters(applied.read_with_voters(|_, voters| voters.clone()));
        while applied.read(|s| survey.look(s, MAX_LINES_PER_LOOK)) {}
        let (now, today, full_disks) = (self.own.now(), identity::now(), lock(&self.disks.full).clone());
        let (problems, lapses) = (
            self.own.problems.of_members(),
            self.own.history.lapses(now, LAPSE_WINDOW, self.own.incarnation()),
        );
        let slow = self.own.slowness.slow_members();
        let slow = |node: &NodeId| slow.iter().find(|member| member.node == *node);
        let is_distant = |node: &NodeId| slow(node).is_some_and(|member| self.own.is_distant(&member.delays));
        let problem = |node: &NodeId, process| {
            let lapses = lapses.iter().filter(|lapsed| **lapsed == process).count();
            problems.get(node).cloned().or_else(|| slowness(lapses, slow(node), self.own.timing.heartbeat))
        };
        applied.read_at(|s, index, _| {
            report.applied = index;
            if report.obstacle.is_none() && self.own.incarnation().is_some_and(|own| index < own.0) {
                report.obstacle = Some(format!("it {}", unreached(self.own_addr())));
            }
            report.leader = view.leader.and_then(|id| s.disk(id)).map(|(node, _)| node.clone());
            report.actors = survey.actors();
            let spare = survey.spare_machines(s, voters);
            report.spare_machines = spare.map(|spare| u32::try_from(spare).unwrap_or(u32::MAX));
            let member = |(node, m): (&NodeId, &crate::protocol::state::Member)| {
                let share = survey.share(s, voters, node);
                // Unless the member is down, the recorded silence is that of an earlier absence.
                let earlier =
                    Duration::from_millis(if m.standing == Standing::Down { m.silent_ms } else { 0 });
                let silent = self.downtime.away_for(node, now);
                let member = MemberReport {
                    addr: m.addr,
                    state: match m.standing {
                        Standing::Up if s.extension.draining.contains(&m.incarnation) => {
                            MemberState::Draining
                        }
                        Standing::Up => MemberState::Up,
                        Standing::Down => MemberState::Down,
                        Standing::Left => MemberState::Left,
                    },
                    votes: view.configuration.votes(m.raft_id),
                    actors: share.runs,
                    if_it_dies: share.cost,
                    silent_ms: silent.map(|silent| millis(silent + earlier)),
                    disk_is_full: full_disks.contains(node),
                    certificate_left_s: self.certificate_end(node).map(|end| end.saturating_sub(today)),
                    cannot_reach: self.rpc.blocked_links.of(node),
                    problem: problem(node, m.incarnation)
                        .filter(|_| m.standing == Standing::Up || is_distant(node)),
                    software: Some(software_report(m)),
                    incarnation: Some(m.incarnation),
                    host: m.labels.get(crate::report::HOST_LABEL).cloned(),
                    slowness: slow(node).map(|it| SlownessReport::of(it, self.own.timing.heartbeat)),
                };
                (node.clone(), member)
            };
            report.members = s.members.iter().map(member).collect_map();
            let plan = s.finalization(|disk| view.configuration.has(disk));
            report.upgrade = (!s.members.is_empty()).then(|| upgrade_report(s, plan));
        });
        report
    }
}

/// The voters that a report may count on. Without a lease there are none: marking a member down takes a majority, so
/// after the loss of one the log shows the dead as up.
fn confirmed_voters(view: &View, holds_lease: bool) -> Voters {
    if holds_lease { view.configuration.voters.clone() } else { Voters::default() }
}

fn actor_report(state: &State, line: &PackedEntry<'_>) -> ActorReport {
    let host = line.host.and_then(|host| state.member_of(host)).filter(|(_, m)| m.standing == Standing::Up);
    let up = |disk| state.disk(disk).is_some_and(|(_, m)| m.standing == Standing::Up);
    ActorReport {
        id: line.id(),
        home: NodeId::of(line.home),
        host: host.map(|(node, _)| node.clone()),
        state: match host {
            _ if line.lost() => ActorState::Lost,
            _ if line.failed() => ActorState::Failed,
            Some(_) => ActorState::Running,
            None if line.is_value() && line.copies().1.any(up) => ActorState::Running,
            None => ActorState::Waiting,
        },
        copies: line.copies().1.filter(|disk| up(*disk)).count().try_into().unwrap_or(u32::MAX),
        lost: line.lost(),
        messages: None,
        mailbox: None,
    }
}
