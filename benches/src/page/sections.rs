//! The sections of the page. Other pages link to their headings.

use std::io;

use super::rows::{
    FLOOR, Group, NOT_MEASURED, best, comparison, incomplete, median, parameter, ratio, required,
};
use crate::format::{grouped, number, table};
use crate::measures::{checkpoints, commits, jobs, local, many, pagerank, python, remote, scale, tells};
use crate::{Measure, Parameter, STANDIN, Samples};

const SYSTEMS: [&str; 2] = ["Ray", "Dask"];
const SYSTEMS_HEADER: [&str; 5] = ["Measurement", STANDIN, SYSTEMS[0], SYSTEMS[1], "Ratio to the best"];

/// A row with a cell for standin, Ray and Dask. `cell` returns `None` for a system without samples.
fn systems_row(
    samples: &Samples,
    measure: Measure,
    cell: impl Fn(&str) -> Option<String>,
) -> io::Result<Vec<String>> {
    required(samples, measure, STANDIN)?;
    let kills_leader = [jobs::LOSE_LEADER.key, jobs::RECOVER_LEADER.key].contains(&measure.key);
    let absent = if kills_leader { "not applicable" } else { NOT_MEASURED };
    let mut row = vec![measure.label.to_owned()];
    row.extend([STANDIN, SYSTEMS[0], SYSTEMS[1]].map(|system| cell(system).unwrap_or(absent.to_owned())));
    let ratio = best(samples, measure, &SYSTEMS)
        .and_then(|best| Some(format!("{} ({best})", number(samples.speedup(measure, STANDIN, best)?))));
    row.push(ratio.unwrap_or_default());
    Ok(row)
}

pub fn jobs(samples: &Samples) -> io::Result<String> {
    let measures = [
        jobs::TINY,
        jobs::ROUNDS,
        jobs::SHUFFLE,
        jobs::SLOW,
        jobs::LOSE_WORKER,
        jobs::LOSE_LEADER,
        jobs::PAUSE_WORKER,
    ];
    let rows = measures.map(|measure| {
        systems_row(samples, measure, |system| Some(number(samples.get(measure, system)?.median())))
    });
    let table = table(&SYSTEMS_HEADER, &rows.into_iter().collect::<io::Result<Vec<_>>>()?);
    let failures = match samples.parameters.get(&Parameter::FailedRuns) {
        None | Some(0) => String::new(),
        Some(failed) => format!("\n**Failed runs, which the figures omit: {failed}.**\n"),
    };
    let versions = match &samples.versions[..] {
        [] => String::new(),
        versions => format!(" ({})", versions.join(", ")),
    };
    Ok(format!(
        "## Whole jobs\n\n\
         Each system has three workers. **The Ray and Dask tasks are written in Python**{versions}.\n\
         Only standin replicates results to disk. The jobs have {} tiny tasks, {} rounds of six tasks, a shuffle\n\
         of {} MiB, and {} tasks that sleep for 100 ms. The last job is repeated while a machine is lost.\n\
         The pause stops the machine of a single long task that does not save its progress.\n\
         standin batches tiny tasks automatically. Ray and Dask leave that to the user, and run them unbatched.\n\n\
         {table}{failures}",
        parameter(samples, Parameter::TinyTasks)?,
        parameter(samples, Parameter::JobRounds)?,
        parameter(samples, Parameter::ShuffleMib)?,
        parameter(samples, Parameter::SlowTasks)?,
    ))
}

/// The times of the answers after a kill, and whether they showed the actor's earlier state.
fn recovery_cell(samples: &Samples, times: Measure, states: Measure, system: &str) -> Option<String> {
    let states = &samples.get(states, system)?.0;
    let Some(times) = samples.get(times, system) else {
        return Some("no answer, **actor lost**".to_owned());
    };
    let state = match states.iter().filter(|kept| **kept == 0.0).count() {
        0 => "state kept".to_owned(),
        lost => format!("**state lost** in {lost} of {}", states.len()),
    };
    let (median, worst) = (number(times.median()), number(times.spread().1));
    Some(format!("{median} (worst of {}: {worst}), {state}", times.0.len()))
}

pub fn recovery(samples: &Samples) -> io::Result<String> {
    let row =
        |times, states| systems_row(samples, times, |system| recovery_cell(samples, times, states, system));
    let rows =
        [row(jobs::RECOVER_WORKER, jobs::WORKER_STATE)?, row(jobs::RECOVER_LEADER, jobs::LEADER_STATE)?];
    Ok(format!(
        "## Recovery\n\n\
         The median time from SIGKILL of an actor's machine to the actor's next answer. The replacement has an\n\
         empty disk. The coordinators of Ray and Dask are never killed, and their actors do not save state.\n\
         All systems use their default failure detection, which accounts for most of Ray's time.\n\n{}",
        table(&SYSTEMS_HEADER, &rows)
    ))
}

pub fn python(samples: &Samples) -> io::Result<String> {
    const OTHERS: [&str; 3] = ["Ray", "Dask", "joblib"];
    let row = |measure: &Measure| {
        let mut row = vec![measure.label.to_owned(), median(samples, *measure, STANDIN)?];
        row.extend(OTHERS.map(|system| median(samples, *measure, system).unwrap_or_default()));
        let best = best(samples, *measure, &OTHERS);
        row.push(best.map_or_else(String::new, |best| {
            format!("{} ({best})", ratio(samples, *measure, STANDIN, best))
        }));
        Ok(row)
    };
    let header = [&SYSTEMS_HEADER[..2], &OTHERS, &SYSTEMS_HEADER[4..]].concat();
    Ok(format!(
        "## Python\n\n\
         All systems run Python tasks on one machine: {} tiny ones, and {} fits of a random forest.\n\
         Versions: {}.\n\n{}",
        parameter(samples, Parameter::TinyTasks)?,
        parameter(samples, Parameter::Fits)?,
        samples.versions.join(", "),
        table(&header, &python::ALL.iter().map(row).collect::<io::Result<Vec<_>>>()?),
    ))
}

pub fn pagerank(samples: &Samples) -> io::Result<String> {
    let wall = pagerank::WALL;
    let row = |label: &str, variant: &str, overhead: String| {
        let (time, ratio) = (median(samples, wall, variant)?, ratio(samples, wall, variant, FLOOR));
        io::Result::Ok(vec![label.to_owned(), time, ratio, overhead])
    };
    let slowdown = |variant: &str, reference: &str| {
        let slowdown = required(samples, wall, variant)?.ratio(required(samples, wall, reference)?);
        slowdown.ok_or_else(|| incomplete(samples, "positive times"))
    };
    let checkpoints = (slowdown(STANDIN, "no-checkpoints")? - 1.0) * 100.0;
    let reliable = number(slowdown("reliable", STANDIN)?);
    let rows = [
        row("Floor: bare tasks in one process", FLOOR, String::new())?,
        row("standin, no checkpoints", "no-checkpoints", String::new())?,
        row("standin, a checkpoint every second", STANDIN, format!("{checkpoints:+.1}% time"))?,
        row("standin, reliable messages", "reliable", format!("{reliable} times as long"))?,
    ];
    Ok(format!(
        "## PageRank\n\n\
         {} supersteps on a graph of {} nodes. standin runs in three processes.\n\n{}",
        parameter(samples, Parameter::Supersteps)?,
        parameter(samples, Parameter::Nodes)?,
        table(&["Variant", wall.label, "Ratio to floor", "Compared with the row above"], &rows)
    ))
}

pub fn large_states(samples: &Samples) -> io::Result<String> {
    use checkpoints::{CHANGED, FIRST_MEMORY, MEMORY, RESTORED, SAVED, SENT};
    let measures = &[SAVED, RESTORED, CHANGED, SENT, FIRST_MEMORY, MEMORY];
    Ok(format!(
        "## Large states\n\n\
         One actor has {} MiB of incompressible state, which is saved on three peers. The floor is bare QUIC and\n\
         disk with default settings. With standin's larger packets, it saves {} MB/s and restores {} MB/s.\n\
         The ratios use the default packets, which favors standin.\n\n{}",
        parameter(samples, Parameter::StateMib)?,
        median(samples, SAVED, "floor-large-packets")?,
        median(samples, RESTORED, "floor-large-packets")?,
        comparison(&[Group { samples, measures, alternatives: &[] }])?
    ))
}

pub fn many_actors(samples: &Samples) -> io::Result<String> {
    Ok(format!(
        "## Many small actors\n\n\
         {} actors of 200 bytes run on five peers. At steady load, 20% of them change every second, and a\n\
         checkpoint starts 0.5 s after a change.\n\n{}",
        parameter(samples, Parameter::Actors)?,
        comparison(&[Group { samples, measures: many::ALL, alternatives: &[] }])?
    ))
}

pub fn messages(asks: &Samples, one_way: &Samples, in_process: &Samples) -> io::Result<String> {
    let measures = &[remote::LATENCY, remote::SMALL, remote::LARGE];
    let table = comparison(&[
        Group { samples: asks, measures, alternatives: &["ractor-cluster", "kameo"] },
        Group { samples: one_way, measures: tells::ALL, alternatives: &[] },
        Group { samples: in_process, measures: local::ALL, alternatives: &["actix", "kameo", "ractor"] },
    ])?;
    Ok(format!(
        "## Messages\n\n\
         The local floor is a bare channel, and the remote floor is bare QUIC with default settings. With standin's\n\
         packet size and threads, bare QUIC reaches {} small asks per second with 256 in flight.\n\
         ractor-cluster does not encrypt, and the tells of actix and ractor have no backpressure. actix uses one\n\
         thread, and the others two. standin can beat the local floor by running a handler in the caller's task.\n\n\
         {table}",
        median(asks, remote::SMALL, "floor-apart")?
    ))
}

pub fn commits(samples: &Samples) -> io::Result<String> {
    let follower = |measure| median(samples, measure, "standin-follower");
    Ok(format!(
        "## Durable commits\n\n\
         {} voters commit entries of 256 bytes. The floor is one synced write and one round trip. standin's writers\n\
         run in the leader, while etcd's are clients. From a follower, standin's three rates are {}, {} and {}.\n\
         etcd also stores each value under a key, whereas standin's entries change no state.\n\n{}",
        parameter(samples, Parameter::Voters)?,
        follower(commits::IN_FLIGHT_1)?,
        follower(commits::IN_FLIGHT_64)?,
        follower(commits::IN_FLIGHT_1024)?,
        comparison(&[Group { samples, measures: commits::ALL, alternatives: &["etcd"] }])?
    ))
}

/// A table with a column for each size. In the samples of `scale`, the contenders are the sizes.
fn by_size(samples: &Samples, title: &str, measures: &[Measure]) -> io::Result<String> {
    let sizes = samples.ranking(measures[0]).into_iter().filter_map(|(size, _)| size.parse().ok());
    let mut sizes: Vec<u64> = sizes.collect();
    sizes.sort_unstable();
    if sizes.is_empty() {
        return Err(incomplete(samples, measures[0].label));
    }
    let row = |measure: &Measure| {
        let cells = sizes.iter().map(|size| median(samples, *measure, &size.to_string()));
        [Ok(measure.label.to_owned())].into_iter().chain(cells).collect()
    };
    let rows: Vec<Vec<String>> = measures.iter().map(row).collect::<io::Result<_>>()?;
    let names = Vec::from_iter(sizes.iter().map(|size| grouped(*size)));
    let header = Vec::from_iter([title].into_iter().chain(names.iter().map(String::as_str)));
    Ok(table(&header, &rows))
}

pub fn growth(samples: &Samples) -> io::Result<String> {
    use scale::{CREATE, IDLE_CPU, LEADER_BYTES, LEADER_PACKETS, MEMORY, SNAPSHOT, SNAPSHOT_BYTES};
    Ok(format!(
        "## Growth\n\n\
         These runs are simulated. [Scalability](../docs/reference/scale.md) measures real processes.\n\n\
         {}\n{}",
        by_size(samples, "Peers", &[IDLE_CPU, LEADER_PACKETS, LEADER_BYTES])?,
        by_size(samples, "Actors in the directory", &[MEMORY, SNAPSHOT_BYTES, SNAPSHOT, CREATE])?
    ))
}
