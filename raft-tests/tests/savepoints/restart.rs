//! What a job's process reads from standard input after it has restarted itself.

use clap::Parser;
use standin::identity::Token;
use standin::job::{Job, Settings};
use standin::savepoint::{Location, OldCluster};
use std::fs::{self, File};
use std::io::Write;
use std::process::Stdio;

use crate::job_process::{Process, Sandbox};
use crate::support::until;

#[derive(Parser)]
struct Arguments {
    #[command(flatten)]
    settings: Settings,
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test: other tests start it as their child process"]
async fn child_process() {
    std::env::var_os("STANDIN_SAVEPOINTS").expect("this is not a test; other tests start it");
    eprintln!("input: {:?}", std::io::read_to_string(std::io::stdin()).ok());
    let job = Job::start_with(Arguments::parse_from(["job"]).settings, |peer| peer).await.unwrap();
    while job.peer().savepoint(crate::support::PATIENCE).await.is_err() {}
    eprintln!("saved");
    std::future::pending().await
}

/// Returns what the first and the second run of the program have read.
async fn inputs_around_a_restore(input: Stdio) -> Vec<String> {
    let (sandbox, store) = (Sandbox::new(), tempfile::tempdir().unwrap());
    let mut command = sandbox.child_test(module_path!());
    command.envs([
        ("STANDIN_LISTEN", "127.0.0.1:0"),
        ("STANDIN_CLIENTS", "off"),
        ("STANDIN_DATA_DIR", "data"),
    ]);
    command.env("STANDIN_TOKEN", Token::generate().unwrap().expose()).env("STANDIN_SAVEPOINTS", store.path());
    let process = Process::spawn(command.env("STANDIN_RECOVER_AFTER", "5s").stdin(input));
    until("the job has a savepoint", || process.stderr().contains("saved\n")).await;
    let location = Location::open(store.path().to_str().unwrap()).unwrap();
    let newest = location.list().await.unwrap().swap_remove(0).name;
    location.restore(&newest, OldCluster::MayBeRunning).await.unwrap();
    let inputs = || {
        let log = process.stderr();
        Vec::from_iter(
            log.split_inclusive('\n')
                .filter_map(|line| Some(line.strip_prefix("input: ")?.strip_suffix('\n')?.to_owned())),
        )
    };
    until("the program has restarted", || inputs().len() == 2).await;
    process.kill();
    inputs()
}

#[tokio::test]
async fn a_file_is_read_again_and_a_consumed_pipe_is_an_error_instead_of_empty() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, "lines").unwrap();
    let (reader, mut writer) = std::io::pipe().unwrap();
    writer.write_all(b"lines").unwrap();
    drop(writer);
    let (from_file, from_pipe) = tokio::join!(
        inputs_around_a_restore(File::open(&file).unwrap().into()),
        inputs_around_a_restore(reader.into())
    );
    assert_eq!(from_file, [r#"Some("lines")"#; 2]);
    assert_eq!(from_pipe, [r#"Some("lines")"#, "None"]);
}
