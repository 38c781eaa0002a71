//! Simulates rolling upgrades of the library and of the program, with rollbacks, faults and races with finalizing.
//!
//! A run checks that no message or timer is lost, repeated or reordered, that no member is below the cluster's level,
//! that finalizing succeeds only when it is safe, and that a job never mixes the results of two revisions.

pub mod actors;
mod interruptions;
mod machines;
pub mod program;
mod rollout;

use standin::canary::Mistake;

use crate::scenario::Scenario;

pub const SCENARIO: Scenario =
    Scenario { command: "upgrade", play: |seed, trace| Box::pin(rollout::play(seed, trace)) };

/// The invariant that detects an injected bug, if that bug shows only during an upgrade.
pub fn detector_of(mistake: Mistake) -> Option<&'static str> {
    Some(match mistake {
        Mistake::RaisedPastDownMember => "down_members_prevent_finalizing",
        Mistake::OutdatedAdmitted => "no_member_below_the_level",
        Mistake::CommandAboveLevel => "no_command_above_the_level",
        Mistake::LeaseBelowLevel => "no_lease_below_the_level",
        Mistake::PostponedMessageTaken => "messages_are_exact",
        Mistake::DeadLetterFromStaleTable => "no_dead_letters",
        Mistake::RevisionsShareResults => "revisions_are_not_mixed",
        _ => return None,
    })
}
