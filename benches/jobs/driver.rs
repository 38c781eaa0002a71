//! Runs steps on a standin cluster of real processes, as `contenders/common.py` does for Ray and Dask.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use standin::identity::Token;
use tempfile::{NamedTempFile, TempDir};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

use crate::Fallible;
use crate::peer::Order;
use crate::work::{COUNT, MACHINES, PAUSE, Record, Step, Work};

struct Machine {
    process: Child,
    orders: ChildStdin,
    answers: Lines<BufReader<ChildStdout>>,
    _data: TempDir,
}

impl Machine {
    async fn send(&mut self, order: &Order) -> Fallible<()> {
        Ok(self.orders.write_all((serde_json::to_string(order)? + "\n").as_bytes()).await?)
    }

    async fn answer(&mut self) -> Fallible<u64> {
        Ok(self.answers.next_line().await?.ok_or("a peer has exited")?.parse()?)
    }

    async fn ask(&mut self, order: &Order) -> Fallible<u64> {
        self.send(order).await?;
        self.answer().await
    }
}

struct Cluster {
    token: Token,
    /// The network namespace is new, so every port is free.
    ports: [usize; MACHINES],
    machines: Vec<Machine>,
}

fn node(index: usize) -> String {
    format!("machine-{index}")
}

impl Cluster {
    fn start() -> Fallible<Self> {
        let ports = std::array::from_fn(|index| 7400 + index);
        let mut cluster = Self { token: Token::generate()?, ports, machines: Vec::new() };
        cluster.machines =
            (0..MACHINES).map(|index| cluster.start_machine(index)).collect::<Fallible<_>>()?;
        Ok(cluster)
    }

    fn start_machine(&self, index: usize) -> Fallible<Machine> {
        let data = tempfile::tempdir()?;
        let addresses = self.ports.map(|port| format!("127.0.0.1:{port}"));
        let mut process = Command::new(std::env::current_exe()?)
            .args(["peer", "--node", &node(index), "--peers", &MACHINES.to_string(), "--clients", "off"])
            .args(["--listen", &addresses[index], "--contacts", &addresses.join(","), "--data-dir"])
            .arg(data.path())
            .env("STANDIN_TOKEN", self.token.expose())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let (orders, answers) = process.stdin.take().zip(process.stdout.take()).ok_or("no pipes")?;
        Ok(Machine { process, orders, answers: BufReader::new(answers).lines(), _data: data })
    }

    /// Kills a machine, and starts one with an empty data directory at another address.
    fn replace(&mut self, index: usize) -> Fallible<()> {
        self.machines[index].process.start_kill()?;
        self.ports[index] += MACHINES;
        self.machines[index] = self.start_machine(index)?;
        Ok(())
    }

    /// Waits until every process considers the cluster complete, and returns the leader.
    async fn settle(&mut self) -> Fallible<usize> {
        loop {
            let mut leaders = Vec::new();
            for (index, machine) in self.machines.iter_mut().enumerate() {
                if machine.ask(&Order::Settle).await? == 1 {
                    leaders.push(index);
                }
            }
            if let [leader] = leaders[..] {
                return Ok(leader);
            }
        }
    }

    async fn measure(&mut self, name: String, step: Step) -> Fallible<Record> {
        let leader = self.settle().await?;
        let victim = if step.work.kills_leader() { leader } else { (leader + 1) % MACHINES };
        if step.work.is_recovery() {
            self.recover(name, step, victim, (leader + 2) % MACHINES).await
        } else if matches!(step.work, Work::Long | Work::PauseWorker) {
            self.long_task(name, step).await
        } else {
            let loses_machine = matches!(step.work, Work::LoseWorker | Work::LoseLeader);
            self.job(name, step, loses_machine.then_some(victim)).await
        }
    }

    async fn recover(&mut self, name: String, step: Step, victim: usize, caller: usize) -> Fallible<Record> {
        let create = Order::Create { name: name.clone(), home: node(victim) };
        if self.machines[caller].ask(&create).await? != COUNT {
            return Err("the counter is wrong before the kill".into());
        }
        tokio::time::sleep(Duration::from_millis(step.size)).await;
        let killed = Instant::now();
        self.replace(victim)?;
        let result = self.machines[caller].ask(&Order::Read { name }).await?;
        Ok(Record { seconds: killed.elapsed().as_secs_f64(), result: Some(result) })
    }

    /// The job ends when every process that was not killed has its result.
    async fn job(&mut self, name: String, step: Step, victim: Option<usize>) -> Fallible<Record> {
        let order = Order::Run { name, step };
        let started = Instant::now();
        for machine in &mut self.machines {
            machine.send(&order).await?;
        }
        if let Some(victim) = victim {
            tokio::time::sleep(step.kill_after()).await;
            self.replace(victim)?;
            self.machines[victim].send(&order).await?;
        }
        let mut results = Vec::new();
        for index in (0..MACHINES).filter(|index| Some(*index) != victim) {
            results.push(self.machines[index].answer().await?);
        }
        let seconds = started.elapsed().as_secs_f64();
        if let Some(victim) = victim {
            results.push(self.machines[victim].answer().await?);
        }
        record(seconds, results)
    }

    async fn long_task(&mut self, name: String, step: Step) -> Fallible<Record> {
        let pid_file = NamedTempFile::new()?;
        let order = Order::RunLong { name, steps: step.size, pid_file: pid_file.path().into() };
        let started = Instant::now();
        for machine in &mut self.machines {
            machine.send(&order).await?;
        }
        if step.work == Work::PauseWorker {
            tokio::time::sleep(step.pause_after()).await;
            let pid = std::fs::read_to_string(&pid_file)?;
            signal("STOP", &pid).await?;
            tokio::time::sleep(PAUSE).await;
            signal("CONT", &pid).await?;
        }
        let mut results = Vec::new();
        for machine in &mut self.machines {
            results.push(machine.answer().await?);
        }
        record(started.elapsed().as_secs_f64(), results)
    }
}

async fn signal(name: &str, pid: &str) -> Fallible<()> {
    let status = Command::new("sh").args(["-c", r#"kill -s "$0" "$1""#, name, pid]).status().await?;
    status.success().then_some(()).ok_or_else(|| format!("cannot send SIG{name} to process {pid}").into())
}

fn record(seconds: f64, mut results: Vec<u64>) -> Fallible<Record> {
    results.dedup();
    match results[..] {
        [result] => Ok(Record { seconds, result: Some(result) }),
        _ => Err(format!("the processes have different results: {results:?}").into()),
    }
}

/// Runs the steps, and writes a line for each to the file `records`.
pub async fn drive(steps: &[Step], records: &Path) -> Fallible<()> {
    let (mut cluster, mut records) = (Cluster::start()?, File::create(records)?);
    for (number, step) in steps.iter().enumerate() {
        let record = cluster.measure(format!("step-{number}"), *step).await?;
        writeln!(records, "{}", serde_json::to_string(&record)?)?;
    }
    Ok(())
}
