//! The figures of docs/reference/map.md.

use std::fs;
use std::process::{Command, Stdio};
use std::time::Duration;

use tokio::time::Instant;

use super::cluster::MapMachines;
use crate::job_process::{poll, wait_until};
use crate::run::{Desk, Launcher};

const ROUNDS: usize = 5;

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

fn seconds(command: &mut Command) -> f64 {
    let started = Instant::now();
    assert!(command.stdout(Stdio::null()).stderr(Stdio::null()).status().unwrap().success(), "{command:?}");
    started.elapsed().as_secs_f64()
}

fn write_inputs(desk: &Desk, count: usize) {
    desk.write(
        "inputs",
        &String::from_iter((0..count).map(|n| format!("data/2026/sample-{n:07}.fastq.gz\n"))),
    );
}

#[test]
#[ignore = "make measure"]
fn measure_needs_parallel_map_runs_true_beside_xargs_and_gnu_parallel() {
    let (desk, cores) = (Desk::new(), std::thread::available_parallelism().unwrap());
    write_inputs(&desk, 10_000);
    let other = |line: String| seconds(desk.0.command("sh").args(["-c", &line]));
    let round = |_| {
        [
            seconds(desk.map_command("--inputs inputs").arg("true")),
            other(format!("xargs -n 1 -P {cores} true <inputs")),
            other(format!("parallel -j {cores} --joblog log true <inputs")),
        ]
    };
    let rounds = Vec::from_iter((0..3).map(round));
    let [own, xargs, parallel] = [0, 1, 2].map(|at| median(rounds.iter().map(|round| round[at]).collect()));
    println!("10,000 runs of true: standin map {own:.2} s, xargs {xargs:.2} s, GNU parallel {parallel:.2} s");
    assert!(own < parallel);
}

#[test]
#[ignore = "make measure"]
fn measure_map_starts_its_first_task() {
    let desk = Desk::new();
    let round = |n| {
        let (started, file) = (Instant::now(), format!("started-{n}"));
        let run = Launcher::start(desk.map_command(&format!("--each file={file}")).arg("touch"));
        poll(Duration::from_secs(10), Duration::from_millis(1), || desk.path(&file).exists().then_some(()))
            .unwrap();
        let took = started.elapsed().as_secs_f64();
        run.exits_with(0);
        took
    };
    println!(
        "from the start of the command to its first task: {:.3} s",
        median((0..ROUNDS).map(round).collect())
    );
}

/// Waits until the command has succeeded.
fn peak_memory(run: &Launcher) -> String {
    let mut peak = String::new();
    poll(Duration::from_hours(1), Duration::from_millis(100), || {
        let status = fs::read_to_string(format!("/proc/{}/status", run.id())).unwrap_or_default();
        peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap_or(&peak).trim().to_owned();
        (!run.is_running()).then_some(())
    });
    run.exits_with(0);
    peak
}

#[test]
#[ignore = "make measure"]
fn measure_map_memory_for_a_large_file() {
    for bytes in [500_000_000_u64, 5_000_000_000] {
        let (desk, started) = (Desk::new(), Instant::now());
        let options = format!("--each bytes={bytes} --output o");
        let peak = peak_memory(&desk.map_shell(&options, r#"head -c "$1" /dev/urandom >"$TASK_OUT/file""#));
        assert_eq!(fs::metadata(desk.path("o/file")).unwrap().len(), bytes);
        println!("a file of {bytes} bytes: {:.0?}, with a peak memory of {peak}", started.elapsed());
    }
}

#[test]
#[ignore = "make measure"]
fn measure_map_memory_for_many_inputs() {
    for count in [100_000, 1_000_000] {
        let desk = Desk::new();
        write_inputs(&desk, count);
        let (started, run) =
            (Instant::now(), Launcher::start(desk.map_command("--inputs inputs").arg("echo")));
        let peak = peak_memory(&run);
        assert!(run.stdout() == desk.read("inputs"));
        println!("{count} runs of echo: {:.0?}, with a peak memory of {peak}", started.elapsed());
    }
}

#[test]
#[ignore = "make measure"]
fn measure_map_work_repeated_after_a_lost_machine() {
    let script = r#"n=$(cat "$TASK_CHECKPOINT" 2>/dev/null || echo 0)
        echo "start $n $PPID" >>log-a
        until [ -e go ]; do
            sleep 0.1; n=$((n + 1)); echo "$n" >>"steps-$PPID"
            [ $((n % 10)) != 0 ] || { echo "$n" >"$TASK_CHECKPOINT.new"; mv "$TASK_CHECKPOINT.new" "$TASK_CHECKPOINT"; }
        done"#;
    let round = |killed_at: usize| {
        let machines = MapMachines::new();
        let (desk, start) = (&machines.desk, |at| machines.start(at, "--each x=a", script));
        let mut processes = [0, 1, 2].map(start);
        let pid = poll(Duration::from_mins(1), Duration::from_millis(10), || {
            desk.path("log-a").exists().then_some(())
        })
        .map(|()| desk.starts("a")[0].1)
        .unwrap();
        let steps =
            || fs::read_to_string(desk.path(format!("steps-{pid}"))).unwrap_or_default().lines().count();
        wait_until("the task has advanced", || steps() >= killed_at);
        let victim = processes.iter().position(|process| process.id() == pid).unwrap();
        machines.destroy(victim, &processes[victim]);
        processes[victim] = start(victim);
        wait_until("the task runs again", || desk.starts("a").len() > 1);
        desk.write("go", "");
        machines.assert_results(processes, "");
        (steps() - desk.starts("a")[1].0 as usize) as f64 / 10.0
    };
    println!(
        "seconds of work repeated, with a checkpoint every second: {:?}",
        [30, 32, 34, 36, 38, 39].map(round)
    );
}
