//! What `Job::start` needs in addition: it starts the peer, checks the program's arguments, and handles the exit.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;
use tokio::runtime::Handle;

use crate::id::ActorId;
use crate::peer::health::{ACTORS_BLOCKED, RUNTIME_BLOCKED};
use crate::peer::job_host::JobHost;
use crate::peer::own_process::Phase;
use crate::peer::savepoints::{LOCATION_PROBLEM, OTHER_SETTINGS};
use crate::peer::{Builder, Peer};
use crate::protocol::command::Intent;
use crate::protocol::launches::Launch;
use crate::report::Blocker;
use crate::task::Spawner;
use crate::util::lock::lock;

/// What the launcher cannot learn through ssh.
pub(crate) struct LaunchView {
    /// The log index of this view.
    pub(crate) index: u64,
    pub(crate) successor: Option<Launch>,
    /// The addresses of the members, except for those that were drained.
    pub(crate) hosts: BTreeSet<IpAddr>,
}

impl JobHost<'_> {
    /// `None` if this peer follows no log.
    pub(crate) fn launch_view(self, own: Launch) -> Option<LaunchView> {
        Some(self.shared.own.consensus()?.applied().read_at(|state, index, _| {
            let members =
                state.members.values().filter(|member| state.intent(member) != Some(Intent::Removal));
            let hosts = members.map(|member| member.addr.ip()).filter(|ip| !ip.is_unspecified());
            LaunchView { index, successor: state.successor_of(own), hosts: hosts.collect() }
        }))
    }
}

impl Builder {
    /// Makes the peer declare the run of `standin run` to which it belongs.
    pub(crate) fn declare_launch(&mut self, launch: Option<Launch>) {
        self.software.launch = launch;
    }

    pub(crate) fn chosen_data_dir(&self) -> Option<PathBuf> {
        self.data_dir.clone()
    }

    /// Removes the labels with this prefix, and returns whether there were any.
    pub(crate) fn remove_labels(&mut self, prefix: &str) -> bool {
        let before = self.labels.len();
        self.labels.retain(|name, _| !name.starts_with(prefix));
        self.labels.len() < before
    }

    /// Runs the actors of a registered kind on another runtime than the one that starts the peer.
    pub(crate) fn run_kind_on(mut self, name: &str, runtime: &Handle) -> Self {
        for kind in self.kinds.iter_mut().filter(|kind| kind.name() == name) {
            kind.runtime = Some(Spawner::on(runtime.clone()));
        }
        self
    }

    /// Makes a cluster with another lease duration refuse this peer.
    pub(crate) fn require_same_lease(mut self) -> Self {
        self.joining.requires_same_lease = true;
        self
    }

    /// Sets what happens when a later generation has started, before the peer fails.
    pub(crate) fn on_superseded(mut self, restart: impl Fn() + Send + Sync + 'static) -> Self {
        self.savepoints.on_superseded = Some(std::sync::Arc::new(restart));
        self
    }

    /// Passes each peer to `observe` when it starts. An unnamed process runs several before `start` returns.
    pub(crate) fn on_begin(mut self, observe: impl Fn(Peer) + Send + Sync + 'static) -> Self {
        self.on_begin = std::sync::Arc::new(observe);
        self
    }

    /// Keeps this peer from restoring a job that has never had the arguments with this digest. The returned function
    /// tells whether the peer has failed for that reason.
    pub(crate) fn claim_with_arguments(&mut self, digest: Option<u64>) -> impl Fn() -> bool + use<> {
        self.savepoints.arguments.digest = digest;
        let is_refused = self.savepoints.arguments.is_refused.clone();
        move || is_refused.load(std::sync::atomic::Ordering::Acquire)
    }
}

impl JobHost<'_> {
    /// Whether the error with which a peer has failed comes from its savepoint location.
    pub(crate) fn is_location_error(error: &str) -> bool {
        error.starts_with(LOCATION_PROBLEM) || error.starts_with(OTHER_SETTINGS)
    }

    /// The number of machines that have joined. Members that have died since count.
    pub(crate) fn arrivals(self) -> usize {
        self.shared
            .own
            .state(|state| state.members.values().filter(|m| !m.is_unclaimed_seat()).count())
            .unwrap_or(0)
    }

    /// Whether this process has waited long enough for the other machines. A development cluster waits for all.
    pub(crate) fn may_start_short(self) -> bool {
        let waited = lock(&self.shared.joining.pledger).waited(self.now());
        self.shared.bootstrap_quorum().is_some_and(|quorum| waited >= quorum.short_start_after())
    }

    /// Whether the members that are up have the votes that the leader is going to give them.
    pub(crate) fn has_expected_voters(self) -> bool {
        let Some(consensus) = self.shared.own.consensus() else { return false };
        let view = consensus.view();
        let [voters] = view.configuration.voters.as_slice() else { return false };
        // An uncommitted change of the voters could be lost with the leader.
        view.configuration.since.map(|id| id.index) <= view.committed
            && consensus.applied().read(|state| state.has_expected_voters(voters))
    }

    pub(crate) fn blockers(self) -> Vec<Blocker> {
        self.shared.blockers()
    }

    pub(crate) fn is_runtime_blocked(self) -> bool {
        self.shared.own.problems.actors_blocked() >= ACTORS_BLOCKED
    }

    pub(crate) fn is_any_runtime_blocked(self) -> bool {
        self.shared.own.problems.of_members().values().any(|problem| problem == RUNTIME_BLOCKED)
    }

    /// Whether an actor exists or is being created.
    pub(crate) fn is_listed(self, actor: &ActorId) -> bool {
        self.shared.own.life_of(actor).is_some()
    }

    /// Records the arguments in the savepoint location, as soon as `has_work` accepts the number of actors.
    pub(crate) fn mark_arguments(self, digest: u64, has_work: fn(usize) -> bool) {
        self.spawn_control(self.shared.clone().mark_arguments(digest, has_work));
    }

    /// Completes when the peer has failed, retired or stopped. The future does not keep the peer alive.
    pub(crate) fn membership_ended(self) -> impl Future<Output = ()> + Send + use<> {
        let mut phase = self.shared.own.phase.subscribe();
        async move { drop(phase.wait_for(Phase::is_over).await) }
    }

    /// Describes the panic of a library task, unless the peer had already been shut down.
    pub(crate) fn fatal_panic(self) -> Option<String> {
        let why = self.shared.own.control.panics().first_panic()?;
        (*self.shared.own.phase.borrow() != Phase::Stopped).then(|| why.to_owned())
    }

    /// Whether a departure would have to wait for a [`DepartureDelay`](super::DepartureDelay).
    pub(crate) fn is_departure_delayed(self) -> bool {
        self.shared.is_leaving.receiver_count() > 0
    }

    /// Keeps the peer running when the program's runtime ends. The caller must then report that, and make it leave.
    pub(crate) fn outlive_runtime(self) {
        self.shared.leavers.leave_after_runtime();
    }

    pub(crate) fn note_runtime_ended(self) {
        self.shared.leavers.note_runtime_ended();
    }
}
