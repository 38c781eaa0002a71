//! `Task::command`, with real processes. The tests of `standin map` cover timeouts and the death of the peer.

use standin::job::{self, Job};
use standin::testing::Cluster;
use std::path::Path;
use std::process::Command;

use crate::support::until;

fn shell(job: &Job, name: &str, script: String) -> job::Map<(Vec<u8>, usize)> {
    let stage = job.run(name, [script], |script, task| {
        let output = task.command(Command::new("sh").args(["-c", script]))?;
        Ok((output.stdout, output.stderr.len()))
    });
    stage.attempts(1)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_returns_its_output_or_its_error_and_ends_with_its_stage() {
    let mut cluster = Cluster::start(1, job::kinds).await.unwrap();
    let job = Job::on(cluster.peer(0).clone()).await.unwrap();
    let noisy = shell(&job, "noisy", "head -c 1000000 /dev/zero >&2; cat; head -c 200000 /dev/zero".into());
    assert_eq!(noisy.await.unwrap(), [(vec![0; 200_000], 64 << 10)]);

    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("pid");
    let pid = || std::fs::read_to_string(&file).ok().filter(|pid| pid.ends_with('\n'));
    let script = format!("trap '' TERM; setsid sleep 600 & echo $! >'{}'; wait", file.display());
    tokio::select! {
        ended = shell(&job, "dropped", script).into_future() => panic!("{ended:?}"),
        () = until("the command has started", || pid().is_some()) => {}
    }
    let arguments = Path::new("/proc").join(pid().unwrap().trim()).join("cmdline");
    until("its descendant has ended", || std::fs::read(&arguments).unwrap_or_default().is_empty()).await;

    let error = shell(&job, "failing", "seq 100000 >&2; exit 3".into()).await.unwrap_err().to_string();
    assert!(error.contains("sh exited with status 3: ") && error.ends_with("100000"), "{error}");
    cluster.shutdown().await;
}
