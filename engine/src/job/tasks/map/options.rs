//! The options that decide how and where a stage's tasks run.

use serde::de::DeserializeOwned;
use std::time::Duration;

use crate::clock::millis;
use crate::job::Map;
#[cfg(doc)]
use crate::job::{Job, JobError, Task, TaskError};

impl<R: DeserializeOwned> Map<R> {
    /// Sets how many of this stage's tasks this process runs concurrently. With 0, it runs none. The default is the
    /// number of CPU cores, or as many as fit if the stage [needs](Map::needs) resources.
    ///
    /// Concurrent stages of [`Job::run`] and [`Job::map`] together run one task per core. Async stages, [`Job::once`],
    /// [`Job::share`], and stages that set this option or need resources have only their own limits. Set it for tasks
    /// that wait for tasks of another stage, to avoid the wait for a core.
    ///
    /// A free core or unit goes to the stage with the fewest running tasks. If that stage needs several units, they are
    /// reserved for it as they become free. Running tasks may be waiting for a task that has not started, so both rules
    /// have exceptions:
    ///
    /// - If no waiting task has got a core for 3 seconds, and the process uses less than 25% of its cores, not counting
    ///   subprocesses, the running tasks no longer count against the cores.
    /// - If the process is busier than that, one extra task starts instead. Each further one waits eight times as long,
    ///   up to an hour.
    /// - If reserved units have been idle for 2 minutes, other stages use them until the tasks in the way have ended.
    ///   The next reservation lasts eight times as long.
    pub fn concurrency(self, tasks: usize) -> Self {
        self.with(|plan| plan.concurrency = Some(tasks))
    }

    /// Another name for [`Map::concurrency`].
    pub fn at_once(self, tasks: usize) -> Self {
        self.concurrency(tasks)
    }

    /// Sets how many attempts of a task may end in an error, a panic or a timeout before the task fails. The default is
    /// 3. Attempts that a machine's death or shutdown interrupts do not count. Use the same value in all processes.
    ///
    /// The count starts again when the task has saved new progress, up to ten times this number in total.
    ///
    /// A retry prefers another machine. It waits 5 seconds for a busy one, or until one is free if the task could fail.
    /// A machine on which three tasks in a row fail is paused for 5 seconds, doubling up to 10 minutes, if another
    /// works.
    ///
    /// A restart of the job retries failed tasks when every machine has a new process, or after 30 seconds. An old
    /// process that returns later gets an error and must be restarted, unless it can skip the loop's round that had the
    /// failure.
    pub fn attempts(self, attempts: u32) -> Self {
        self.with(|plan| plan.retry.attempts = attempts.max(1))
    }

    /// Sets how many processes in a row may crash while they run a task before the task fails. The default is 3, and
    /// the minimum is 2. Use the same value in all processes.
    ///
    /// After the first, a crash counts only if the task ran alone. The limit is 4 higher if the job has lost other
    /// processes too, or if the attempts ran for very different times. It is 1 lower if the cluster cannot lose another
    /// machine. Saved progress resets the count.
    ///
    /// A machine that crashes twice within ten minutes runs fewer tasks, for up to an hour.
    ///
    /// - A crash is a death within 10 seconds of the task's start, or one after which the process restarts on its disk.
    ///   Separating the task from its neighbours takes up to three crashes. The task fails 30 seconds after its last
    ///   one. A resume within that time runs it once more, for at most 4 further crashes.
    /// - The limit is also 4 higher if all crashes were on one machine, and an earlier attempt has failed on another.
    /// - After two deaths, a task runs only on a machine that the cluster can lose. After one, it waits up to 20
    ///   seconds for such a machine. If it alone has cost the job four machines and a bare majority is left, it waits
    ///   for a new or restarted one.
    /// - Tasks that crash only together run with less concurrency. In case they wait for each other, they run together
    ///   again when none has ended for ten times as long as they ran before, and for at least ten minutes.
    /// - A task that does not fail is reported as a blocker after ten crashes in a row that are less than a minute
    ///   apart, or between which it has saved only in the first half of an attempt. So is one that has lost ten
    ///   processes, once its stage has made no progress for ten minutes.
    pub fn crashes(self, crashes: u32) -> Self {
        self.with(|plan| plan.max_crashes = Some(crashes))
    }

    /// Sets the delay before a task's first retry. The default is 2 seconds. It doubles with each retry, up to a
    /// minute. Use the same value in all processes.
    pub fn backoff(self, first: Duration) -> Self {
        self.with(|plan| plan.retry.backoff_ms = millis(first))
    }

    /// Limits the duration of each attempt. There is no limit by default. The time for fetching the task's saved
    /// progress and stored inputs does not count. The first three pauses of the whole process count as one second each.
    ///
    /// After the timeout, [`Task::save`] and [`Task::check`] return an error. A function that has not returned by
    /// the end of its [grace period](Map::grace_period) is abandoned: its thread keeps running, but its result is
    /// discarded and another task takes its place. It keeps its resources until it returns.
    ///
    /// If its thread keeps resources, the task is retried after all others have started. From its second failed attempt
    /// on, it fails if no resources are left for a retry after 30 seconds.
    pub fn timeout(self, timeout: Duration) -> Self {
        self.with(|plan| plan.timeout = Some(timeout))
    }

    /// Sets how long a task may continue after a timeout or the start of a shutdown, so that it can reach its next
    /// [`Task::save`] and return. A task that takes longer is abandoned, but a save that has started may complete.
    ///
    /// The default is one second. During a graceful shutdown, a task that has saved or restored progress gets a third
    /// of the shutdown's deadline instead, which is 5 seconds with the default `leave-within`. A shutdown limits any
    /// grace period to 45% of its deadline.
    ///
    /// An async task gets a grace period only if this option is set, or if its last save was skipped.
    ///
    /// In a shutdown, the last progress must be replicated within the first half of the deadline. Otherwise the log
    /// warns, and the task resumes from earlier progress.
    pub fn grace_period(self, period: Duration) -> Self {
        self.with(|plan| plan.grace = Some(period))
    }

    /// Reserves `count` units of a resource for each task, so tasks run only on machines that declare it: with the
    /// setting `resources`, or with [`Builder::task_resource`](crate::Builder::task_resource). [`Task::slots`] tells a
    /// task which units it has. While no machine has the resource, the stage waits, and the log and the status report
    /// the reason.
    ///
    /// A task gets the free units with the fewest failed attempts since their last success, not counting attempts that
    /// saved progress. While the machine has enough better units, a task's last retry waits for those, and a unit with
    /// three failures in a row is paused for 5 seconds, doubling up to 10 minutes. An async task's units are free once
    /// its future is dropped, so stop what it has spawned then.
    pub fn needs(self, resource: &str, count: u16) -> Self {
        self.with(|plan| plan.needs.extend((count > 0).then(|| (resource.to_owned(), count))))
    }

    /// Reserves this many cores for each task, or all cores of a smaller machine. [`Task::cores`] returns the number.
    pub fn cores(self, cores: u16) -> Self {
        self.with(|plan| plan.cores = cores)
    }

    /// Reserves this many bytes of [memory](Job::task_memory) for each task, rounded up to 64 MiB. Nothing enforces the
    /// amount. While no machine has that much, the stage waits, and the log and the status report the reason.
    pub fn memory(self, bytes: u64) -> Self {
        self.with(|plan| plan.memory_bytes = bytes)
    }

    /// Runs tasks only on machines that have this [label](crate::Builder::label).
    pub fn on_label(self, name: &str, value: &str) -> Self {
        self.with(|plan| drop(plan.labels.insert(name.to_owned(), value.to_owned())))
    }

    /// Replicates a task's [saved progress](Task::save) at most once in this time, and when the task is told to stop.
    ///
    /// By default, the interval follows from a budget in bytes, and reaches five minutes for large progress. An
    /// interval that you set replaces that budget. It is at least half a second, and four times the duration of a save.
    pub fn save_interval(self, interval: Duration) -> Self {
        self.with(|plan| plan.save_interval = Some(interval))
    }

    /// Lets the tasks of [`Job::run_async`] start without the values of the handles in their inputs. They then get
    /// those that they need with [`Task::fetch`], and cannot use [`Task::read`]. Blocking tasks always fetch on demand.
    pub fn fetch_on_demand(self) -> Self {
        self.with(|plan| plan.fetches_on_demand = true)
    }
}
