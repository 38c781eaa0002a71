//! What one commit cannot do without: a write that is synced, and a round trip to another process.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::time::Instant;

use benches::measures::commits::IN_FLIGHT_1;
use benches::{Sample, sample};

use super::{TIME, WARM_UP};
use crate::common::fail;
use crate::remote::BareLink;

const BLOCK: usize = 512;

/// One after the other. This future is polled by a thread of its own, so that it may wait for the disk.
pub async fn run(dir: &Path) -> Sample {
    let link = BareLink::connect(dir).await;
    let mut file = File::create(dir.join("log")).unwrap_or_else(fail);
    let mut rate = async |time| {
        let (begin, mut commits) = (Instant::now(), 0);
        while begin.elapsed() < time {
            file.write_all(&[7; BLOCK]).unwrap_or_else(fail);
            file.sync_data().unwrap_or_else(fail);
            link.ask().await;
            commits += 1;
        }
        f64::from(commits) / begin.elapsed().as_secs_f64()
    };
    rate(WARM_UP).await;
    sample([(IN_FLIGHT_1, rate(TIME).await)])
}
