//! A report as Prometheus reads it. There are as many series as kinds of actors and reasons, not as actors.

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet, prometheus_text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;
use std::collections::BTreeMap;
use std::fmt;

use crate::report::{Durations, KindCounts, MemberState, Report, SlownessReport, StageReport};

pub(super) use prometheus_text::CONTENT_TYPE;

/// What stands before each name.
const PREFIX: &str = "standin";

/// What only the peer itself knows.
#[derive(Debug, Clone, Default)]
pub(crate) struct LocalFigures {
    /// Calls of this peer that wait.
    pub(crate) calls_held: u64,
    /// Room on the disk that holds its data, for those without special rights.
    pub(crate) disk_free_bytes: Option<u64>,
    /// None if it accepts none.
    pub(crate) clients: Option<ClientCounts>,
    /// The last second in which its certificate is valid, since 1970.
    pub(crate) certificate_expires: Option<u64>,
}

/// Clients in numbers.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ClientCounts {
    /// Connections that are open now.
    pub(crate) connections: u64,
    /// Calls and other questions since the peer began that were let in.
    pub(crate) admitted: u64,
    /// Those that were not, because too much was under way.
    pub(crate) refused: u64,
}

/// All metrics of a peer.
pub(super) fn text(
    report: Report,
    machine: LocalFigures,
    stages: BTreeMap<String, Vec<StageReport>>,
) -> Result<String, fmt::Error> {
    let mut registry = Registry::with_prefix(PREFIX);
    registry.register_collector(Box::new(Scrape { report, machine, stages }));
    let mut text = String::new();
    prometheus_text::encode(&mut text, &registry)?;
    Ok(text)
}

/// One answer to Prometheus.
#[derive(Debug)]
struct Scrape {
    report: Report,
    machine: LocalFigures,
    /// The job's stages, by label.
    stages: BTreeMap<String, Vec<StageReport>>,
}

impl Collector for Scrape {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut out = MetricsWriter(encoder);
        self.cluster(&mut out)?;
        self.process(&mut out)?;
        self.savepoints(&mut out)?;
        self.job(&mut out)?;
        self.kinds(&mut out)
    }
}

impl Scrape {
    /// What all peers say alike, if they know the same.
    fn cluster(&self, out: &mut MetricsWriter<'_>) -> fmt::Result {
        let Report { members, actors, .. } = &self.report;
        out.gauge(
            "spare_machines",
            "Number of machines, in any combination, that can fail without losing an actor or quorum",
            self.report.spare_machines.map_or(0, u64::from),
        )?;
        let states = [
            ("up", MemberState::Up),
            ("draining", MemberState::Draining),
            ("down", MemberState::Down),
            ("left", MemberState::Left),
        ];
        // A peer without a lease cannot tell whether what it last saw working still does.
        let is_stale = !self.report.holds_lease;
        let known = |state| match state {
            MemberState::Up | MemberState::Draining if is_stale => None,
            state => Some(state),
        };
        let number = |state| members.values().filter(|member| known(member.state) == state).count() as u64;
        let numbers = states.map(|(name, state)| (name, number(Some(state))));
        let numbers = numbers.into_iter().chain([("unknown", number(None))]);
        out.gauges("members", "Members of the cluster, by state", "state", numbers)?;
        let impaired = members.values().filter(|member| member.problem.is_some()).count() as u64;
        out.gauge("members_impaired", "Members that are up but do not work properly", impaired)?;
        self.slow_members(out)?;
        let blocked: u64 = members.values().map(|member| member.cannot_reach.len() as u64).sum();
        out.gauge("links_blocked", "Links on which a member cannot connect to another that is up", blocked)?;
        let blockers = &self.report.blockers;
        out.gauge(
            "blocked",
            "Whether a process waits for something that may need a person",
            !blockers.is_empty(),
        )?;
        let kinds = Vec::from_iter(blockers.iter().map(|blocker| blocker.kind.to_string()));
        let ages = kinds.iter().zip(blockers).map(|(kind, it)| (kind.as_str(), it.waited_ms as f64 / 1e3));
        out.gauges("blocked_seconds", "Duration of each such wait", "kind", ages)?;
        let (running, unknown) = if is_stale { (0, actors.running) } else { (actors.running, 0) };
        let states = [
            ("running", running),
            ("waiting", actors.waiting),
            ("failed", actors.failed),
            ("lost", actors.lost),
            ("unknown", unknown),
        ];
        out.gauges("actors", "Actors in the cluster, by state", "state", states)?;
        out.gauge("copies_missing", "Actors that have fewer copies than required", actors.short_of_copies)
    }

    fn slow_members(&self, out: &mut MetricsWriter<'_>) -> fmt::Result {
        let slow =
            || self.report.members.iter().filter_map(|(node, m)| Some((node.as_str(), m.slowness.as_ref()?)));
        let seconds =
            |ms: fn(&SlownessReport) -> u64| slow().map(move |(node, it)| (node, ms(it) as f64 / 1e3));
        out.gauges(
            "slow_sync_seconds",
            "Disk sync time of each slow member",
            "member",
            seconds(|it| it.sync_ms),
        )?;
        let pauses = seconds(|it| it.pause_ms);
        out.gauges("slow_pause_seconds", "Length of the pauses of each slow member", "member", pauses)?;
        let round_trips = seconds(|it| it.round_trip_ms);
        out.gauges("slow_round_trip_seconds", "Round-trip time of each slow member", "member", round_trips)
    }

    fn process(&self, out: &mut MetricsWriter<'_>) -> fmt::Result {
        let Report { cluster, node, release, process, .. } = &self.report;
        let labels = [("cluster", cluster.as_str()), ("node", node.as_str()), ("release", release.as_str())];
        out.0
            .encode_descriptor(
                "peer",
                "The cluster, node id and release of this peer",
                None,
                MetricType::Info,
            )?
            .encode_info(&labels)?;
        let leads = self.report.leader.as_ref() == Some(node);
        out.gauge(
            "lease_held",
            "Whether this peer holds its lease, which it needs to run actors",
            self.report.holds_lease,
        )?;
        out.gauge("leads", "Whether this peer considers itself the leader", leads)?;
        out.gauge(
            "applied_index",
            "Index of the last log entry that this peer has applied",
            self.report.applied,
        )?;
        out.gauge(
            "calls_held",
            "Calls from this peer that are waiting for an unavailable actor",
            self.machine.calls_held,
        )?;
        if let Some(free) = self.machine.disk_free_bytes {
            out.gauge("disk_free_bytes", "Free space on the disk with this peer's data directory", free)?;
        }
        if let Some(end) = self.machine.certificate_expires {
            let help = "Expiry of this peer's certificate, as Unix time";
            out.gauge("certificate_expiry_timestamp_seconds", help, end)?;
        }
        if let Some(clients) = self.machine.clients {
            out.gauge("clients", "Open client connections", clients.connections)?;
            out.counters(
                "client_questions",
                "Client requests that were admitted, or refused because of overload",
                "result",
                [("admitted", clients.admitted), ("refused", clients.refused)],
            )?;
        }
        let connections = process.connections.iter().map(|(result, number)| (result.as_str(), *number));
        out.counters("connections", "Connections between peers, by outcome", "result", connections)?;
        out.histogram("commit_seconds", "Commit latency of log entries", &process.commits)?;
        out.histogram("restore_seconds", "Time to restore an actor on this peer", &process.restores)
    }

    fn savepoints(&self, out: &mut MetricsWriter<'_>) -> fmt::Result {
        let Some(savepoints) = &self.report.savepoints else { return Ok(()) };
        let help = "Whether savepoints are failing, or this peer cannot reach their location";
        out.gauge("savepoints_failing", help, savepoints.problem.is_some())?;
        if let Some(generation) = savepoints.generation {
            out.gauge(
                "generation",
                "Generation of the cluster, which increases with each recovery",
                generation,
            )?;
        }
        if let Some(ms) = savepoints.recover_after_ms {
            let help = "Delay before a lost cluster is recovered automatically from a savepoint";
            out.gauge("recover_after_seconds", help, ms as f64 / 1e3)?;
        }
        if let Some(ms) = savepoints.age_ms {
            out.gauge("savepoint_age_seconds", "Age of the newest savepoint", ms as f64 / 1e3)?;
        }
        let Some(bytes) = savepoints.bytes else { return Ok(()) };
        out.gauge("savepoint_bytes", "Size of the newest savepoint", bytes)
    }

    /// Stale progress is left out, so that graphs show a gap.
    fn job(&self, out: &mut MetricsWriter<'_>) -> fmt::Result {
        let Report { job, job_is_stale, .. } = &self.report;
        if job.is_some() || *job_is_stale {
            out.gauge("job_progress_known", "Whether this peer knows the job's progress", !*job_is_stale)?;
        }
        let Some(job) = job.as_ref().filter(|_| !*job_is_stale) else { return Ok(()) };
        let done = job.done_tasks();
        out.gauge("job_tasks_done", "Tasks that are done, in all stages so far", done)?;
        let paused = job.paused_ms.len() as u64;
        out.gauge("job_machines_paused", "Machines that get no tasks because tasks fail there", paused)?;
        let unsaved = job.unsaved_ms.iter().map(|(node, ms)| (node.as_str(), *ms as f64 / 1e3));
        out.gauges(
            "job_unsaved_seconds",
            "Task time that would be repeated if the machine died now",
            "machine",
            unsaved,
        )?;
        let help = "Tasks of a stage, by state";
        let mut tasks = out.0.encode_descriptor("stage_tasks", help, None, MetricType::Gauge)?;
        for (label, stages) in &self.stages {
            let sum = |count: fn(&StageReport) -> u64| stages.iter().map(count).fold(0, u64::saturating_add);
            let states = [
                ("done", sum(|stage| stage.done)),
                ("running", sum(|stage| stage.running)),
                ("waiting", sum(|stage| stage.waiting)),
                ("failed", sum(|stage| stage.failed)),
            ];
            for (state, count) in states {
                count.write(tasks.encode_family(&[("stage", label.as_str()), ("state", state)])?)?;
            }
        }
        let figures: [(_, _, StageFigure); 4] = [
            ("stage_tasks_per_second", "The average rate of a stage", |stage| stage.tasks_per_second),
            ("stage_remaining_seconds", "The estimated time until a stage finishes", |stage| {
                stage.remaining_ms.filter(|_| stage.blocked.is_none()).map(|ms| ms as f64 / 1e3)
            }),
            ("stage_oldest_task_seconds", "How long the oldest task of a stage has been running", |stage| {
                stage.oldest.as_ref().map(|task| task.age_ms as f64 / 1e3)
            }),
            ("stage_blocked", "Whether the waiting tasks of a stage cannot start", |stage| {
                Some(f64::from(u8::from(stage.blocked.is_some())))
            }),
        ];
        for (name, help, figure) in figures {
            let largest = self.stages.iter().filter_map(|(label, stages)| {
                Some((label.as_str(), stages.iter().filter_map(figure).reduce(f64::max)?))
            });
            out.gauges(name, help, "stage", largest)?;
        }
        Ok(())
    }

    /// The actors that this peer runs.
    fn kinds(&self, out: &mut MetricsWriter<'_>) -> fmt::Result {
        let kinds = &self.report.process.kinds;
        out.gauges("hosted_actors", "Actors that this peer runs", "kind", each(kinds, |kind| kind.actors))?;
        out.gauges(
            "unsaved_seconds",
            "Age of the oldest change that is not in a checkpoint",
            "kind",
            each(kinds, |kind| kind.unsaved_ms as f64 / 1e3),
        )?;
        out.gauges(
            "mailbox_fullness_ratio",
            "Utilization of the fullest mailbox, from 0 to 1",
            "kind",
            each(kinds, |kind| kind.fullest_mailbox as f64 / kind.mailbox_room.max(1) as f64),
        )?;
        let counters: [(_, _, CountOf); 4] = [
            ("messages", "Messages received by actors", |kind| kind.messages),
            ("panics", "Handler panics", |kind| kind.panics),
            ("checkpoints", "Checkpoints that became durable", |kind| kind.checkpoints),
            ("checkpoint_bytes", "Total size of the states in durable checkpoints", |kind| {
                kind.checkpoint_bytes
            }),
        ];
        for (name, help, number) in counters {
            out.counters(name, help, "kind", each(kinds, number))?;
        }
        Ok(())
    }
}

/// One figure of a stage, if it is known.
type StageFigure = fn(&StageReport) -> Option<f64>;

/// One of a kind's counts.
type CountOf = fn(&KindCounts) -> u64;

/// One number of each kind.
fn each<N>(
    kinds: &BTreeMap<String, KindCounts>,
    number: fn(&KindCounts) -> N,
) -> impl Iterator<Item = (&str, N)> {
    kinds.iter().map(move |(name, kind)| (name.as_str(), number(kind)))
}

/// Numbers that may go up and down.
trait Number {
    fn write(&self, to: MetricEncoder<'_>) -> fmt::Result;
}

impl Number for u64 {
    fn write(&self, mut to: MetricEncoder<'_>) -> fmt::Result {
        to.encode_gauge(self)
    }
}

impl Number for f64 {
    fn write(&self, mut to: MetricEncoder<'_>) -> fmt::Result {
        to.encode_gauge(self)
    }
}

impl Number for bool {
    fn write(&self, to: MetricEncoder<'_>) -> fmt::Result {
        u64::from(*self).write(to)
    }
}

struct MetricsWriter<'a>(DescriptorEncoder<'a>);

impl MetricsWriter<'_> {
    fn gauge(&mut self, name: &str, help: &str, number: impl Number) -> fmt::Result {
        number.write(self.0.encode_descriptor(name, help, None, MetricType::Gauge)?)
    }

    fn gauges<'a, N: Number>(
        &mut self,
        name: &str,
        help: &str,
        label: &str,
        numbers: impl IntoIterator<Item = (&'a str, N)>,
    ) -> fmt::Result {
        let mut metric = self.0.encode_descriptor(name, help, None, MetricType::Gauge)?;
        numbers
            .into_iter()
            .try_for_each(|(value, number)| number.write(metric.encode_family(&[(label, value)])?))
    }

    fn counters<'a>(
        &mut self,
        name: &str,
        help: &str,
        label: &str,
        numbers: impl IntoIterator<Item = (&'a str, u64)>,
    ) -> fmt::Result {
        let mut metric = self.0.encode_descriptor(name, help, None, MetricType::Counter)?;
        numbers.into_iter().try_for_each(|(value, number)| {
            metric.encode_family(&[(label, value)])?.encode_counter::<NoLabelSet, _, u64>(&number, None)
        })
    }

    fn histogram(&mut self, name: &str, help: &str, all: &Durations) -> fmt::Result {
        let seconds = |us: u64| if us == u64::MAX { f64::INFINITY } else { us as f64 / 1e6 };
        let buckets: Vec<_> = all.up_to_us.iter().map(|(most, number)| (seconds(*most), *number)).collect();
        let mut metric = self.0.encode_descriptor(name, help, None, MetricType::Histogram)?;
        metric.encode_histogram::<NoLabelSet>(seconds(all.sum_us), all.count, &buckets, None)
    }
}
