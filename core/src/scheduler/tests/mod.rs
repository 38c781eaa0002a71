//! The scheduler with modelled processes. Its state goes through the codec, and rolls back when its host dies.

mod declared;
mod failures;
mod fleet;
mod parking;
mod pauses;
mod records;
mod scenarios;
mod ten_hours;

use serde_bytes::ByteBuf;
use std::collections::BTreeMap;
use std::time::Duration;

use super::messages::{
    Assignment, Payload, ReadStage, RetryPolicy, SpecExtension, StageNews, StageSpec, SyncTasks, TaskDemand,
    TaskOrders, TaskRecord, TaskUpdates,
};
use super::{MemberViews, Presence, ProcessView, Scheduler, Step, TaskSet};
use crate::clock::{Mono, millis};
use crate::id::{Incarnation, NodeId, RaftId};
use crate::scheduler::Worker;

struct SchedulerBench {
    scheduler: Scheduler,
    checkpoint: Vec<u8>,
    cluster: MemberViews,
    now: Mono,
    count: u32,
    sequence: u64,
    /// What each process believes it has: the tasks, each with its fence.
    held: BTreeMap<u64, BTreeMap<u32, u32>>,
    /// When each process received each task.
    started: BTreeMap<(u64, u32), Mono>,
    /// The ages at which running tasks last saved.
    saved_at: BTreeMap<(u64, u32), u64>,
    extension: SpecExtension,
    key: String,
}

fn node(process: u64) -> NodeId {
    NodeId::new(format!("w{process}")).unwrap()
}

fn number(value: u64) -> Payload {
    Payload::Inline(ByteBuf::from(value.to_le_bytes()))
}

impl SchedulerBench {
    /// Processes are numbered from 1, and the first one hosts the scheduler.
    fn new(processes: u64, count: u32) -> Self {
        let lease = Duration::from_secs(1);
        let cluster = MemberViews {
            index: 0,
            host: Incarnation(1),
            lease,
            grace_period: Duration::ZERO,
            processes: BTreeMap::new(),
            restored_at: 0,
        };
        let (scheduler, held) = (Scheduler::default(), BTreeMap::new());
        let checkpoint = rmp_serde::to_vec_named(&scheduler).unwrap();
        let mut bench = Self {
            scheduler,
            checkpoint,
            cluster,
            now: Mono(0),
            count,
            sequence: 0,
            held,
            started: BTreeMap::new(),
            saved_at: BTreeMap::new(),
            extension: SpecExtension::default(),
            key: "map0".into(),
        };
        for _ in 0..processes {
            bench.admit();
        }
        bench
    }

    fn admit(&mut self) -> u64 {
        self.cluster.index += 1;
        let (node, disk) = (node(self.cluster.index), RaftId(self.cluster.index));
        let view = ProcessView {
            is_distant: false,
            node,
            disk,
            presence: Presence::Up,
            votes: true,
            is_worker: true,
            program: 0,
            is_expendable: true,
        };
        self.cluster.processes.insert(Incarnation(self.cluster.index), view);
        self.cluster.index
    }

    /// Starts a successor on the same disk.
    fn restart(&mut self, process: u64) -> u64 {
        let old = self.cluster.processes.remove(&Incarnation(process)).unwrap();
        let successor = self.admit();
        *self.view(successor) = ProcessView { presence: Presence::Up, ..old };
        successor
    }

    fn view(&mut self, process: u64) -> &mut ProcessView {
        self.cluster.processes.get_mut(&Incarnation(process)).unwrap()
    }

    fn spec(&self, process: u64) -> StageSpec {
        StageSpec {
            key: self.key.clone(),
            name: "map 1".into(),
            worker: Worker {
                node: self
                    .cluster
                    .processes
                    .get(&Incarnation(process))
                    .map_or(node(process), |view| view.node.clone()),
                incarnation: Incarnation(process),
            },
            digest: ByteBuf::new(),
            count: self.count,
            site: 0,
            overlaps: false,
            retry: RetryPolicy { attempts: 3, backoff_ms: 0 },
            fails_in_order: false,
            handled: vec![],
            inherited: TaskSet::default(),
            needs: String::new(),
            program: 0,
            extension: self.extension.clone(),
        }
    }

    fn step<T>(&mut self, input: impl FnOnce(&mut Scheduler, &mut Step<'_>) -> T) -> T {
        let mut step = Step::new(self.now, &self.cluster, &|_| false);
        let reply = input(&mut self.scheduler, &mut step);
        if step.needs_checkpoint {
            self.checkpoint = rmp_serde::to_vec_named(&self.scheduler).unwrap();
        }
        reply
    }

    fn pass(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.now = self.now + Duration::from_secs(1);
            self.step(Scheduler::tick);
        }
    }

    /// The scheduler continues on another process, from its last checkpoint.
    fn fail_over(&mut self, to: u64) {
        (self.scheduler, self.cluster.host) =
            (rmp_serde::from_slice(&self.checkpoint).unwrap(), Incarnation(to));
        self.scheduler.restore(self.now);
    }

    fn message(&mut self, process: u64, idle: u32, updates: TaskUpdates) -> SyncTasks {
        self.sequence += 1;
        let (spec, held) = (self.spec(process), self.held.entry(process).or_default());
        SyncTasks {
            spec,
            sequence: self.sequence,
            held: held.keys().copied().collect(),
            fences: held.iter().map(|(task, fence)| (*task, *fence)).collect(),
            running: held
                .keys()
                .map(|task| (*task, millis(self.now.since(self.started[&(process, *task)]))))
                .collect(),
            saved_at: held
                .keys()
                .filter_map(|task| Some((*task, *self.saved_at.get(&(process, *task))?)))
                .collect(),
            unsaved_ms: 0,
            updates,
            demand: TaskDemand { is_able: true, known: self.count, idle, ahead: 0 },
        }
    }

    /// Sends a report and obeys the reply. Returns the revoked tasks and the new ones.
    fn sync(&mut self, process: u64, idle: u32, updates: TaskUpdates) -> (TaskSet, Vec<Assignment>) {
        self.try_sync(process, idle, updates).unwrap()
    }

    /// Returns nothing if the process must send the report again.
    fn try_sync(
        &mut self,
        process: u64,
        idle: u32,
        updates: TaskUpdates,
    ) -> Option<(TaskSet, Vec<Assignment>)> {
        let message = self.message(process, idle, updates);
        let is_saving = |task: &u32| message.updates.saves.iter().any(|(saved, _)| saved == task);
        let saving = Vec::from_iter(message.running.iter().copied().filter(|(task, _)| is_saving(task)));
        let TaskOrders { revoked, mut resumed, fresh, .. } = self.step(|s, step| s.sync(message, step))?;
        self.saved_at.extend(saving.into_iter().map(|(task, age_ms)| ((process, task), age_ms)));
        self.saved_at.retain(|(by, task), _| *by != process || !revoked.contains(*task));
        resumed.extend(fresh.iter().map(|task| Assignment { task, ..Assignment::default() }));
        let held = self.held.entry(process).or_default();
        held.retain(|task, _| !revoked.contains(*task));
        held.extend(resumed.iter().map(|assignment| (assignment.task, assignment.fence)));
        self.started.extend(resumed.iter().map(|assignment| ((process, assignment.task), self.now)));
        Some((revoked, resumed))
    }

    fn take(&mut self, process: u64, idle: u32) -> Vec<u32> {
        self.sync(process, idle, TaskUpdates::default()).1.iter().map(|assignment| assignment.task).collect()
    }

    /// The whole result log, and whether the stage is finished.
    fn read(&mut self) -> (Vec<TaskRecord>, bool) {
        let read =
            ReadStage { spec: self.spec(self.cluster.host.0), cursor: 0, known: self.count, is_eager: true };
        match self.step(|scheduler, step| scheduler.read(&read, true, step)) {
            Some(StageNews::Log(log)) => (log.records, log.finished.is_some()),
            other => panic!("{other:?}"),
        }
    }
}
