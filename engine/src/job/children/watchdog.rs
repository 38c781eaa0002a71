//! A shell that kills this process's children when its input closes, which happens however this process ends.

use rustix::process::Pid;
use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use super::marks;

/// It reads `+ ID` for a new process group and `- ID` for one that has ended. Its arguments are the marks' owner,
/// and names of the owner's variables with their number.
///
/// A process that was being forked while its parent's mark was confirmed still has the provisional limit. As in
/// `marks`, it belongs to another thread if it has kept most of those variables.
///
/// After the main thread of a process has exited, only its other threads show the environment. They are read first,
/// because they may be short-lived.
const SCRIPT: &str = r#"trap '' HUP INT TERM
groups=' '
while read -r change id; do
    case $change$groups in
    +*) groups="$groups$id " ;;
    *" $id "*) groups="${groups%%" $id "*} ${groups#*" $id "}" ;;
    esac
done
for id in $groups; do kill -s KILL -- "-$id"; done
read -r own _ </proc/self/stat && [ "$own" = $$ ] || exit
for _ in 1 2 3 4 5; do
    files='/proc/[0-9]*/environ /proc/[0-9]*/limits'
    for file in $(grep -l -s '^State:.Z' /proc/[0-9]*/status); do files="${file%/*}/task/*/environ $files"; done
    marked=$(grep -l -s -e "TASK_MARK_$1=" -e "^Max file locks  *$1" $files)
    for file in $(grep -l -s "^Max file locks  *1$1" /proc/[0-9]*/limits); do
        variables=$(tr '\0' '\n' <"${file%/*}/environ") || continue
        kept=$(printf '%s\n' "$variables" | cut -d = -f 1 | grep -c -x -F -e "$2")
        [ $((${kept:-$3} * 2)) -gt "$3" ] || marked="$marked $file"
    done
    [ -n "$marked" ] || break
    for file in $marked; do id=${file#/proc/} && kill -s KILL "${id%%/*}"; done
done"#;
/// How many names of variables the script receives at most, because the length of an argument is limited.
const SAMPLED_VARIABLES: usize = 200;

fn script_command(owner: &str) -> Command {
    let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    let names = Vec::from_iter(names.take(SAMPLED_VARIABLES));
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", SCRIPT, "standin-watchdog", owner, &names.join("\n"), &names.len().to_string()]);
    shell
}

pub(super) struct ChildWatchdog(Child);

impl ChildWatchdog {
    pub(super) fn start() -> io::Result<Self> {
        let mut shell = script_command(&marks::owner().to_string());
        // Its own group keeps it alive when that of this process is killed.
        shell.env_clear().current_dir("/").process_group(0);
        shell.envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        let started = shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        let explain =
            |e: io::Error| io::Error::new(e.kind(), format!("cannot start /bin/sh to watch it: {e}"));
        let shell = started.map_err(explain)?;
        // If this process is itself a task's child, the end of that task must leave the shell to do its work.
        marks::set_limit(Pid::from_child(&shell), None);
        Ok(Self(shell))
    }

    /// Fails if the shell has been killed.
    pub(super) fn report(&mut self, group: Pid, is_running: bool) -> io::Result<()> {
        let line = format!("{} {}\n", if is_running { '+' } else { '-' }, group.as_raw_pid());
        self.0.stdin.as_mut().ok_or(io::ErrorKind::BrokenPipe)?.write_all(line.as_bytes())
    }
}

impl Drop for ChildWatchdog {
    /// Closes the input, and waits until the shell has killed the children.
    fn drop(&mut self) {
        drop(self.0.wait());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(target_os = "linux")]
    fn the_variable_identifies_a_process_whose_main_thread_has_exited() {
        use crate::job::children::tests::{WITHOUT_MAIN_THREAD, reported_id};

        // No real owner starts with a zero, so the script finds no child of another test.
        let owner = format!("0{}", std::process::id());
        let mut python = Command::new("python3");
        python.args(["-c", WITHOUT_MAIN_THREAD]).env(format!("TASK_MARK_{owner}"), "0");
        let mut daemon = python.stdout(Stdio::piped()).spawn().unwrap();
        reported_id(daemon.stdout.as_mut().unwrap());
        script_command(&owner).output().unwrap();
        assert_eq!(daemon.wait_with_output().unwrap().stdout, b"");
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn the_provisional_limit_identifies_only_a_process_that_has_cleared_its_variables() {
        let owner = format!("{:09}", std::process::id());
        let start = |command: &mut Command| {
            let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
            // A process shows no variables until its `exec` is complete.
            std::io::Write::write_all(process.stdin.as_mut().unwrap(), b"\n").unwrap();
            std::io::Read::read_exact(process.stdout.as_mut().unwrap(), &mut [0]).unwrap();
            marks::set_limit(Pid::from_child(&process), format!("1{owner}000000000").parse().ok());
            process
        };
        let mut daemon = start(Command::new("/bin/cat").env_clear());
        let mut bystander = start(&mut Command::new("/bin/cat"));
        script_command(&owner).output().unwrap();
        assert!(!daemon.wait().unwrap().success());
        assert!(bystander.wait().unwrap().success());
    }
}
