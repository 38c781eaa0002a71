//! k-means clustering. Each machine fetches the points once, and a replacement joins the loop at the current round.

use standin::job::{Job, JobError};
use std::ops::ControlFlow::{Break, Continue};

const CLUSTERS: usize = 8;
const MAX_ROUNDS: u64 = 20;
const POINTS_PER_TASK: usize = 2000;

type Point = (f64, f64);
/// The sum and the number of the points in each cluster.
type Sums = [(Point, u32); CLUSTERS];

/// A real job would read a file here.
fn load() -> Vec<Point> {
    (0..12_000).map(f64::from).map(|n| (n.sqrt() * n.cos(), n.sqrt() * n.sin())).collect()
}

/// Adds each point to the cluster with the nearest center.
fn assign(points: &[Point], centers: &[Point]) -> Sums {
    let mut sums = Sums::default();
    for (x, y) in points {
        let distances = centers.iter().map(|center| (center.0 - x).hypot(center.1 - y));
        if let Some((_, (sum, count))) = distances.zip(&mut sums).min_by(|a, b| a.0.total_cmp(&b.0)) {
            (*sum, *count) = ((sum.0 + x, sum.1 + y), *count + 1);
        }
    }
    sums
}

/// Moves each center to the mean of its points.
fn recenter(centers: &[Point], sums: &[Sums]) -> Vec<Point> {
    let mean = |(cluster, center): (usize, &Point)| {
        let parts = sums.iter().map(|sums| sums[cluster]);
        let (x, y, n) = parts.fold((0.0, 0.0, 0), |(x, y, n), (sum, m)| (x + sum.0, y + sum.1, n + m));
        if n == 0 { *center } else { (x / f64::from(n), y / f64::from(n)) }
    };
    centers.iter().enumerate().map(mean).collect()
}

async fn cluster(job: Job, max_rounds: u64) -> Result<Vec<Point>, JobError> {
    let points = job.share("points", || Ok(load())).await?;
    let (job, points) = (&job, &points);
    let centers = job.iterate("k-means", points[..CLUSTERS].to_vec(), |round, centers| async move {
        eprintln!("starting round {round}");
        let starts = (0..points.len()).step_by(POINTS_PER_TASK);
        let (points, current) = (points.clone(), centers.clone());
        let sums = job.run("assign", starts, move |&start, _| {
            Ok(assign(&points[start..points.len().min(start + POINTS_PER_TASK)], &current))
        });
        let next = recenter(&centers, &sums.await?);
        Ok(if next == centers || round + 1 == max_rounds { Break(next) } else { Continue(next) })
    });
    job.finish(centers.await?).await
}

#[tokio::main]
async fn main() -> Result<(), JobError> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).log_internal_errors(false).init();
    println!("{:?}", cluster(Job::start(|peer| peer).await?, MAX_ROUNDS).await?);
    Ok(())
}

#[cfg(test)]
mod tests;
