//! Everything that `standin map --hosts` prints on standard error, apart from what depends on the machine's speed.

use super::Lab;
use super::map::StoppedAtEnd;
use crate::job_process::wait_until;
use crate::run::Launcher;

const SCRIPT: &str = r#"if [ "$1" = b ] && [ ! -e "$GATES/fixed" ]; then echo "bad header" >&2; exit 3; fi"#;

/// Replaces what differs between runs: hosts, ids, paths and the printed command line.
fn transcript(run: &Launcher, status: i32) -> String {
    let word = |word: &str| match word.trim_end_matches([';', ',']) {
        id if id.len() == 12 && id.bytes().all(|digit| digit.is_ascii_hexdigit()) => word.replace(id, "ID"),
        path if path.starts_with('/') => word.replace(path, "PATH"),
        host if host.starts_with('[') && !host.starts_with("[x=") => word.replace(host, "[HOST]"),
        _ => word.into(),
    };
    let line = |line: &str| match line {
        _ if line.starts_with("  ") && line.contains(" --hosts ") => "  COMMAND\n".into(),
        _ if line.starts_with("standin: map: ") && line.contains(" done") => String::new(),
        _ if ["is much slower", "does not respond", "still sending"].iter().any(|it| line.contains(it)) => {
            String::new()
        }
        _ => Vec::from_iter(line.split(' ').map(word)).join(" ") + "\n",
    };
    run.ends(status, &[]).trim_start().lines().map(line).collect()
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_a_failure_a_resume_and_a_success_report_each_thing_once() {
    let StoppedAtEnd(lab) = &mut StoppedAtEnd(Lab::new());
    let map = |options: &str| lab.map(&format!("--each x=a,b,c {options}"), &["--shell", SCRIPT]);
    let failure = "\
standin: starting a new job on 3 hosts; its id is ID; to inspect it: standin status --job ID
standin: [HOST] an attempt failed: task 1, x=b: bash exited with status 3: bad header
standin: 1 of 3 tasks failed:
  1: x=b
standin: the job has failed: 2 tasks done, 1 failed; to see a task's standard error: standin tasks 1 --job ID
standin: the job's data stays on the hosts, because the run has not succeeded. To continue, run:
  COMMAND
";
    assert_eq!(transcript(&map("--log-dir logs"), 70), failure);
    assert_eq!(lab.desk.logged_attempts().iter().filter(|row| row.ends_with("status 3")).count(), 3);
    lab.desk.write("fixed", "");
    let resume = "\
standin: resuming the job of an earlier run on 3 hosts, with its stored results; its id is ID; to inspect it: standin \
status --job ID
[HOST] standin: map: 2 reused, 1 to retry
standin: 1 task has started more than once; check any files outside {out}:
  1: x=b
standin: the job has finished: 3 tasks done (2 reused, 1 repeated); the log is in PATH
";
    assert_eq!(transcript(&map(""), 0), resume);
    let success = "\
standin: starting a new job on 3 hosts; its id is ID; to inspect it: standin status --job ID
standin: the job has finished: 3 tasks done; the log is in PATH
";
    assert_eq!(transcript(&map(""), 0), success);
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_a_lost_host_has_one_name() {
    let StoppedAtEnd(lab) = &mut StoppedAtEnd(Lab::new());
    let script = r#"touch "$GATES/runs-$1"; until [ -e "$GATES/go" ]; do sleep 0.1; done"#;
    let run = lab.map("--each x=a,b,c -j 1", &["--shell", script]);
    lab.desk.wait_for_files(&["runs-a", "runs-b", "runs-c"]);
    run.expect("0/3 done, 3 running", 1);
    lab.destroy(0);
    run.expect("restarting it", 1);
    lab.boot(0);
    wait_until("its process runs", || lab.processes("map-host").len() == 3);
    lab.desk.write("go", "");
    let text = transcript(&run, 0);
    let mut lines = Vec::from_iter(text.lines());
    let summary = "standin: the job has finished: 3 tasks done (1 repeated), lost [HOST]; the log is in PATH";
    assert_eq!(lines.last(), Some(&summary), "{text}");
    lines.sort_unstable();
    assert!(!text.contains("node-") && lines.windows(2).all(|pair| pair[0] != pair[1]), "{text}");
}
