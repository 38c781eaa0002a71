//! The directory of a job that has one process and no settings, as `standin map` and a plain Python script run it.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use standin::identity::Token;
use standin::job::Settings;

use crate::map::WORK_DIR;
use crate::run::{ScratchDir, create_private, sync_file_system};

/// Whether the settings connect a process to others, or to savepoints. A token alone does not: the other commands use
/// it too.
pub fn describes_cluster(settings: &Settings) -> bool {
    let Settings { contacts, peers, listen, advertise, node, savepoints, .. } = settings;
    let has_text = [listen, advertise, node, savepoints].into_iter().any(Option::is_some);
    !contacts.is_empty() || peers.is_some_and(|peers| peers > 1) || has_text
}

/// No other command uses the directory while this value exists.
pub struct OwnJob {
    pub dir: PathBuf,
    lock: File,
}

impl OwnJob {
    /// Creates the directory if necessary. Returns `None` if another command uses it.
    pub fn open(dir: PathBuf) -> Result<Option<Self>, String> {
        create_private(&dir.join(WORK_DIR)).map_err(|e| format!("cannot write to {}: {e}", dir.display()))?;
        Self::open_existing(dir)
    }

    pub fn open_existing(dir: PathBuf) -> Result<Option<Self>, String> {
        let lock = File::create(dir.join(WORK_DIR).join("lock"));
        let lock = lock.map_err(|e| format!("cannot write to {}: {e}", dir.display()))?;
        match lock.try_lock() {
            Ok(()) => Ok(Some(Self { dir, lock })),
            Err(fs::TryLockError::WouldBlock) => Ok(None),
            Err(fs::TryLockError::Error(e)) => Err(format!("cannot lock {}: {e}", dir.display())),
        }
    }

    pub fn move_to(self, dir: &Path) -> Result<Self, String> {
        match fs::rename(&self.dir, dir) {
            Ok(()) => return Ok(Self { dir: dir.into(), ..self }),
            Err(e) if e.kind() == io::ErrorKind::CrossesDevices => self.copy_to(dir),
            Err(e) => Err(e),
        }
        .map_err(|e| format!("cannot move {} to {}: {e}", self.dir.display(), dir.display()))?;
        let copy = Self::open_existing(dir.into())?;
        self.delete()?;
        copy.ok_or_else(|| format!("another command is using {}; wait for it", dir.display()))
    }

    /// The copy gets its name only when it is complete and durable.
    fn copy_to(&self, dir: &Path) -> io::Result<()> {
        let scratch = ScratchDir::create(dir.parent().ok_or(io::ErrorKind::NotFound)?)?;
        let copy = scratch.path().join("job");
        let output = Command::new("cp").args(["-a", "--"]).args([&self.dir, &copy]).output()?;
        if !output.status.success() {
            let errors = String::from_utf8_lossy(&output.stderr);
            return Err(io::Error::other(errors.lines().next().unwrap_or("cp was interrupted")));
        }
        sync_file_system(&copy)?;
        fs::rename(copy, dir).and_then(|()| sync_file_system(dir))
    }

    pub fn settings(&self) -> Result<Settings, String> {
        let token_file = self.dir.join(WORK_DIR).join("token");
        if Token::load(&token_file).is_err() {
            drop(fs::remove_file(&token_file));
            let token = Token::generate().map_err(|e| format!("cannot create a token: {e}"))?;
            token.save(&token_file).map_err(|e| e.to_string())?;
        }
        let mut settings = Settings::default();
        settings.data_dir = Some(self.dir.clone());
        settings.token_file = Some(token_file);
        settings.node = Some("local".into());
        settings.listen = Some("127.0.0.1:0".into());
        settings.job_exit_status = Some(false);
        Ok(settings)
    }

    /// The directory is moved first, so that an interruption leaves no half of a job under its name.
    pub fn delete(self) -> Result<(), String> {
        let Self { dir, lock } = self;
        let delete = || {
            let trash = ScratchDir::create(dir.parent().ok_or(io::ErrorKind::NotFound)?)?;
            // NFS keeps a deleted file in its directory for as long as it is open.
            fs::rename(&dir, trash.path().join("job")).map(|()| drop(lock))
        };
        delete().map_err(|e: io::Error| format!("cannot delete {}: {e}", dir.display()))
    }
}
