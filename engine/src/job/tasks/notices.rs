//! Warnings about stored results that a stage without declared parameters receives by its position.

use standin_core::reuse::list_names;
use std::sync::atomic::Ordering;

use crate::Standing;
use crate::actor::Actor;
use crate::job::scheduler::ProgramSet;
use crate::job::scheduler::messages::StageHeader;
use crate::job::scheduler_actor::SchedulerActor;
use crate::job::tasks::plan::ActiveStage;
use crate::util::lock::lock;

/// Warns once if the job was started again. A process that joins running ones is an ordinary replacement.
pub(super) fn announce_reuse(stage: &ActiveStage) {
    if stage.memory.has_announced_reuse.swap(true, Ordering::Relaxed) {
        return;
    }
    let (peer, own, title) = (stage.peer.clone(), stage.worker.incarnation, stage.plan.name.title.clone());
    let warn_if_oldest = move || {
        let workers = peer.job_host().members(Some(SchedulerActor::KIND)).members;
        let is_oldest =
            !workers.iter().any(|other| other.standing == Standing::Up && other.incarnation < own);
        if is_oldest {
            crate::warn!(
                node = %peer.node_id(), stage = title,
                advice = "if you have changed a task's function, call `revise` before its stage",
                "reusing stored results from before this process started; a changed program does not recompute them"
            );
        }
        is_oldest
    };
    if !warn_if_oldest() {
        // The processes of the earlier run count as up until their leases have expired.
        let expiry = stage.peer.job_host().lease() * 3;
        stage.peer.job_host().spawn_control(async move {
            tokio::time::sleep(expiry).await;
            warn_if_oldest();
        });
    }
}

/// Whether most processes have started since a stage was opened. A minority that is killed counts as up for a while.
fn is_restarted_since(stage: &ActiveStage, header: &StageHeader) -> bool {
    let workers = stage.peer.job_host().members(Some(SchedulerActor::KIND)).members;
    let up = workers.iter().filter(|worker| worker.standing == Standing::Up);
    let (earlier, later): (Vec<_>, Vec<_>) = up.partition(|worker| worker.incarnation.0 <= header.opened_at);
    earlier.len() < later.len()
}

/// Warns once if a stage, loop or scope gets stored results only because its name has been used as often before.
pub(super) fn announce_repeated_name(stage: &ActiveStage, header: &StageHeader) {
    let claim = &stage.plan.name.claim;
    if claim.start.count > 1
        && !claim.name.is_empty()
        && claim.scope.is_root()
        && stage.plan.watched.is_none()
        && is_restarted_since(stage, header)
        && !stage.memory.has_announced_repeated_name.swap(true, Ordering::Relaxed)
    {
        crate::warn!(
            node = %stage.peer.node_id(), stage = stage.plan.name.title,
            advice = "unless the program starts the same stages, loops and scopes as before, declare their \
             parameters",
            "a name that is used repeatedly gets stored results by position; they are wrong if the program's \
             list has changed, unless it declares its parameters"
        );
    }
}

/// Warns of each watched value that differs from the one with which the stage was opened, once for each name.
pub(super) fn announce_watched(stage: &ActiveStage, header: &StageHeader, has_results: bool) {
    const NAMES_ANNOUNCED: usize = 64;
    let Some((own, stored)) = stage.plan.watched.as_ref().zip(header.watched.as_ref()) else { return };
    let mut names = own.declaration.differences(stored);
    let is_reused = has_results && header.opened_at < stage.worker.incarnation.0;
    let note = own.note.as_ref().filter(|_| is_reused && is_restarted_since(stage, header));
    let mut announced = lock(&stage.memory.announced_differences);
    names.retain(|name| announced.len() < NAMES_ANNOUNCED && announced.insert(name.clone()));
    let title = &stage.plan.name.title;
    if !names.is_empty() {
        crate::alert!(
            node = %stage.peer.node_id(), stage = title, differences = list_names(&names),
            advice = "if it does, use `standin.Job()`, or call `job.revise` before the stage",
            "a stage mixes results with those of other values or code, from an earlier run or another \
             process; they are wrong if the difference affects them"
        );
    }
    if let Some(note) = note.filter(|note| announced.insert((*note).clone())) {
        crate::log::report_reuse(title, note);
    }
}

/// Warns once if a map's stored results come from another line of the same program version. This cannot be an error,
/// because a rebuild can move lines, and machines may deliberately start one map from different lines.
pub(super) fn announce_other_site(stage: &ActiveStage, header: &StageHeader, programs: &ProgramSet) {
    let (name, own) = (&stage.plan.name, stage.peer.job_host().program());
    if name.map.is_some()
        && header.site != stage.plan.site.load(Ordering::Relaxed)
        && programs.to_vec().iter().all(|program| *program == own)
        && !stage.memory.has_announced_site.swap(true, Ordering::Relaxed)
    {
        crate::alert!(
            node = %stage.peer.node_id(), stage = name.title,
            advice = "unless both lines compute the same results, name the stages with `Job::run`, and start \
             a new job",
            "a map receives results from another source line; they are wrong if this process has skipped a map"
        );
    }
}

/// Warns once of each other program whose work this process uses.
pub(super) fn announce_programs(stage: &ActiveStage, programs: &ProgramSet) {
    let (node, own) = (stage.peer.node_id(), stage.peer.job_host().program());
    for program in programs.to_vec() {
        if lock(&stage.memory.programs).insert(program) && program != own {
            let stage = &stage.plan.name.title;
            crate::warn!(
                %node, stage, program, own,
                advice = "unless the change is compatible, roll out a program that calls `revise` before the \
                 stage",
                "using results that another program version has computed"
            );
        }
    }
}
