//! A cluster without settings, for experiments: processes of one program that one user runs on one machine.
//!
//! They share a temporary directory with their CA, their ports and one slot for each process. A new process takes the
//! first free slot of the running cluster that has its executable and its arguments. Otherwise it joins a cluster of
//! its executable that has never been full, because each process may have its own arguments, or it creates one.

mod ports;

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use crate::id::NodeId;
use crate::identity::Authority;
use crate::job::arguments::ProcessArguments;
use crate::limits::MAX_DEVELOPMENT_PEERS;
use crate::peer::{Builder, Peer};
use ports::ClaimedPort;

const PORTS: &str = "ports";
const OWNER: &str = "owner";
/// A file that exists once all slots have been taken at the same time.
const FORMED: &str = "formed";

/// A process's slot in a development cluster. Dropping it frees the slot.
pub(super) struct DevelopmentSlot {
    _lock: File,
    /// The ports of the cluster, if this process has created it.
    _ports: Vec<ClaimedPort>,
    /// The position among the processes that use the same settings, counted from 0.
    index: usize,
}

impl DevelopmentSlot {
    /// This process's address, if the processes use consecutive ports from `first`.
    pub(super) fn own_port(&self, first: SocketAddr) -> SocketAddr {
        port_after(first, self.index)
    }
}

/// What the processes of one cluster have in common.
///
/// The contents of the executable are not part of it, so a rebuilt program can replace a process. Nor is the working
/// directory, because each process may have its own.
struct ClusterOwner {
    executable: String,
    /// Symbolic links to one executable can be different programs, but Linux reports the same path for them.
    called_as: String,
    /// The digests of the processes' own arguments, in hexadecimal and separated by commas.
    arguments: String,
    /// The working directory of the first process.
    directory: String,
}

impl ClusterOwner {
    fn this_process(program: Option<&Path>, arguments: ProcessArguments) -> Self {
        let text = |path: io::Result<PathBuf>| path.unwrap_or_default().to_string_lossy().into_owned();
        let program = program.map(PathBuf::from);
        let command =
            program.clone().unwrap_or_else(|| std::env::args_os().next().unwrap_or_default().into());
        Self {
            called_as: command.file_name().unwrap_or_default().to_string_lossy().into_owned(),
            // Linux adds this suffix once the file has been replaced.
            executable: text(program.map_or_else(std::env::current_exe, Ok))
                .trim_end_matches(" (deleted)")
                .to_owned(),
            arguments: format!("{:x}", arguments.digest),
            directory: text(std::env::current_dir()),
        }
    }

    /// Returns `None` for a cluster of a release that records no owner. Such a cluster accepts every process.
    fn read(dir: &Path) -> Option<Self> {
        let record = fs::read_to_string(dir.join(OWNER)).ok()?;
        let fields = Vec::from_iter(record.split('\0').map(str::to_owned));
        let [executable, called_as, arguments, directory, ports] = <[String; 5]>::try_from(fields).ok()?;
        // Earlier releases reuse the directory for a cluster with other ports, and leave the record in place.
        (ports == fs::read_to_string(dir.join(PORTS)).ok()?).then_some(Self {
            executable,
            called_as,
            arguments,
            directory,
        })
    }

    fn has_arguments_of(&self, process: &Self) -> bool {
        self.arguments.split(',').any(|known| known == process.arguments)
    }

    /// Gives `process` a free slot, and records its arguments so that it can be replaced.
    fn admit(
        mut self,
        process: &Self,
        dir: &Path,
        peers: usize,
        cluster: usize,
    ) -> io::Result<Option<(Builder, DevelopmentSlot)>> {
        let Some(joined) = enter(dir, peers, cluster)? else { return Ok(None) };
        if self.directory != process.directory {
            warn_of_other_directory(&self.directory);
        }
        if !self.has_arguments_of(process) {
            self.arguments = format!("{},{}", self.arguments, process.arguments);
            self.write(dir)?;
        }
        Ok(Some(joined))
    }

    fn write(&self, dir: &Path) -> io::Result<()> {
        let (Self { executable, called_as, arguments, directory }, ports) =
            (self, fs::read_to_string(dir.join(PORTS))?);
        fs::write(dir.join(OWNER), format!("{executable}\0{called_as}\0{arguments}\0{directory}\0{ports}"))
    }
}

/// Configures the next process of a cluster of `peers`. Clusters of one process are independent of each other.
pub(super) fn describe(
    peers: usize,
    program: Option<&Path>,
    arguments: ProcessArguments,
) -> Result<(Builder, DevelopmentSlot), String> {
    if !(1..=MAX_DEVELOPMENT_PEERS).contains(&peers) {
        return Err(format!(
            "setting `peers`: a development cluster has 1 to {MAX_DEVELOPMENT_PEERS} processes; for several \
             machines, set STANDIN_TOKEN and `contacts`"
        ));
    }
    let own = ClusterOwner::this_process(program, arguments);
    let base = clusters_of(own.executable.as_ref());
    let joined = join(&base, peers, &own, arguments.is_ignored)
        .map_err(|e| format!("cannot set up a development cluster in {}: {e}", base.display()))?;
    joined.ok_or_else(|| {
        format!(
            "the development cluster of this program already has its {peers} processes. For a larger cluster, \
             restart all of them with a higher --peers or STANDIN_PEERS. For a second, independent cluster, use \
             `standin run`"
        )
    })
}

/// Takes a slot of this program's running cluster, unless all are taken, or creates a cluster in `base`.
fn join(
    base: &Path,
    peers: usize,
    own: &ClusterOwner,
    ignores_arguments: bool,
) -> io::Result<Option<(Builder, DevelopmentSlot)>> {
    let first = meeting_place(base, peers, 0);
    own_dir(&first)?;
    let all = File::create(first.join("lock"))?;
    all.lock()?;
    let (mut running, mut forming, mut other) = (vec![], None, None);
    for cluster in existing_clusters(base, peers)? {
        let dir = meeting_place(base, peers, cluster);
        if free_slots(&dir, peers)?.len() == peers {
            continue;
        }
        running.push(cluster);
        match ClusterOwner::read(&dir) {
            _ if peers == 1 => {}
            Some(owner) if owner.executable != own.executable || owner.called_as != own.called_as => {
                other = Some(owner)
            }
            Some(owner) if ignores_arguments || owner.has_arguments_of(own) => {
                return owner.admit(own, &dir, peers, cluster);
            }
            Some(owner) if !dir.join(FORMED).try_exists()? => forming = Some((owner, cluster)),
            Some(owner) => other = Some(owner),
            None => return enter(&dir, peers, cluster),
        }
    }
    if let Some((owner, cluster)) = forming {
        // The job warns that it mixes arguments.
        return owner.admit(own, &meeting_place(base, peers, cluster), peers, cluster);
    }
    if let Some(other) = other {
        warn_of_other_cluster(&other.executable);
    }
    // Reusing the directory of a cluster that has ended discards its data.
    let cluster = (0..running.len()).find(|cluster| !running.contains(cluster)).unwrap_or(running.len());
    let dir = meeting_place(base, peers, cluster);
    own_dir(&dir)?;
    let ports = create_cluster(&dir, peers)?;
    own.write(&dir)?;
    let joined = enter(&dir, peers, cluster)?;
    Ok(joined.map(|(builder, slot)| (builder, DevelopmentSlot { _ports: ports, ..slot })))
}

fn warn_of_other_directory(directory: &str) {
    crate::alert!(
        directory,
        "joining a development cluster that was started in another working directory; its processes must have \
         the same input files as this one"
    );
}

fn warn_of_other_cluster(executable: &str) {
    crate::alert!(
        executable,
        "not joining a development cluster with another executable or other arguments; starting a separate \
         development cluster; to join one with other arguments, set STANDIN_IGNORE_ARGUMENTS=true"
    );
}

/// Takes the first free slot of the cluster in `dir`, if there is one.
fn enter(dir: &Path, peers: usize, cluster: usize) -> io::Result<Option<(Builder, DevelopmentSlot)>> {
    let Some((index, lock)) = free_slots(dir, peers)?.into_iter().next() else { return Ok(None) };
    if index + 1 == peers {
        File::create(dir.join(FORMED))?;
    }
    let authority = Authority::load(dir).map_err(io::Error::other)?;
    let node = NodeId::new(format!("peer-{}", index + 1)).map_err(io::Error::other)?;
    let identity = authority.issue(&node).map_err(io::Error::other)?;
    let addrs = read_ports(dir)?;
    let own = addrs.get(index).copied().ok_or(ErrorKind::InvalidData)?;
    let data = dir.join(node.as_str());
    remove(&data)?;
    crate::info!(
        %node, %peers, dir = %dir.display(),
        "no settings: this process joins a development cluster on this machine, whose data does not persist"
    );
    let builder = Peer::builder(node).identity(identity).data_dir(data).listen(own);
    let slot = DevelopmentSlot { _lock: lock, _ports: vec![], index: cluster * peers + index };
    Ok(Some((builder.contacts(addrs).bootstrap(true), slot)))
}

/// The directory with the clusters of all programs that have this executable's name.
fn clusters_of(executable: &Path) -> PathBuf {
    let user = rustix::process::getuid().as_raw();
    let name = executable.file_name().unwrap_or("program".as_ref());
    std::env::temp_dir().join(format!("standin-{user}")).join(name)
}

/// The directory that all processes of one cluster share.
fn meeting_place(base: &Path, peers: usize, cluster: usize) -> PathBuf {
    base.join(if cluster == 0 { peers.to_string() } else { format!("{peers}-{cluster}") })
}

/// The numbers of the clusters that have a directory, in ascending order.
fn existing_clusters(base: &Path, peers: usize) -> io::Result<Vec<usize>> {
    let (prefix, mut clusters) = (format!("{peers}-"), vec![0]);
    for entry in fs::read_dir(base)? {
        let name = entry?.file_name();
        let number = name.to_str().and_then(|name| name.strip_prefix(&prefix)?.parse::<u16>().ok());
        clusters.extend(number.map(usize::from));
    }
    clusters.sort_unstable();
    Ok(clusters)
}

/// Creates a directory, and checks that no other user can write to it or to the two directories above it.
pub(super) fn own_dir(dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    let user = rustix::process::getuid().as_raw();
    for dir in dir.ancestors().take(3) {
        let found = fs::symlink_metadata(dir)?;
        if !found.is_dir() || found.uid() != user || found.mode() & 0o022 != 0 {
            let why = format!("{} must be a directory that only this user can write to", dir.display());
            return Err(io::Error::new(ErrorKind::PermissionDenied, why));
        }
    }
    Ok(())
}

/// Locks the slots that are free, and returns each one's position and lock.
fn free_slots(dir: &Path, peers: usize) -> io::Result<Vec<(usize, File)>> {
    let mut free = vec![];
    for index in 0..peers {
        let lock = File::create(dir.join(format!("slot-{}", index + 1)))?;
        match lock.try_lock() {
            Ok(()) => free.push((index, lock)),
            Err(TryLockError::WouldBlock) => {}
            Err(TryLockError::Error(e)) => return Err(e),
        }
    }
    Ok(free)
}

/// Creates a new CA, and finds free ports.
fn create_cluster(dir: &Path, peers: usize) -> io::Result<Vec<ClaimedPort>> {
    for file in ["ca.pem", "ca.key", PORTS, FORMED] {
        remove(&dir.join(file))?;
    }
    Authority::create("development").and_then(|authority| authority.save(dir)).map_err(io::Error::other)?;
    let ports = ports::claim(peers)?;
    fs::write(dir.join(PORTS), Vec::from_iter(ports.iter().map(|port| port.address.to_string())).join("\n"))?;
    Ok(ports)
}

/// The address `at` ports after `first`. Beyond the last port, the operating system chooses one.
fn port_after(first: SocketAddr, at: usize) -> SocketAddr {
    let port =
        u16::try_from(at).ok().filter(|_| first.port() > 0).and_then(|at| first.port().checked_add(at));
    SocketAddr::new(first.ip(), port.unwrap_or(0))
}

fn read_ports(dir: &Path) -> io::Result<Vec<SocketAddr>> {
    let text = fs::read_to_string(dir.join(PORTS))?;
    text.lines().map(|line| line.parse().map_err(|_| ErrorKind::InvalidData.into())).collect()
}

fn remove(path: &Path) -> io::Result<()> {
    let removed = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    match removed {
        Err(e) if e.kind() != ErrorKind::NotFound => Err(e),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn each_process_has_a_seat_and_a_new_one_takes_that_of_one_that_ended() {
        let describe = |peers| describe(peers, None, ProcessArguments { digest: 0, is_ignored: false });
        let first = describe(2).unwrap();
        let second = describe(2).unwrap();
        let Err(full) = describe(2) else { panic!("there is no slot left") };
        assert!(full.contains("STANDIN_PEERS"), "{full}");
        let dir = meeting_place(&clusters_of(&std::env::current_exe().unwrap()), 2, 0);
        let before = read_ports(&dir).unwrap();
        drop(first);
        let again = describe(2).unwrap();
        assert_eq!(read_ports(&dir).unwrap(), before, "the cluster is the same");
        drop((second, again));
        drop(describe(2).unwrap());
        assert_ne!(read_ports(&dir).unwrap(), before, "it began anew");
        assert!(describe(0).is_err() && describe(1 << 20).is_err());
    }

    #[test]
    fn the_kernel_assigns_no_port_of_a_cluster_to_another_socket() {
        let dir = tempfile::tempdir().unwrap();
        create_cluster(dir.path(), 5).unwrap();
        let ports = std::collections::BTreeSet::from_iter(read_ports(dir.path()).unwrap());
        // By default, Linux assigns ports from 32768, and macOS from 49152.
        assert!(ports.len() == 5 && ports.iter().all(|it| it.port() < 32_768), "{ports:?}");
    }

    #[test]
    fn a_cluster_belongs_to_one_executable_and_the_arguments_with_which_it_has_formed() {
        let root = tempfile::tempdir().unwrap();
        let base = root.path().join("user/job");
        let start = |executable: &str, digest, is_ignored| {
            let own = ClusterOwner::this_process(None, ProcessArguments { digest, is_ignored });
            let own = ClusterOwner { executable: executable.into(), ..own };
            join(&base, 3, &own, is_ignored).unwrap().unwrap().1
        };
        let founder = start("/a/job", 1, false);
        assert_eq!([start("/a/job", 8, false), start("/a/job", 9, false)].map(|slot| slot.index), [1, 2]);
        let first = [founder, start("/b/job", 1, true), start("/a/job", 2, false)];
        assert_eq!(first.each_ref().map(|slot| slot.index), [0, 3, 6]);
        assert_eq!([start("/b/job", 1, false).index, start("/a/job", 3, true).index], [4, 1]);
        assert_eq!(start("/a/job", 9, false).index, 1, "known arguments take precedence");
        let [ended, _second, _third] = first;
        drop(ended);
        assert_eq!(start("/a/job", 2, false).index, 7, "a running cluster is preferred to a free directory");
        let reused = start("/c/job", 1, false);
        assert_eq!(reused.index, 0);
        // An earlier release creates its cluster without an owner.
        create_cluster(&meeting_place(&base, 3, 0), 3).unwrap();
        assert_eq!(start("/d/job", 1, false).index, 1);
    }

    #[test]
    fn processes_answer_at_one_port_after_another() {
        let port = |first, at| port_after(SocketAddr::from((Ipv4Addr::LOCALHOST, first)), at).port();
        assert_eq!([port(7400, 0), port(7400, 2), port(u16::MAX, 1), port(0, 2)], [7400, 7402, 0, 0]);
    }

    #[test]
    fn a_folder_that_others_can_write_to_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let inner = dir.path().join("a/b/c");
        own_dir(&inner).unwrap();
        let open = std::os::unix::fs::PermissionsExt::from_mode(0o777);
        fs::set_permissions(&inner, open).unwrap();
        assert!(own_dir(&inner).is_err());
    }
}
