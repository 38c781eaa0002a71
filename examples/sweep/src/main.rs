//! A parameter search with long tasks. When a machine dies, its tasks continue elsewhere from their last saved epoch.

use serde::{Deserialize, Serialize};
use standin::job::{Job, JobError, Task, TaskError};

/// The environment variable `EPOCHS` overrides this.
const EPOCHS: u32 = 20_000;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Parameters {
    rate: f64,
    decay: f64,
}

/// A line that is fitted to noisy points. This is all the progress that a task has to save.
#[derive(Default, Serialize, Deserialize)]
struct Model {
    epoch: u32,
    slope: f64,
    offset: f64,
}

impl Model {
    fn train_one_epoch(&mut self, parameters: &Parameters, points: &[(f64, f64)]) {
        let rate = parameters.rate / (1.0 + parameters.decay * f64::from(self.epoch));
        for (x, y) in points {
            let error = self.slope * x + self.offset - y;
            self.slope -= rate * error * x;
            self.offset -= rate * error;
        }
        self.epoch += 1;
    }

    fn loss(&self, points: &[(f64, f64)]) -> f64 {
        points.iter().map(|(x, y)| (self.slope * x + self.offset - y).powi(2)).sum()
    }
}

fn grid() -> impl Iterator<Item = Parameters> {
    [0.001, 0.01, 0.1].into_iter().flat_map(|rate| [0.0, 0.01, 1.0].map(|decay| Parameters { rate, decay }))
}

fn points() -> Vec<(f64, f64)> {
    (0..1000).map(|n| f64::from(n) / 1000.0).map(|x| (x, 3.0 * x - 1.0 + (x * 97.0).sin())).collect()
}

fn fit(parameters: &Parameters, task: &Task<Parameters>, epochs: u32) -> Result<f64, TaskError> {
    let points = points();
    let mut model: Model = task.restore()?.unwrap_or_default();
    eprintln!("training {parameters:?} from epoch {}", model.epoch);
    while model.epoch < epochs {
        model.train_one_epoch(parameters, &points);
        task.save(&model)?; // cheap, because progress is replicated in the background
    }
    Ok(model.loss(&points))
}

async fn search(job: Job, epochs: u32) -> Result<Option<(Parameters, f64)>, JobError> {
    let losses = job.run("fit", grid(), move |parameters, task| fit(parameters, task, epochs)).await?;
    job.finish(grid().zip(losses).min_by(|a, b| a.1.total_cmp(&b.1))).await
}

#[tokio::main]
async fn main() -> Result<(), JobError> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).log_internal_errors(false).init();
    let epochs = std::env::var("EPOCHS").ok().and_then(|text| text.parse().ok()).unwrap_or(EPOCHS);
    println!("{:?}", search(Job::start(|peer| peer).await?, epochs).await?);
    Ok(())
}

#[cfg(test)]
mod tests;
