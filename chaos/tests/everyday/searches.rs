//! Searches of long scenarios for a seed that detects an injected bug. They test the checkers and take minutes, so only
//! `make test-long-campaigns` runs them.

use super::{assert_detected, chaos, text};

#[test]
fn injected_bugs_in_upgrades_are_detected() {
    let mistakes = [
        "CommandAboveLevel",
        "RevisionsShareResults",
        "PostponedMessageTaken",
        "OutdatedAdmitted",
        "LeaseBelowLevel",
        "RaisedPastDownMember",
        "DeadLetterFromStaleTable",
    ];
    for mistake in mistakes {
        let run = chaos(&["canary", "--only", mistake, "--seeds", "300"]);
        assert!(run.status.success(), "{}", text(&run));
    }
}

#[test]
fn the_checks_of_waste_detect_their_injected_bugs() {
    for mistake in ["PausedAttemptRevoked", "DownCountsAsGone", "VoteTimeoutTooShort", "SlowClusterClaimed"] {
        assert_detected(mistake, "8");
    }
}

#[test]
fn injected_bugs_in_savepoint_claims_are_detected() {
    // The tests of the model detect `FenceLeaseFromReply`.
    for mistake in ["NoWaitAfterClaim", "SurvivorContinues", "ClaimByCurrentDisk"] {
        assert_detected(mistake, "30");
    }
}

#[test]
fn injected_bugs_in_savepoint_storage_are_detected() {
    for mistake in ["HeadBeforePacks", "PinsIgnored", "SharedPackDeleted"] {
        assert_detected(mistake, "30");
    }
}

#[test]
fn injected_bugs_in_savepoint_recovery_are_detected() {
    for mistake in ["StoreErrorAsNotFound", "BaseReused", "SessionsKept", "BootstrapWithoutStore"] {
        assert_detected(mistake, "30");
    }
}

#[test]
fn injected_bugs_in_large_data_are_detected() {
    for mistake in ["RepairsUnranked", "NeededCopyTrimmed"] {
        assert_detected(mistake, "10");
    }
}

#[test]
fn injected_bugs_in_reuse_are_detected() {
    for mistake in ["ChangedParameterReused", "ResultTakenTwice"] {
        assert_detected(mistake, "60");
    }
}

#[test]
fn injected_bugs_in_votes_and_copies_are_detected() {
    for mistake in ["CopiesOfThreeDisks", "RestartCostsVote", "VotesBeforeCopies"] {
        assert_detected(mistake, "30");
    }
}
