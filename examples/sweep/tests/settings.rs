//! Processes with certificates and one settings file, as on machines of their own.

#[path = "../../processes.rs"]
mod processes;

use standin::id::NodeId;
use standin::identity::Authority;

#[test]
fn all_machines_may_have_the_same_settings_file() {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::create("sweeps").unwrap();
    let port = processes::job_process::reserved_port().port();
    // Each of these addresses is this machine.
    let hosts: Vec<String> = (1..=3).map(|n| format!("127.0.0.{n}:{port}")).collect();
    let sweep = processes::Program::new(env!("CARGO_BIN_EXE_sweep"));
    let start = |(n, host): (usize, &String)| {
        let own = dir.path().join(n.to_string());
        authority.issue(&NodeId::new(format!("w{n}")).unwrap()).unwrap().save(own.join("identity")).unwrap();
        let text =
            format!("identity = 'identity'\r\ndata-dir = 'data'\r\npeers = 3\r\ncontacts = {hosts:?}\r\n");
        std::fs::write(own.join("standin.toml"), format!("\u{feff}{text}")).unwrap();
        sweep.start_in(&own, &[("STANDIN_LISTEN", host)])
    };
    let all: Vec<_> = hosts.iter().enumerate().map(start).collect();
    let ends: Vec<String> = all.iter().map(processes::result).collect();
    assert!(ends[0].starts_with("Some((Parameters") && ends.iter().all(|end| *end == ends[0]), "{ends:?}");
}

#[test]
fn the_help_is_written_for_the_command_line() {
    let help = std::process::Command::new(env!("CARGO_BIN_EXE_sweep")).arg("--help").output().unwrap();
    let help = String::from_utf8(help.stdout).unwrap();
    assert!(help.starts_with("Runs one process of a job") && help.contains("--data-dir"), "{help}");
    assert!(!help.contains("```"), "{help}");
}
