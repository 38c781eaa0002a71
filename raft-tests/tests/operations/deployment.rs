//! The scripts and units in examples/deploy: what they do, and that their programs take them.

use standin::job::JobError;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tempfile::TempDir;

use crate::support::PATIENCE;

pub fn example(path: &str) -> PathBuf {
    std::env::current_dir().unwrap().join("../examples/deploy").join(path)
}

fn read(path: &str) -> String {
    fs::read_to_string(example(path)).unwrap()
}

/// A folder with programs that write down how they are called, instead of those that the scripts mean.
struct Stage {
    dir: TempDir,
}

impl Stage {
    fn new(programs: &[(&str, &str)]) -> Self {
        let this = Self { dir: tempfile::tempdir().unwrap() };
        for (name, body) in programs {
            let path = this.path(name);
            fs::write(&path, format!("#!/bin/sh\necho \"{name} $*\" >>\"$CALLS\"\n{body}\n")).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
        }
        this
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn command(&self, script: &str, arguments: &[&str]) -> Command {
        let path = format!("{}:{}", self.dir.path().display(), std::env::var("PATH").unwrap());
        let mut command = Command::new(example(script));
        command.args(arguments).current_dir(self.dir.path()).stderr(Stdio::null());
        command.env_clear().env("PATH", path).env("CALLS", self.path("calls")).env("EVERY", "0.01");
        command.envs([("SLURM_JOB_ID", "7"), ("SLURM_JOB_NODELIST", "n[1-2]"), ("SLURM_NNODES", "2")]);
        command.env("SHARED", self.path("shared"));
        command
    }

    fn start(&self, script: &str, arguments: &[&str]) -> Child {
        self.command(script, arguments).spawn().unwrap()
    }

    fn calls(&self) -> String {
        fs::read_to_string(self.path("calls")).unwrap_or_default()
    }

    fn wait_for(&self, what: &str) {
        wait_until(what, || self.calls().contains(what));
    }
}

#[expect(clippy::disallowed_methods, reason = "processes are waited for from outside of any runtime")]
fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let end = Instant::now() + PATIENCE;
    while !condition() {
        assert!(Instant::now() < end, "not in time: {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Its exit status.
fn end_of(mut child: Child) -> Option<i32> {
    let mut status = None;
    wait_until("the script ends", || {
        status = child.try_wait().unwrap();
        status.is_some()
    });
    status.unwrap().code()
}

#[test]
fn a_machine_is_drained_when_notice_is_given_and_not_before() {
    let stage = Stage::new(&[("standin", "exit 3"), ("looked", "test -e given")]);
    let notice = stage.path("notice");
    let by_file = stage.start("spot/drain-on-notice", &["--file", notice.to_str().unwrap()]);
    let by_command = stage.start("spot/drain-on-notice", &["looked", "at it"]);
    stage.wait_for("looked at it\nlooked at it\n");
    assert!(!stage.calls().contains("standin"));
    fs::write(notice, "").unwrap();
    assert_eq!(end_of(by_file), Some(3), "it ends as the command does");
    assert_eq!(stage.calls().matches("standin drain --within 110s\n").count(), 1);
    fs::write(stage.path("given"), "").unwrap();
    end_of(by_command);
    assert_eq!(stage.calls().matches("standin drain --within 110s\n").count(), 2);
    for wrong in [&[][..], &["--file"], &["no-such-command"]] {
        assert_eq!(end_of(stage.start("spot/drain-on-notice", wrong)), Some(2), "{wrong:?}");
    }
}

#[test]
fn the_unit_is_stopped_after_a_notice_even_if_the_drain_fails() {
    let stage = Stage::new(&[("standin", "exit 1"), ("systemctl", "")]);
    let mut script = stage.command("spot/drain-on-notice", &["--stop", "worker", "true"]);
    assert_eq!(end_of(script.env("WITHIN", "9s").spawn().unwrap()), Some(0));
    assert_eq!(stage.calls(), "standin drain --within 9s\nsystemctl stop worker\n");
}

/// What a mock metadata service answers to a request for its notice, and how often it has done so.
struct Notice {
    /// `None` is answered with status 404.
    body: Option<&'static str>,
    polls: usize,
}

/// Serves the metadata of all three providers on loopback, and returns its URL. It requires their documented headers.
fn mock_metadata(notice: Arc<Mutex<Notice>>) -> String {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let respond = move |request: &[String]| {
        let is = |line: &str, header: &str| {
            request.first().is_some_and(|first| first.starts_with(line))
                && request.iter().any(|line| line.replace(": ", ":").starts_with(header))
        };
        if is("PUT /latest/api/token ", "X-aws-ec2-metadata-token-ttl-seconds:") {
            Some("session")
        } else if is("GET /metadata/instance/compute/name?api-version=", "Metadata:true") {
            Some("pool_1")
        } else if is("GET /latest/meta-data/spot/instance-action ", "X-aws-ec2-metadata-token:session")
            || is("GET /computeMetadata/v1/instance/preempted ", "Metadata-Flavor:Google")
            || is("GET /metadata/scheduledevents?api-version=2020-07-01 ", "Metadata:true")
        {
            let mut notice = notice.lock().unwrap();
            notice.polls += 1;
            notice.body
        } else {
            None
        }
    };
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let request: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            let (status, body) = respond(&request).map_or(("404 Not Found", ""), |body| ("200 OK", body));
            drop(write!(stream, "HTTP/1.0 {status}\r\nContent-Length: {}\r\n\r\n{body}", body.len()));
        }
    });
    url
}

#[test]
#[ignore = "make test-all: needs curl"]
fn needs_curl_each_providers_notice_starts_a_drain_that_fits_its_period() {
    let other_events = r#"{"DocumentIncarnation": 2, "Events": [
        {"EventType": "Preempt", "Resources": ["pool_10"]}, {"EventType": "Freeze", "Resources": ["pool_1"]}]}"#;
    let eviction = r#"{"Events": [{"EventType": "Preempt", "Resources": ["pool_0", "pool_1"]}]}"#;
    for (provider, harmless, given, within) in [
        ("--aws", &[None][..], r#"{"action": "terminate", "time": "2030-01-01T08:22:00Z"}"#, "110s"),
        ("--gcp", &[None, Some("FALSE")], "TRUE", "25s"),
        ("--azure", &[None, Some(""), Some(r#"{"Events": []}"#), Some(other_events)], eviction, "25s"),
    ] {
        let stage = Stage::new(&[("standin", "")]);
        let notice = Arc::new(Mutex::new(Notice { body: None, polls: 0 }));
        let mut script = stage.command("spot/drain-on-notice", &[provider]);
        let script = script.env("METADATA_URL", mock_metadata(notice.clone())).spawn().unwrap();
        for &body in harmless {
            *notice.lock().unwrap() = Notice { body, polls: 0 };
            wait_until("two polls", || notice.lock().unwrap().polls >= 2 || !stage.calls().is_empty());
            assert_eq!(stage.calls(), "", "{provider}: {body:?}");
        }
        notice.lock().unwrap().body = Some(given);
        assert_eq!(end_of(script), Some(0));
        assert_eq!(stage.calls(), format!("standin drain --within {within}\n"));
    }
}

/// Mocks of Slurm's commands, for one task. raft-tests/command/deployment/slurm.sh uses the real ones.
fn slurm(program: &str) -> Stage {
    Stage::new(&[
        ("scontrol", "test \"$1\" != show || printf 'n1\\nn2\\n'"),
        ("squeue", "cat state"),
        ("srun", "shift 2; SLURM_PROCID=0 exec \"$@\""),
        ("standin", "echo secret"),
        ("sleep", ""),
        ("program", program),
    ])
}

#[test]
fn a_batch_job_is_requeued_after_sigterm_unless_it_was_cancelled() {
    let stage = slurm("kill -TERM $PPID; exit 143");
    for (state, status, is_requeued) in [("COMPLETING", 143, false), ("RUNNING", 0, true)] {
        fs::write(stage.path("state"), state).unwrap();
        assert_eq!(end_of(stage.start("slurm/job.sbatch", &["program"])), Some(status));
        assert_eq!(stage.calls().ends_with("scontrol requeue 7\n"), is_requeued, "{}", stage.calls());
    }
    assert_eq!(stage.calls().matches("standin token new").count(), 1, "a requeued job keeps its token");
}

#[test]
fn a_batch_job_restarts_a_crashed_peer_and_reports_the_outcome() {
    // The program's status, the script's status, and how often the program runs.
    for (status, reported, runs) in [("0", 0, 1), ("70", 70, 1), ("2", 1, 1), ("137", 1, 6)] {
        let stage =
            slurm("echo \"$STANDIN_CONTACTS $STANDIN_PEERS $STANDIN_JOB_EXIT_STATUS\" >>runs; exit \"$1\"");
        assert_eq!(end_of(stage.start("slurm/job.sbatch", &["program", status])), Some(reported), "{status}");
        assert_eq!(
            fs::read_to_string(stage.path("runs")).unwrap(),
            "n1,n2 2 true\n".repeat(runs),
            "{status}"
        );
        assert!(!stage.calls().contains("requeue"), "{}", stage.calls());
    }
}

#[test]
fn a_batch_job_ends_when_all_peers_have_given_up_and_another_job_resumes_it() {
    let stage = slurm("echo \"$STANDIN_GIVE_UP_AFTER $STANDIN_DATA_DIR\" >>runs; exit \"$1\"");
    let script = stage.start("slurm/job.sbatch", &["program", "69"]);
    stage.wait_for("sleep 1\nsleep 1\n");
    fs::write(stage.path("shared/data/7/allocation-7-0.idle-worker-1"), "").unwrap();
    assert_eq!(end_of(script), Some(69));
    for (earlier, status) in [("6", 2), ("7", 0)] {
        let mut script = stage.command("slurm/job.sbatch", &["program", "0"]);
        assert_eq!(
            end_of(script.envs([("SLURM_JOB_ID", "8"), ("RESUME", earlier)]).spawn().unwrap()),
            Some(status)
        );
    }
    let run = format!("30m {}\n", stage.path("shared/data/7/worker-0").display());
    assert_eq!(fs::read_to_string(stage.path("runs")).unwrap(), run.repeat(2));
}

#[test]
fn the_unit_runs_its_hook_only_after_the_program_has_given_up() {
    let (unit, stage) = (read("systemd/worker.service"), Stage::new(&[("on-give-up", "")]));
    let hook = unit.lines().find_map(|line| line.strip_prefix("ExecStopPost=+/bin/sh -c ")).unwrap();
    let hook = hook.trim_matches('\'').replace("$$", "$").replace("/etc/standin", ".");
    for (status, calls) in [("0", 0), ("KILL", 0), ("69", 1)] {
        let mut shell = Command::new("sh");
        shell.args(["-c", &hook]).env("EXIT_STATUS", status).env("CALLS", stage.path("calls"));
        assert!(shell.current_dir(stage.dir.path()).status().unwrap().success());
        assert_eq!(stage.calls().lines().count(), calls);
    }
}

#[test]
fn a_batch_job_uses_certificates_if_there_are_any() {
    let stage = slurm("echo \"$STANDIN_IDENTITY,$STANDIN_TOKEN_FILE\" >credentials");
    let shared = stage.path("shared").display().to_string();
    for expected in [format!(",{shared}/data/7/token\n"), format!("{shared}/identity/worker-0,\n")] {
        assert_eq!(end_of(stage.start("slurm/job.sbatch", &["program"])), Some(0));
        assert_eq!(fs::read_to_string(stage.path("credentials")).unwrap(), expected);
        fs::create_dir_all(stage.path("shared/identity")).unwrap();
    }
}

#[test]
fn the_unit_restarts_only_after_a_local_error_and_drains_only_a_running_peer() {
    let unit = read("systemd/worker.service");
    let value = |key: &str| unit.lines().find_map(|line| line.strip_prefix(key)).unwrap();
    let lists =
        |key: &str, error: &JobError| value(key).split(' ').any(|n| n.parse() == Ok(error.exit_status()));
    assert_eq!((value("Restart="), value("Environment=STANDIN_JOB_EXIT_STATUS=")), ("on-failure", "true"));
    for (error, is_success, is_final) in [
        (JobError::Drained, true, false),
        (JobError::Signal("SIGINT"), true, false),
        (JobError::Signal("SIGTERM"), true, false),
        (JobError::Failed(String::new()), false, true),
        (JobError::GaveUp(String::new()), false, true),
        (JobError::Codec(String::new()), false, false),
    ] {
        assert_eq!(lists("SuccessExitStatus=", &error), is_success, "{error}");
        assert_eq!(lists("RestartPreventExitStatus=", &error), is_final, "{error}");
    }

    let stage = Stage::new(&[("standin", "")]);
    let stop =
        value("ExecStop=-/bin/sh -c ").trim_matches('\'').replace("$$", "$").replace("/usr/local/bin", ".");
    for (pid, calls) in [("", ""), ("7", "standin drain --within 2m\n")] {
        let mut shell = Command::new("sh");
        shell.args(["-c", &stop]).env("MAINPID", pid).env("CALLS", stage.path("calls"));
        shell.env("WITHIN", value("Environment=WITHIN="));
        assert!(shell.current_dir(stage.dir.path()).status().unwrap().success());
        assert_eq!(stage.calls(), calls);
    }
}

/// Runs a checker on files, and returns whether it succeeded and what it printed.
fn check(checker: &str, arguments: &[&str], files: &[PathBuf]) -> (bool, String) {
    let output = Command::new(checker).args(arguments).args(files).output();
    let output = output.unwrap_or_else(|e| panic!("{checker} does not start: {e}"));
    (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

#[test]
#[ignore = "make test-all: needs systemd"]
fn needs_systemd_the_unit_is_valid() {
    // Neither the programs nor the user are on this machine.
    let unit = read("systemd/worker.service").replace("/usr/local/bin/your-program", "/bin/true");
    let unit = unit.replace("/usr/local/bin/standin", "/bin/true").replace("User=standin\n", "");
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("worker.service");
    fs::write(&path, unit).unwrap();
    let verify = || check("systemd-analyze", &["verify", "--man=no"], std::slice::from_ref(&path));
    assert_eq!(verify(), (true, String::new()));
    let watcher = dir.path().join("drain-on-notice@gcp.service");
    let unit =
        read("systemd/drain-on-notice@.service").replace("/usr/local/bin/drain-on-notice", "/bin/true");
    fs::write(&watcher, unit).unwrap();
    assert_eq!(check("systemd-analyze", &["verify", "--man=no"], &[watcher]), (true, String::new()));
    fs::write(&path, "[Service]\nExecStart=/bin/true\nTimeoutStopSec=soon\n").unwrap();
    assert!(verify().1.contains("ignoring: soon"), "a fault is found");
}

#[test]
#[ignore = "make test-all: needs shellcheck"]
fn needs_shellcheck_scripts_have_no_usual_faults() {
    let scripts = ["spot/drain-on-notice", "slurm/job.sbatch", "systemd/install"].map(example);
    assert_eq!(check("shellcheck", &[], &scripts), (true, String::new()));
}

/// Cluster `a` is healthy. All peers of `b` are down, `c` has no lease, and service discovery has dropped those of `d`.
const ALERT_TESTS: &str = r#"
rule_files: [rules.yaml]
tests:
  - interval: 1m
    input_series:
      - { series: 'up{job="standin-a", instance="1"}', values: 1x20 }
      - { series: 'up{job="standin-a", instance="replaced"}', values: 1x4 stale }
      - { series: 'standin_lease_held{job="standin-a"}', values: 1x20 }
      - { series: 'standin_spare_machines{job="standin-a"}', values: 1x20 }
      - { series: 'up{job="standin-b", instance="1"}', values: 0x20 }
      - { series: 'standin_lease_held{job="standin-c"}', values: 0x20 }
      - { series: 'standin_spare_machines{job="standin-c"}', values: 0x20 }
      - { series: 'up{job="standin-d", instance="1"}', values: 1x4 stale }
      - { series: 'standin_savepoints_failing{job="standin-e"}', values: 1x20 }
      - { series: 'standin_savepoint_age_seconds{job="standin-e"}', values: 1000+60x20 }
      - { series: 'standin_blocked_seconds{job="standin-e", kind="disk"}', values: 10+60x20 }
    alert_rule_test:
      - { eval_time: 15m, alertname: Blocked, exp_alerts: [exp_labels: { job: standin-e, kind: disk }] }
      - { eval_time: 15m, alertname: SavepointsFailing, exp_alerts: [exp_labels: { job: standin-e }] }
      - { eval_time: 15m, alertname: SavepointOld, exp_alerts: [exp_labels: { job: standin-e }] }
      - { eval_time: 15m, alertname: PeerDown, exp_alerts: [exp_labels: { job: standin-b, instance: "1" }] }
      - { eval_time: 15m, alertname: NoLease, exp_alerts: [exp_labels: { job: standin-c }] }
      - { eval_time: 15m, alertname: NoSpareMachine, exp_alerts: [exp_labels: { job: standin-c }] }
      - { eval_time: 15m, alertname: ClusterGone, exp_alerts: [exp_labels: { job: standin-d }] }
"#;

#[test]
#[ignore = "make test-all: needs promtool"]
fn needs_promtool_the_documented_alerts_fire_for_an_outage_of_one_cluster_among_several() {
    let page = read("../../docs/operate/metrics.md");
    let (rules, _) = page.split_once("```yaml\n").unwrap().1.split_once("```").unwrap();
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("rules.yaml"), rules).unwrap();
    fs::write(dir.path().join("tests.yaml"), ALERT_TESTS).unwrap();
    let (passed, output) = check("promtool", &["test", "rules"], &[dir.path().join("tests.yaml")]);
    assert!(passed, "{output}");
}
