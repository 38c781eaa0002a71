//! A round in which an operator does his chores to real processes.

use std::path::Path;
use std::process::Command;

#[test]
fn real_processes_keep_every_promise_to_an_operator_and_notice_a_hung_disk() {
    let out = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("operator-{}", std::process::id()));
    drop(std::fs::remove_dir_all(&out));
    let run = Command::new(env!("CARGO_BIN_EXE_chaos"))
        .args(["run", "--minutes", "1.5", "--seed", "1", "--json", "--out"])
        .arg(&out)
        .output()
        .unwrap();
    assert!(run.status.success(), "{run:?}");
    let summary: serde_json::Value = serde_json::from_slice(&run.stdout).unwrap();
    for chore in ["empty mount", "paused clock", "scale-down to one", "all new addresses", "newcomer"] {
        assert!(summary["faults"][chore].as_u64() > Some(0), "no {chore}: {summary}");
    }
    let events = std::fs::read_to_string(out.join("events.jsonl")).unwrap();
    assert!(events.contains("disk_hangs"), "no peer noticed: {summary}");
    std::fs::remove_dir_all(out).unwrap();
}
