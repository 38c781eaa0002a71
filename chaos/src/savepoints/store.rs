//! The object store of a run, and each machine's way to it.

use standin::savepoint::Location;
use standin::testing::{MemoryLocation, Prng, RequestFate};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use crate::work::lock;

/// How long a request that gets no answer takes to fail.
const TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Access {
    #[default]
    Open,
    /// Writes fail.
    ReadOnly,
    /// All requests fail immediately.
    Refused,
    /// All requests time out.
    Silent,
}

pub struct Conditions {
    random: Prng,
    /// Some requests fail, lose their reply or are slow.
    pub is_flaky: bool,
    /// The additional time that each upload of a pack takes at most, and half of it at least.
    pub upload_ms: u64,
    /// The additional time that the upload of the replicated state takes. Each savepoint has one.
    pub state_upload: Duration,
    /// The additional time that each read of a shared pack takes.
    pub download_ms: u64,
    pub for_all: Access,
    pub by_machine: BTreeMap<usize, Access>,
}

impl Conditions {
    pub fn access(&self, machine: usize) -> Access {
        self.for_all.max(self.by_machine.get(&machine).copied().unwrap_or_default())
    }

    fn delay(&mut self) -> Duration {
        let longest_ms = if self.is_flaky && self.random.chance(5) { 700 } else { 5 };
        Duration::from_millis(1 + self.random.below(longest_ms))
    }

    fn fate(&mut self, machine: usize, path: &str, writes: bool) -> RequestFate {
        let mut fate = RequestFate::default();
        (fate.request_delay, fate.reply_delay) = (self.delay(), self.delay());
        let is_pack = path.rsplit_once('.').is_some_and(|(_, number)| number.parse::<u64>().is_ok());
        if writes && is_pack {
            let ms = self.upload_ms / 2 + self.random.below(self.upload_ms / 2 + 1);
            fate.request_delay += Duration::from_millis(ms);
        }
        if writes && path.ends_with("/0.0") {
            fate.request_delay += self.state_upload;
        }
        if !writes && is_pack && path.starts_with("packs/") {
            fate.reply_delay += Duration::from_millis(self.download_ms);
        }
        match self.access(machine) {
            Access::Silent => (fate.error, fate.reply_delay) = (Some(ErrorKind::TimedOut), TIMEOUT),
            Access::Refused => fate.error = Some(ErrorKind::ConnectionRefused),
            Access::ReadOnly if writes => fate.error = Some(ErrorKind::StorageFull),
            _ if self.is_flaky => {
                fate.error = self.random.chance(2).then_some(ErrorKind::Other);
                // A claim whose reply is lost is the hard case, and claims are rare.
                let is_claim = writes && path.starts_with("generations/");
                fate.loses_reply = self.random.chance(if is_claim { 40 } else { 1 });
            }
            Access::Open | Access::ReadOnly => {}
        }
        fate
    }
}

#[derive(Clone)]
pub struct Store {
    pub objects: MemoryLocation,
    conditions: Arc<Mutex<Conditions>>,
}

impl Store {
    pub fn new(seed: u64) -> Self {
        let conditions = Conditions {
            random: Prng::new(seed),
            is_flaky: false,
            upload_ms: 0,
            state_upload: Duration::ZERO,
            download_ms: 0,
            for_all: Access::Open,
            by_machine: BTreeMap::new(),
        };
        Self { objects: MemoryLocation::new("job"), conditions: Arc::new(Mutex::new(conditions)) }
    }

    pub fn conditions(&self) -> MutexGuard<'_, Conditions> {
        lock(&self.conditions)
    }

    pub fn location_for(&self, machine: usize) -> Location {
        let store = self.clone();
        self.objects.with_faults(move |path, writes| store.conditions().fate(machine, path, writes))
    }

    /// The number of generation records, including closing ones.
    pub fn records(&self) -> usize {
        self.objects.paths().iter().filter(|path| path.starts_with("generations/")).count()
    }
}
