//! The command line.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::str::FromStr;

use clap::builder::RangedU64ValueParser;
use clap::{Args, Parser, Subcommand, ValueEnum};
use encoding_rs::Encoding;
use standin::id::NodeId;

use crate::rank::Jumps;
use crate::rmat::{MAX_SCALE, Rmat};
use crate::wire::{EdgeFile, Source};

/// Most peers, partitions and iterations of one run: all of it lives on one machine.
const MAX_PEERS: u64 = 64;
const MAX_PARTITIONS: u64 = 1024;
const MAX_ITERATIONS: u64 = 10_000;

/// Computes PageRank with one process per peer. Peers can be killed and replaced during the computation.
#[derive(Parser)]
#[command(version, args_conflicts_with_subcommands = true)]
pub struct Cli {
    #[command(flatten)]
    pub run: RunArgs,
    #[command(subcommand)]
    pub role: Option<Role>,
}

/// The internal subcommands.
#[derive(Subcommand)]
pub enum Role {
    /// Run one peer, which the parent process controls through standard input and output.
    #[command(hide = true)]
    Worker(WorkerArgs),
}

/// The job, and the faults to inject.
#[derive(Args, Clone)]
pub struct RunArgs {
    /// Edge list with two names per line, separated by tabs, commas, semicolons or spaces; plain or .zst
    /// [default: the dependencies of Debian's packages]
    #[arg(long, value_name = "FILE")]
    pub edges: Option<PathBuf>,
    /// The edge list's code page, such as windows-1252, if it is neither UTF-8 nor UTF-16
    #[arg(long, value_name = "NAME", value_parser = encoding)]
    pub encoding: Option<&'static Encoding>,
    /// Rank a generated R-MAT graph of 2^SCALE nodes instead (16 edges per node, as in Graph500)
    #[arg(long, value_name = "SCALE", conflicts_with = "edges")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_SCALE)))]
    pub rmat: Option<u32>,
    /// Random seed of the generated graph
    #[arg(long, value_name = "N", default_value_t = 1, requires = "rmat")]
    pub seed: u64,
    /// Number of iterations to compute
    #[arg(long, value_name = "K", default_value_t = 50, value_parser = within(1, MAX_ITERATIONS))]
    pub iterations: u64,
    /// Teleport to a different quarter of the nodes every K iterations (topic-sensitive PageRank); 0 means to any node
    #[arg(long, value_name = "K", default_value_t = 0, value_parser = within(0, MAX_ITERATIONS))]
    pub topic_every: u64,
    /// Number of peers, each in a separate process
    #[arg(long, value_name = "N", default_value_t = 11, value_parser = within(1, MAX_PEERS))]
    pub peers: u64,
    /// Number of partitions of the graph; each partition is an actor
    #[arg(long, value_name = "P", default_value_t = 44, value_parser = within(1, MAX_PARTITIONS))]
    pub partitions: u64,
    /// Kill a peer with SIGKILL after an iteration; NODE is worker-N, leader or coordinator (may be repeated)
    #[arg(long = "kill", value_name = "NODE@ITERATION")]
    pub kills: Vec<Kill>,
    /// Whether the replacement starts with an empty disk or the old one; none starts no replacement
    #[arg(long, value_enum, default_value_t = Replace::Empty)]
    pub replace: Replace,
    /// Delay before the replacement starts
    #[arg(long, value_name = "SECONDS", default_value = "0", value_parser = seconds)]
    pub after: f64,
    /// Make the replacement listen on the dead peer's port
    #[arg(long)]
    pub same_port: bool,
    /// Minimum time between two supersteps
    #[arg(long, value_name = "MILLISECONDS", default_value_t = 0, value_parser = within(0, 3_600_000))]
    pub pace: u64,
    /// Maximum number of supersteps between two checkpoints of a partition
    #[arg(long, value_name = "K", default_value_t = 1, value_parser = within(1, MAX_ITERATIONS))]
    pub checkpoint_every: u64,
    /// Recovery strategy; with many MB per superstep, reliable messages cost more than the computation
    #[arg(long, value_enum, value_name = "WHAT", default_value_t = Checkpoints::Reliable)]
    #[arg(conflicts_with = "checkpoint_every")]
    pub checkpoints: Checkpoints,
    /// Keep the peers' data directories and logs here [default: a temporary directory]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Skip the comparison with a single-process computation of the ranks
    #[arg(long)]
    pub unchecked: bool,
    /// Print one JSON object at the end, and nothing else
    #[arg(long)]
    pub json: bool,
    /// Give up after this time, and report where the job is stuck
    #[arg(long, value_name = "SECONDS", default_value = "110", value_parser = seconds)]
    pub deadline: f64,
}

/// The arguments with which the parent process starts a peer.
#[derive(Args, Clone)]
pub struct WorkerArgs {
    /// The peer's node id
    #[arg(long)]
    pub node: NodeId,
    /// The address to listen on; port 0 selects a free port
    #[arg(long)]
    pub listen: SocketAddr,
    /// Members to ask for admission
    #[arg(long, value_delimiter = ',')]
    pub contacts: Vec<SocketAddr>,
    /// The directory with the peer's certificate and key
    #[arg(long)]
    pub identity: PathBuf,
    /// The peer's data directory
    #[arg(long)]
    pub data_dir: PathBuf,
    /// Bootstrap the cluster
    #[arg(long)]
    pub bootstrap: bool,
    /// Maximum number of messages between two checkpoints of a partition; 0 uses segments with plain messages instead
    #[arg(long)]
    pub checkpoint_every: u64,
}

/// What is kept of the job while it runs.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum Checkpoints {
    /// All messages are reliable, and only the actors of a dead peer roll back
    Reliable,
    /// Plain messages; all actors checkpoint the same superstep, and roll back to it after a failure
    EverySecond,
    /// Plain messages, and no checkpoints after the first; the job starts from scratch after a failure
    Off,
}

/// What a replacement finds on its disk.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum Replace {
    Empty,
    Disk,
    None,
}

/// Whom to kill, and after which iteration.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Kill {
    pub victim: Victim,
    pub iteration: u64,
}

/// A peer by its name, or by what it does at that moment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Victim {
    Node(NodeId),
    Leader,
    Coordinator,
}

impl FromStr for Kill {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (victim, iteration) = text.rsplit_once('@').ok_or("expected NODE@ITERATION")?;
        let iteration = iteration.parse().map_err(|_| format!("{iteration:?} is not an iteration number"))?;
        let victim = match victim {
            "leader" => Victim::Leader,
            "coordinator" => Victim::Coordinator,
            node => Victim::Node(NodeId::new(node).map_err(|error| error.to_string())?),
        };
        Ok(Kill { victim, iteration })
    }
}

impl RunArgs {
    /// The node ids of all peers.
    pub fn nodes(&self) -> Vec<NodeId> {
        (1..=self.peers).filter_map(|n| NodeId::new(format!("worker-{n}")).ok()).collect()
    }

    /// Where the graph comes from.
    pub fn source(&self) -> Source {
        match self.rmat {
            Some(scale) => Source::Rmat(Rmat { scale, seed: self.seed }),
            None => Source::Edges(EdgeFile { path: self.edges.clone(), encoding: self.encoding }),
        }
    }

    /// Where the walk jumps to.
    pub fn jumps(&self) -> Jumps {
        if self.topic_every == 0 { Jumps::Anywhere } else { Jumps::Topics(self.topic_every) }
    }

    /// How many actors of this job live on a peer that has so many of its partitions.
    pub fn actors_of(&self, partitions: usize, coordinates: bool) -> usize {
        // Links that are read from a file are actors of their own.
        let each = if self.rmat.is_none() { 2 } else { 1 };
        let is_reliable = self.checkpoints == Checkpoints::Reliable;
        each * partitions + usize::from(coordinates && is_reliable)
    }

    /// What no single flag can check.
    pub fn check(&self) -> Result<(), String> {
        let nodes = self.nodes();
        if !self.kills.is_empty() && self.peers < 3 && self.replace != Replace::Disk {
            return Err(
                "--kill needs 3 peers: with fewer, no majority is left to admit a replacement".to_owned()
            );
        }
        for Kill { victim, iteration } in &self.kills {
            if let Victim::Node(node) = victim
                && !nodes.contains(node)
            {
                return Err(format!("--kill {node}: the peers are worker-1 to worker-{}", self.peers));
            }
            if *victim == Victim::Coordinator && self.checkpoints != Checkpoints::Reliable {
                return Err(
                    "--kill coordinator: a coordinator exists only with --checkpoints reliable".to_owned()
                );
            }
            if *iteration >= self.iterations {
                return Err(format!("--kill at iteration {iteration}: there are only {}", self.iterations));
            }
        }
        Ok(())
    }
}

fn within(least: u64, most: u64) -> RangedU64ValueParser {
    RangedU64ValueParser::new().range(least..=most)
}

fn encoding(label: &str) -> Result<&'static Encoding, String> {
    Encoding::for_label(label.as_bytes()).ok_or_else(|| "unknown encoding".to_owned())
}

fn seconds(text: &str) -> Result<f64, String> {
    let seconds: f64 = text.parse().map_err(|_| "not a number".to_owned())?;
    if (0.0..=86_400.0).contains(&seconds) {
        Ok(seconds)
    } else {
        Err("expected 0 to 86400 seconds".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    fn parse(line: &str) -> Result<RunArgs, String> {
        let cli = Cli::try_parse_from(line.split(' ')).map_err(|e| e.to_string())?;
        cli.run.check().map(|()| cli.run)
    }

    #[test]
    fn the_definition_is_sound() {
        Cli::command().debug_assert();
    }

    #[test]
    fn every_flag_of_the_readme_is_there() {
        let run = parse(
            "pagerank --edges f --iterations 9 --peers 3 --partitions 6 --kill worker-2@4 --kill leader@5 \
             --kill coordinator@6 --replace disk --after 1.5 --same-port --pace 20 --checkpoint-every 3 \
             --data-dir d --json --deadline 60",
        )
        .unwrap();
        let victims: Vec<_> = run.kills.iter().map(|kill| (&kill.victim, kill.iteration)).collect();
        let node = Victim::Node(NodeId::new("worker-2").unwrap());
        assert_eq!(victims, [(&node, 4), (&Victim::Leader, 5), (&Victim::Coordinator, 6)]);
        assert_eq!((run.replace, run.after, run.same_port), (Replace::Disk, 1.5, true));
        assert!(parse("pagerank").is_ok());
    }

    #[test]
    fn a_generated_graph_is_told_apart_from_a_file() {
        let run = parse("pagerank --rmat 9 --seed 4 --checkpoints every-second --unchecked").unwrap();
        assert_eq!(run.source(), Source::Rmat(Rmat { scale: 9, seed: 4 }));
        assert_eq!((run.checkpoints, run.actors_of(3, true)), (Checkpoints::EverySecond, 3));
        let run = parse("pagerank").unwrap();
        assert_eq!(
            (run.source(), run.actors_of(3, true)),
            (Source::Edges(EdgeFile { path: None, encoding: None }), 7)
        );
    }

    #[test]
    fn nonsense_is_refused_before_anything_starts() {
        for line in [
            "--kill worker-2",
            "--kill worker-2@x",
            "--kill a/b@2",
            "--kill worker-12@2",
            "--kill worker-1@50",
            "--peers 2 --kill worker-2@2",
            "--peers 0",
            "--partitions 0",
            "--after -1",
            "--deadline NaN",
            "--replace half",
            "--rmat 40",
            "--seed 3",
            "--rmat 9 --edges f",
            "--checkpoints off --checkpoint-every 2",
            "--checkpoints off --kill coordinator@3",
        ] {
            assert!(parse(&format!("pagerank {line}")).is_err(), "{line}");
        }
    }

    #[test]
    fn a_worker_is_told_all_it_needs() {
        let line = "pagerank worker --node worker-3 --listen 127.0.0.1:0 --contacts 127.0.0.1:1,127.0.0.1:2 \
                    --identity i --data-dir d --checkpoint-every 1";
        let Some(Role::Worker(worker)) = Cli::try_parse_from(line.split_whitespace()).unwrap().role else {
            panic!("not a worker");
        };
        assert_eq!((worker.node.as_str(), worker.contacts.len(), worker.bootstrap), ("worker-3", 2, false));
    }
}
