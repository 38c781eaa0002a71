//! Starts the program again in this process when its cluster has been restored from a savepoint.
//!
//! `main` has seen results that the recovery rolls back, so it must not continue.

use rustix::fs::{FileType, OFlags, SeekFrom};
use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketType};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileTypeExt;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

use crate::job::children;
use crate::log;

/// Records how this process was started, and returns a function that starts it again. That returns only if it fails.
pub(super) fn prepare() -> impl Fn() + Send + Sync + 'static {
    let (args, directory) = (Vec::from_iter(std::env::args_os()), std::env::current_dir());
    // The link still leads to this very program after its file has been replaced.
    let own = Some(PathBuf::from("/proc/self/exe")).filter(|link| link.exists());
    let path = std::env::current_exe().ok();
    let modified = |path: &PathBuf| path.metadata().and_then(|file| file.modified()).ok();
    let installed_at = path.as_ref().and_then(modified);
    let pipe = args.iter().find_map(|argument| input_pipe(argument.to_str()?)).map(str::to_owned);
    move || {
        if let Some(pipe) = &pipe {
            let error =
                format!("its argument {pipe} is a pipe, which cannot be read again; pass a file instead");
            crate::error!(%error, advice = "start the process again", "cannot restart the program");
            return;
        }
        // The path is preferred, because the process is named after it.
        let unchanged = path.as_ref().filter(|path| installed_at.is_some() && modified(path) == installed_at);
        let Some(program) = unchanged.or(own.as_ref()).or(path.as_ref()) else { return };
        let mut command = Command::new(program);
        if let Some((name, args)) = args.split_first() {
            command.arg0(name).args(args);
        }
        if let Ok(directory) = &directory {
            command.current_dir(directory);
        }
        match replacement_input() {
            Ok(Some(input)) => _ = command.stdin(input),
            Ok(None) => {}
            Err(error) => {
                crate::error!(%error, advice = "start the process again", "cannot restart the program");
                return;
            }
        }
        log::print("standin: the cluster is being restored from a savepoint; restarting");
        log::flush();
        let _no_children = children::end_all();
        let error = command.exec();
        crate::error!(%error, advice = "start the process again", "cannot restart the program");
    }
}

/// The path that a shell has substituted for `<(...)`, if an argument or the value of an option is one.
fn input_pipe(argument: &str) -> Option<&str> {
    let path = argument.rsplit('=').next()?;
    let is_pipe = std::fs::metadata(path).ok()?.file_type().is_fifo();
    // The link of a descriptor has the permissions with which that was opened.
    (is_pipe && std::fs::symlink_metadata(path).ok()?.permissions().readonly()).then_some(path)
}

/// Makes sure that the next run does not take the rest of standard input for all of it.
///
/// A file is rewound. A pipe that is open and empty stays, because it may be a supervisor's. Any other pipe is replaced
/// with a descriptor that cannot be read, which makes a difference only to a program that reads it.
fn replacement_input() -> io::Result<Option<OwnedFd>> {
    let input = io::stdin();
    match rustix::fs::fstat(&input).map(|stat| FileType::from_raw_mode(stat.st_mode)) {
        Ok(FileType::RegularFile) => _ = rustix::fs::seek(&input, SeekFrom::Start(0))?,
        Ok(FileType::Fifo | FileType::Socket) => {
            let flags = rustix::fs::fcntl_getfl(&input)?;
            rustix::fs::fcntl_setfl(&input, flags | OFlags::NONBLOCK)?;
            let is_idle = rustix::io::read(&input, &mut [0_u8; 1]) == Err(Errno::AGAIN);
            rustix::fs::fcntl_setfl(&input, flags)?;
            if !is_idle {
                // An unconnected socket. Programs take a closed descriptor for an empty one.
                return Ok(Some(rustix::net::socket(AddressFamily::UNIX, SocketType::STREAM, None)?));
            }
        }
        _ => {}
    }
    Ok(None)
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use super::input_pipe;
    use std::os::fd::AsRawFd;

    #[test]
    fn only_the_reading_end_of_a_pipe_prevents_a_restart() {
        let ((reader, writer), file) = (std::io::pipe().unwrap(), std::fs::File::open("Cargo.toml").unwrap());
        let paths =
            [reader.as_raw_fd(), writer.as_raw_fd(), file.as_raw_fd()].map(|fd| format!("/dev/fd/{fd}"));
        assert_eq!(paths.each_ref().map(|path| input_pipe(path).is_some()), [true, false, false]);
        assert_eq!(input_pipe(&format!("--inputs={}", paths[0])), Some(&*paths[0]));
    }
}
