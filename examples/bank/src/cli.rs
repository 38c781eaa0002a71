//! What can be asked for.

use clap::Parser;

/// Transfers money between accounts while peers are killed at random, and checks that the total does not change.
#[derive(Debug, Clone, Parser)]
#[command(version)]
pub struct Args {
    /// Number of peers
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(3..=31))]
    pub peers: u64,
    /// Number of accounts, each starting with 1000; the last one is closed, and returns every payment
    #[arg(long, default_value_t = 40, value_parser = clap::value_parser!(u32).range(3..=10_000))]
    pub accounts: u32,
    /// Number of transfers
    #[arg(long, default_value_t = 5000)]
    pub transfers: u64,
    /// Minimum number of peers to kill; the kills continue until all transfers are done
    #[arg(long, default_value_t = 5)]
    pub kills: u32,
    /// Random seed
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Print one JSON object per second and one at the end, instead of the live view
    #[arg(long)]
    pub json: bool,
}
