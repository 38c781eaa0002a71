//! The parts of a report that describe versions.

use crate::protocol::state::{Member, State};
use crate::protocol::upgrade::{Finalization, Software};
use crate::report::{SoftwareReport, UpgradeReport};
use crate::util::collections::CollectMap;

pub(super) fn software_report(member: &Member) -> SoftwareReport {
    let Software { release, level, program, .. } = member.software();
    SoftwareReport { release, level, program }
}

pub(super) fn upgrade_report(state: &State, plan: Finalization) -> UpgradeReport {
    let (level, finalized_program, newest_program) =
        (state.extension.level, state.oldest_program(), state.newest_program());
    UpgradeReport {
        level: level.number(),
        finalized_program,
        newest_program,
        is_pending: state.is_upgrade_pending(),
        blockers: plan.blockers.into_iter().collect_map(),
    }
}
