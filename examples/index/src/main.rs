//! Builds an inverted index of the text files in the directory `DOCUMENTS`, and looks up `WORD` in it. Every machine
//! must be able to read that directory.
//!
//! The stages exchange handles instead of values, so only the machine that merges a part of the index fetches it.

use standin::job::{Job, JobError, Stored, Task, TaskError};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{env, fs};

const SHARDS: usize = 4;

/// For each word, the names of the files that contain it.
type Index = BTreeMap<String, BTreeSet<String>>;

fn shard_of(word: &str) -> usize {
    word.bytes().map(usize::from).sum::<usize>() % SHARDS
}

fn list(directory: &Path) -> Result<Vec<PathBuf>, TaskError> {
    fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect()
}

/// Indexes one file, and stores one part for each shard.
fn split(file: &Path, task: &Task<PathBuf>) -> Result<Vec<Stored<Index>>, TaskError> {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    eprintln!("indexing {name}");
    let text = fs::read_to_string(file)?.to_lowercase();
    let mut parts = vec![Index::new(); SHARDS];
    for word in text.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.is_empty()) {
        parts[shard_of(word)].entry(word.into()).or_default().insert(name.to_string());
    }
    parts.iter().map(|part| Ok(task.store(part)?)).collect()
}

/// Merges the parts of one shard.
fn merge(parts: &[Stored<Index>], task: &Task<Vec<Stored<Index>>>) -> Result<Stored<Index>, TaskError> {
    let mut shard = Index::new();
    for part in parts {
        for (word, files) in task.read(part)? {
            shard.entry(word).or_default().extend(files);
        }
    }
    Ok(task.store(&shard)?)
}

async fn look_up(job: Job, directory: PathBuf, word: String) -> Result<BTreeSet<String>, JobError> {
    // One machine lists the files, so all agree on the inputs even if the directory changes.
    let files = job.once("list", move || list(&directory)).await?;
    let by_file = job.run("split", files, |file, task| split(file, task)).await?;
    let by_shard = (0..SHARDS).map(|shard| Vec::from_iter(by_file.iter().map(|parts| parts[shard].clone())));
    let shards = job.run("merge", by_shard, |parts, task| merge(parts, task)).await?;
    let mut shard = job.fetch(&shards[shard_of(&word)]).await?;
    job.finish(shard.remove(&word).unwrap_or_default()).await
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).log_internal_errors(false).init();
    let directory = env::var("DOCUMENTS").map_err(|_| "set DOCUMENTS to a directory of text files")?;
    let word = env::var("WORD").map_err(|_| "set WORD to the word to look up")?.to_lowercase();
    println!("{:?}", look_up(Job::start(|peer| peer).await?, directory.into(), word).await?);
    Ok(())
}

#[cfg(test)]
mod tests;
