//! How results get from a host to the launcher.
//!
//! Each process appends every outcome to a file, which it empties when it restarts. The launcher runs
//! `standin map-records` on one host, which sends the records that the launcher lacks. Both ends are the same
//! executable, so the format may change.

use std::fs::{self, File};
use std::io::{self, BufWriter, Read, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;

use super::delivery::TaskBitmap;
use super::result::CommandOutput;
use super::task_files::MAX_OUTPUT_BYTES;
use super::{WORK_DIR, error_log, failed_attempts};
use crate::run::is_locked;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// This has a bit for each task of the largest stage.
const MAX_BITMAP_BYTES: u64 = 16 << 20;

#[derive(Debug, PartialEq, Eq)]
pub enum ResultRecord {
    Output(u32, CommandOutput),
    Failure(u32),
    /// What an attempt without a result has left on the host.
    Attempt(u32, CommandOutput),
    /// The standard error of a task's attempts on the host.
    Log(u32, Vec<u8>),
    /// Shows each end of the connection that the other is alive.
    Heartbeat,
}

/// The kind of a record, its task, the length of its body, and a checksum of all that and the body.
pub struct RecordHeader(pub [u8; Self::BYTES]);

fn checksum(fields: &[u8], body: &[u8]) -> [u8; 8] {
    let mut checksum = [0; 8];
    blake3::Hasher::new().update(fields).update(body).finalize_xof().fill(&mut checksum);
    checksum
}

impl RecordHeader {
    pub const BYTES: usize = 17;

    fn index(&self) -> u32 {
        let [_, a, b, c, d, ..] = self.0;
        u32::from_le_bytes([a, b, c, d])
    }

    /// Returns `None` if no valid record is that long.
    pub fn body_bytes(&self) -> Option<u64> {
        let [_, _, _, _, _, a, b, c, d, ..] = self.0;
        Some(u32::from_le_bytes([a, b, c, d]).into()).filter(|length| *length <= 2 * MAX_OUTPUT_BYTES)
    }

    /// Returns `None` if the record is damaged, as after a power failure.
    pub fn decode(&self, body: Vec<u8>) -> Option<ResultRecord> {
        let (fields, stored) = self.0.split_at(9);
        match fields[0] {
            _ if checksum(fields, &body) != stored => None,
            b'o' => Some(ResultRecord::Output(self.index(), rmp_serde::from_slice(&body).ok()?)),
            b'a' => Some(ResultRecord::Attempt(self.index(), rmp_serde::from_slice(&body).ok()?)),
            b'f' => Some(ResultRecord::Failure(self.index())),
            b'l' => Some(ResultRecord::Log(self.index(), body)),
            _ => Some(ResultRecord::Heartbeat),
        }
    }
}

impl ResultRecord {
    fn write_to(self, target: &mut impl Write) -> io::Result<()> {
        let (kind, index, body) = match self {
            Self::Output(index, output) => {
                (b'o', index, rmp_serde::to_vec(&output).map_err(io::Error::other)?)
            }
            Self::Attempt(index, output) => {
                (b'a', index, rmp_serde::to_vec(&output).map_err(io::Error::other)?)
            }
            Self::Failure(index) => (b'f', index, vec![]),
            Self::Log(index, text) => (b'l', index, text),
            Self::Heartbeat => (b'h', 0, vec![]),
        };
        let fields = [&[kind][..], &index.to_le_bytes(), &(body.len() as u32).to_le_bytes()].concat();
        [&fields, &checksum(&fields, &body)[..], &body]
            .into_iter()
            .try_for_each(|bytes| target.write_all(bytes))
    }
}

fn path_in(data_dir: &Path) -> PathBuf {
    data_dir.join(WORK_DIR).join("results")
}

pub struct RecordFile(BufWriter<File>);

impl RecordFile {
    /// A reader of the previous file notices that it has been replaced.
    pub fn create(data_dir: &Path) -> io::Result<Self> {
        let path = path_in(data_dir);
        drop(fs::remove_file(&path));
        File::create_new(path).map(|file| Self(BufWriter::new(file)))
    }

    pub fn append(&mut self, record: ResultRecord) -> io::Result<()> {
        record.write_to(&mut self.0).and_then(|()| self.0.flush())
    }

    pub fn sync(&self) -> io::Result<()> {
        self.0.get_ref().sync_data()
    }
}

/// Sends the records of all tasks that are not in the bitmap on standard input.
#[derive(Debug, Args)]
pub struct RecordsArguments {
    /// The job's directory on this host.
    dir: PathBuf,
    /// Wait for further records while the job's process runs, instead of ending with the logs.
    #[arg(long)]
    follow: bool,
}

impl RecordsArguments {
    pub fn run(self) -> Result<u8, String> {
        let mut known = TaskBitmap::default();
        let read = io::stdin().take(MAX_BITMAP_BYTES).read_to_end(&mut known.0);
        let sent = read.and_then(|_| self.send(&known, &mut BufWriter::new(io::stdout().lock())));
        sent.map(|()| 0).map_err(|e| format!("cannot send the results: {e}"))
    }

    fn send(&self, known: &TaskBitmap, target: &mut impl Write) -> io::Result<()> {
        let data_dir = self.dir.join("data");
        let (path, mut reader) = (path_in(&data_dir), None::<RecordReader>);
        loop {
            let is_running = self.follow && is_locked(&self.dir.join("running"));
            reader.take_if(|reader| reader.is_replaced(&path));
            reader = reader.or_else(|| Some(RecordReader { file: File::open(&path).ok()?, offset: 0 }));
            reader.as_mut().map_or(Ok(()), |reader| reader.send_new(known, target))?;
            if !is_running {
                break;
            }
            ResultRecord::Heartbeat.write_to(target).and_then(|()| target.flush())?;
            std::thread::park_timeout(POLL_INTERVAL);
        }
        let logs = fs::read_dir(error_log::directory(&data_dir)).into_iter().flatten().flatten();
        for log in logs.filter(|_| !self.follow) {
            let index = log.file_name().to_str().and_then(|name| name.parse().ok());
            if let Some(index) = index.filter(|index| !known.contains(*index)) {
                ResultRecord::Log(index, error_log::read(&log.path()).unwrap_or_default())
                    .write_to(target)?;
            }
        }
        if !self.follow {
            failed_attempts::read_all(&data_dir)
                .try_for_each(|(index, it)| ResultRecord::Attempt(index, it).write_to(target))?;
        }
        target.flush()
    }
}

struct RecordReader {
    file: File,
    /// The start of the next record.
    offset: u64,
}

impl RecordReader {
    fn is_replaced(&self, path: &Path) -> bool {
        fs::metadata(path).map(|found| found.ino()).ok() != self.file.metadata().map(|own| own.ino()).ok()
    }

    /// Sends the records that are complete. The launcher verifies them.
    fn send_new(&mut self, known: &TaskBitmap, target: &mut impl Write) -> io::Result<()> {
        let (length, mut header) = (self.file.metadata()?.len(), RecordHeader([0; RecordHeader::BYTES]));
        while let start = self.offset + RecordHeader::BYTES as u64
            && start <= length
        {
            self.file.read_exact_at(&mut header.0, self.offset)?;
            let Some(bytes) = header.body_bytes().filter(|bytes| start + bytes <= length) else { break };
            if !known.contains(header.index()) {
                let mut body = vec![0; bytes as usize];
                self.file.read_exact_at(&mut body, start)?;
                target.write_all(&header.0).and_then(|()| target.write_all(&body))?;
            }
            self.offset = start + bytes;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::map::error_log::ErrorLog;

    fn decode_all(mut bytes: &[u8]) -> Vec<Option<ResultRecord>> {
        let next = || {
            let (header, rest) = bytes.split_first_chunk()?;
            let header = RecordHeader(*header);
            let body;
            (body, bytes) = rest.split_at(header.body_bytes()? as usize);
            Some(header.decode(body.to_vec()))
        };
        std::iter::from_fn(next).collect()
    }

    #[test]
    fn only_complete_records_that_the_launcher_lacks_are_sent_and_damage_is_detected() {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = dir.path().join("data");
        let output = |index: u32| {
            ResultRecord::Output(
                index,
                CommandOutput { stdout: vec![index as u8; 9].into(), ..CommandOutput::default() },
            )
        };
        [1, 2].into_iter().for_each(|index| ErrorLog::of(&data_dir, index).append(b"no").unwrap());
        let mut file = RecordFile::create(&data_dir).unwrap();
        [output(0), output(1), ResultRecord::Failure(2), output(3)]
            .into_iter()
            .for_each(|it| file.append(it).unwrap());
        let file = file.0.into_inner().unwrap();
        file.set_len(file.metadata().unwrap().len() - 1).unwrap();
        let (arguments, mut sent) = (RecordsArguments { dir: dir.path().into(), follow: false }, vec![]);
        arguments.send(&TaskBitmap(vec![0b10]), &mut sent).unwrap();
        let expected = [output(0), ResultRecord::Failure(2), ResultRecord::Log(2, b"no".into())];
        assert_eq!(decode_all(&sent), expected.map(Some));
        sent[RecordHeader::BYTES + 5] ^= 1;
        assert_eq!(decode_all(&sent)[0], None);
    }
}
