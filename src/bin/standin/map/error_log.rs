//! The standard error of a task. Its file exists from the task's first message until the task succeeds.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use super::WORK_DIR;

/// A log that grows to twice this size is shortened to its end of this size.
pub const KEPT_BYTES: u64 = 1 << 20;

/// The directory of the logs in a data directory. Each log is named after the index of its task.
pub fn directory(data_dir: &Path) -> PathBuf {
    data_dir.join(WORK_DIR).join("logs")
}

/// The logs are named after positions, which mean other tasks in another list.
pub fn remove_those_of_other_list(data_dir: &Path, list: &str) {
    let record = data_dir.join(WORK_DIR).join("logs-of");
    if fs::read_to_string(&record).is_ok_and(|earlier| earlier != list) {
        drop(fs::remove_dir_all(directory(data_dir)));
        drop(fs::remove_dir_all(super::failed_attempts::directory(data_dir)));
    }
    drop(fs::write(record, list));
}

/// The end of a log.
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    let (mut file, mut bytes) = (File::open(path)?, vec![]);
    file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(KEPT_BYTES)))?;
    file.take(KEPT_BYTES).read_to_end(&mut bytes).map(|_| bytes)
}

pub struct ErrorLog {
    path: PathBuf,
    file: Option<File>,
}

impl ErrorLog {
    pub fn of(data_dir: &Path, index: u32) -> Self {
        Self { path: directory(data_dir).join(index.to_string()), file: None }
    }

    pub fn is_unused(&self) -> bool {
        self.file.is_none()
    }

    pub fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let file = match &mut self.file {
            Some(file) => file,
            None => {
                self.path.parent().map_or(Ok(()), fs::create_dir_all)?;
                self.file.insert(File::options().append(true).create(true).open(&self.path)?)
            }
        };
        file.write_all(bytes)?;
        if file.stream_position()? >= 2 * KEPT_BYTES {
            let end = read(&self.path)?;
            file.set_len(0)?;
            file.write_all(&end)?;
        }
        Ok(())
    }

    /// Also removes the messages of earlier attempts.
    pub fn remove(self) {
        drop(fs::remove_file(self.path));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_log_keeps_its_end() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = ErrorLog::of(dir.path(), 7);
        (0..50).for_each(|n| log.append(&vec![n; 100_000]).unwrap());
        let kept = fs::read(directory(dir.path()).join("7")).unwrap();
        assert!((KEPT_BYTES..2 * KEPT_BYTES).contains(&(kept.len() as u64)), "{} bytes", kept.len());
        assert!(kept.is_sorted() && kept.ends_with(&vec![49; 100_000]));
    }
}
