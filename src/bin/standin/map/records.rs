//! How results get from a host to the launcher.
//!
//! Each process appends every outcome to a file, which it empties when it restarts. The launcher runs
//! `standin map-records` on one host, which sends the records that the launcher lacks. A result's stored output is not
//! in that file, and follows its record in pieces from the `output_server`.
//!
//! The host may have the executable of an earlier release, so the launcher must read its records and pass its options.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, BufWriter, Read, Write};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;

use super::delivery::TaskBitmap;
use super::identity::{CommandCode, DOUBTS_FILE};
use super::output_server::OutputRequest;
use super::plan::CommandPlan;
use super::result::CommandOutput;
use super::{WORK_DIR, error_log, failed_attempts};
use crate::run::is_locked;
use crate::screen;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// This has a bit for each task of the largest stage.
const MAX_BITMAP_BYTES: u64 = 16 << 20;
/// The limit of a result.
const MAX_BODY_BYTES: u64 = 2 << 30;
/// The kind of a [`ResultRecord::Output`] that has stored output.
const WITH_PIECES: u8 = b's';
const END: u8 = b'e';

#[derive(Debug, PartialEq, Eq)]
pub enum ResultRecord {
    Output(u32, CommandOutput),
    /// A part of the stored output of the preceding result.
    Piece {
        index: u32,
        offset: u64,
        bytes: Vec<u8>,
    },
    /// Every task has an outcome, and the job waits until a launcher reports that it has all stored output. It does
    /// that with the bitmap of its next connection.
    End,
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
        Some(u32::from_le_bytes([a, b, c, d]).into()).filter(|length| *length <= MAX_BODY_BYTES)
    }

    /// Returns `None` if the record is damaged, as after a power failure.
    pub fn decode(&self, mut body: Vec<u8>) -> Option<ResultRecord> {
        let (fields, stored) = self.0.split_at(9);
        match fields[0] {
            _ if checksum(fields, &body) != stored => None,
            b'o' | WITH_PIECES => {
                Some(ResultRecord::Output(self.index(), rmp_serde::from_slice(&body).ok()?))
            }
            b'a' => Some(ResultRecord::Attempt(self.index(), rmp_serde::from_slice(&body).ok()?)),
            b'p' => {
                let offset = u64::from_le_bytes(*body.last_chunk()?);
                body.truncate(body.len() - size_of::<u64>());
                Some(ResultRecord::Piece { index: self.index(), offset, bytes: body })
            }
            END => Some(ResultRecord::End),
            b'f' => Some(ResultRecord::Failure(self.index())),
            b'l' => Some(ResultRecord::Log(self.index(), body)),
            _ => Some(ResultRecord::Heartbeat),
        }
    }
}

impl ResultRecord {
    /// Returns the header and the body.
    pub fn encode(self) -> io::Result<[Vec<u8>; 2]> {
        let (kind, index, body) = match self {
            Self::Output(index, output) => {
                let kind = if output.stored.is_some() { WITH_PIECES } else { b'o' };
                (kind, index, rmp_serde::to_vec(&output).map_err(io::Error::other)?)
            }
            Self::Attempt(index, output) => {
                (b'a', index, rmp_serde::to_vec(&output).map_err(io::Error::other)?)
            }
            Self::Piece { index, offset, mut bytes } => {
                bytes.reserve_exact(size_of::<u64>());
                bytes.extend(offset.to_le_bytes());
                (b'p', index, bytes)
            }
            Self::End => (END, 0, vec![]),
            Self::Failure(index) => (b'f', index, vec![]),
            Self::Log(index, text) => (b'l', index, text),
            Self::Heartbeat => (b'h', 0, vec![]),
        };
        let fields = [&[kind][..], &index.to_le_bytes(), &(body.len() as u32).to_le_bytes()].concat();
        Ok([[&fields[..], &checksum(&fields, &body)].concat(), body])
    }

    fn write_to(self, target: &mut impl Write) -> io::Result<()> {
        self.encode()?.iter().try_for_each(|bytes| target.write_all(bytes))
    }
}

fn path_in(data_dir: &Path) -> PathBuf {
    data_dir.join(WORK_DIR).join("results")
}

/// Has the working directory of the process, to which the names of the tasks' files are relative. A link would form a
/// cycle, because that directory usually contains the job's.
fn directory_file(data_dir: &Path) -> PathBuf {
    data_dir.join(WORK_DIR).join("directory")
}

/// Says which input of a recorded result has changed on this host.
fn find_changed_input(data_dir: &Path) -> io::Result<Option<String>> {
    let directory = OsString::from_vec(fs::read(directory_file(data_dir))?);
    let (mut reader, mut changed) = (RecordReader { file: File::open(path_in(data_dir))?, offset: 0 }, None);
    let plan = Arc::new(CommandPlan::of_this_executable()?);
    std::env::set_current_dir(directory)?;
    let code = CommandCode::read(&plan);
    while changed.is_none()
        && let Some((header, body)) = reader.next(|_| true)?
    {
        if let Some(ResultRecord::Output(index, CommandOutput { sources: Some(sources), .. })) =
            header.decode(body)
        {
            changed = code.check_files(index, &sources.files).err();
        }
    }
    Ok(changed)
}

pub struct RecordFile(BufWriter<File>);

impl RecordFile {
    /// A reader of the previous file notices that it has been replaced.
    pub fn create(data_dir: &Path) -> io::Result<Self> {
        let path = path_in(data_dir);
        drop(fs::remove_file(&path));
        drop(fs::remove_file(path.with_file_name(DOUBTS_FILE)));
        drop(
            std::env::current_dir()
                .and_then(|dir| fs::write(directory_file(data_dir), dir.as_os_str().as_bytes())),
        );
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
    /// The launcher has this many bytes of this task's stored output.
    #[arg(long, num_args = 2, value_names = ["INDEX", "BYTES"])]
    partial: Vec<u64>,
    /// Send no records, and only say whether an input file has changed since its task ran.
    #[arg(long)]
    check: bool,
}

impl RecordsArguments {
    pub fn run(self) -> Result<u8, String> {
        if self.check {
            let changed = find_changed_input(&self.dir.join("data")).map_err(|e| e.to_string())?;
            return screen::write(&screen::plain(&changed.unwrap_or_default())).map(|_| 0);
        }
        let mut known = TaskBitmap::default();
        let read = io::stdin().take(MAX_BITMAP_BYTES).read_to_end(&mut known.0);
        let sent = read.and_then(|_| self.send(known, &mut BufWriter::new(io::stdout().lock())));
        sent.map(|()| 0).map_err(|e| format!("cannot send the results: {e}"))
    }

    fn send(&self, known: TaskBitmap, target: &mut impl Write) -> io::Result<()> {
        let data_dir = self.dir.join("data");
        let mut sender = RecordSender { arguments: self, known, streamed: TaskBitmap::default() };
        let (path, mut reader) = (path_in(&data_dir), None::<RecordReader>);
        loop {
            let is_running = self.follow && is_locked(&self.dir.join("running"));
            reader.take_if(|reader| reader.is_replaced(&path));
            reader = reader.or_else(|| Some(RecordReader { file: File::open(&path).ok()?, offset: 0 }));
            reader.as_mut().map_or(Ok(()), |reader| reader.send_new(&mut sender, target))?;
            if !is_running {
                break;
            }
            ResultRecord::Heartbeat.write_to(target).and_then(|()| target.flush())?;
            std::thread::park_timeout(POLL_INTERVAL);
        }
        let logs = fs::read_dir(error_log::directory(&data_dir)).into_iter().flatten().flatten();
        for log in logs.filter(|_| !self.follow) {
            let index = log.file_name().to_str().and_then(|name| name.parse().ok());
            if let Some(index) = index.filter(|index| !sender.known.contains(*index)) {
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

/// One connection to the launcher.
struct RecordSender<'a> {
    arguments: &'a RecordsArguments,
    known: TaskBitmap,
    /// The tasks whose stored output has been sent.
    streamed: TaskBitmap,
}

impl RecordSender<'_> {
    fn needs(&self, header: &RecordHeader) -> bool {
        match header.0[0] {
            END => self.arguments.follow,
            // After the run, no process can provide the pieces.
            WITH_PIECES if !self.arguments.follow || self.streamed.contains(header.index()) => false,
            _ => !self.known.contains(header.index()),
        }
    }

    fn send(&mut self, header: &RecordHeader, body: Vec<u8>, target: &mut impl Write) -> io::Result<()> {
        let data_dir = self.arguments.dir.join("data");
        if header.0[0] == END {
            OutputRequest::Received(self.known.0.clone().into()).send(&data_dir)?;
            // Otherwise the launcher's next bitmap would be the same.
            if self.streamed.0.is_empty() {
                return Ok(());
            }
        }
        target.write_all(&header.0).and_then(|()| target.write_all(&body))?;
        let record = (header.0[0] == WITH_PIECES).then(|| header.decode(body)).flatten();
        let Some(ResultRecord::Output(index, CommandOutput { stored: Some(stored), .. })) = record else {
            return Ok(());
        };
        let offset = match self.arguments.partial[..] {
            [partial, bytes] if partial == u64::from(index) => bytes,
            _ => 0,
        };
        self.streamed.insert(index);
        target.flush()?;
        forward_pieces(OutputRequest::Read { index, stored, offset }.send(&data_dir)?, target)
    }
}

/// Passes on only whole records, because the process may die at any time.
fn forward_pieces(mut source: impl Read, target: &mut impl Write) -> io::Result<()> {
    let (mut header, mut body) = (RecordHeader([0; RecordHeader::BYTES]), vec![]);
    loop {
        source.read_exact(&mut header.0)?;
        if header.0[0] == END {
            return Ok(());
        }
        body.resize(header.body_bytes().ok_or(io::ErrorKind::InvalidData)? as usize, 0);
        source.read_exact(&mut body)?;
        target.write_all(&header.0).and_then(|()| target.write_all(&body))?;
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

    /// The next complete record that is needed, without verifying it.
    fn next(
        &mut self,
        is_needed: impl Fn(&RecordHeader) -> bool,
    ) -> io::Result<Option<(RecordHeader, Vec<u8>)>> {
        let (length, mut header) = (self.file.metadata()?.len(), RecordHeader([0; RecordHeader::BYTES]));
        while let start = self.offset + RecordHeader::BYTES as u64
            && start <= length
        {
            self.file.read_exact_at(&mut header.0, self.offset)?;
            let Some(bytes) = header.body_bytes().filter(|bytes| start + bytes <= length) else { break };
            self.offset = start + bytes;
            if is_needed(&header) {
                let mut body = vec![0; bytes as usize];
                return self.file.read_exact_at(&mut body, start).map(|()| Some((header, body)));
            }
        }
        Ok(None)
    }

    /// Sends the records that are complete. The launcher verifies them.
    fn send_new(&mut self, sender: &mut RecordSender<'_>, target: &mut impl Write) -> io::Result<()> {
        while let Some((header, body)) = self.next(|header| sender.needs(header))? {
            sender.send(&header, body, target)?;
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
        let (arguments, mut sent) = (
            RecordsArguments { dir: dir.path().into(), follow: false, check: false, partial: vec![] },
            vec![],
        );
        arguments.send(TaskBitmap(vec![0b10]), &mut sent).unwrap();
        let expected = [output(0), ResultRecord::Failure(2), ResultRecord::Log(2, b"no".into())];
        assert_eq!(decode_all(&sent), expected.map(Some));
        sent[RecordHeader::BYTES + 5] ^= 1;
        assert_eq!(decode_all(&sent)[0], None);
    }
}
