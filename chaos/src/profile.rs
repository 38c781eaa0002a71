//! Named restrictions of what a seed draws, for whoever wants to look at one kind of trouble alone.

use clap::ValueEnum;

use crate::plan::family;

/// What a plan may be made of.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub enum Profile {
    /// Any faults, chosen by the seed
    #[default]
    Default,
    /// Partitions, storms and bad links only
    Network,
    /// Killed and stopped processes, power failures and replaced machines only
    Crash,
    /// Corrupt copies, flipped bits, and disks that fail or hang only
    Disks,
    /// Drifting clocks and frozen processes only
    Clocks,
    /// No faults, only the clients' workload
    Calm,
    /// Any faults, with 21 peers
    Large,
    /// Operator actions, combined with other faults in half of the runs
    Operator,
    /// Only actors that combine many features, on three or four peers with dense faults
    Combined,
    /// Only a job with long and misbehaving tasks, with faults and an operator
    Jobs,
    /// The same job, which the operator inspects, cancels and resumes after the faults
    Cancelled,
    /// Any faults, with stable machines or copies on half of the voters
    Durable,
}

const NETWORK: [u64; 6] =
    [family::ISOLATE, family::SPLIT, family::RING, family::SWIZZLE, family::STORM, family::BAD_LINK];
const CRASH: [u64; 15] = [
    family::KILL,
    family::POWER_CUT,
    family::USURP,
    family::CRASH_AT,
    family::STOP,
    family::DRAIN,
    family::MOVE,
    family::OVERTHROW,
    family::WHEN,
    family::MISLEAD,
    family::FORGET,
    family::RELAPSE,
    family::DISOWN,
    family::OTHER_VERSION,
    family::ECHO,
];
const DISKS: [u64; 5] = [family::ROT, family::BAD_DISK, family::STALL, family::FLIP_BITS, family::LAG];
const CLOCKS: [u64; 3] = [family::FREEZE, family::DRIFT, family::WAKE];

impl Profile {
    /// As it is written on the command line.
    pub fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    /// How many peers there are, if the seed has no say in it.
    pub fn peers(self) -> Option<usize> {
        (self == Self::Large).then_some(21)
    }

    fn families(self) -> Option<&'static [u64]> {
        match self {
            Self::Default | Self::Large | Self::Operator | Self::Combined | Self::Jobs => None,
            Self::Cancelled | Self::Durable => None,
            Self::Network => Some(&NETWORK),
            Self::Crash => Some(&CRASH),
            Self::Disks => Some(&DISKS),
            Self::Clocks => Some(&CLOCKS),
            Self::Calm => Some(&[]),
        }
    }

    /// Those of the families drawn that are allowed; all that are allowed, if the seed drew none of them.
    pub fn narrow(self, drawn: Vec<u64>) -> Vec<u64> {
        let Some(allowed) = self.families() else { return drawn };
        let both: Vec<u64> = drawn.into_iter().filter(|family| allowed.contains(family)).collect();
        if both.is_empty() { allowed.to_vec() } else { both }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Plan;
    use std::collections::BTreeSet;

    /// The names of all faults that many seeds draw.
    fn drawn(profile: Profile) -> BTreeSet<String> {
        let plans = (0..60).map(|seed| Plan::draw(seed, None, 60, profile));
        plans.flat_map(|plan| plan.steps).map(|step| step.fault.family()).collect()
    }

    fn names(of: &[&str]) -> BTreeSet<String> {
        of.iter().map(|name| (*name).to_owned()).collect()
    }

    #[test]
    fn a_profile_draws_its_own_faults_only_and_all_of_them() {
        assert_eq!(
            drawn(Profile::Crash),
            names(&[
                "Kill",
                "PowerCut",
                "Usurp",
                "CrashAt",
                "Stop",
                "Drain",
                "Move",
                "Overthrow",
                "When",
                "Mislead",
                "Forget",
                "Relapse",
                "Disown",
                "OtherVersion",
                "Echo"
            ])
        );
        let network = ["Isolate", "Split", "Ring", "Swizzle", "Storm", "BadLink"];
        assert_eq!(drawn(Profile::Network), names(&network));
        assert_eq!(drawn(Profile::Disks), names(&["Rot", "BadDisk", "Stall", "FlipBits", "Lag"]));
        assert_eq!(drawn(Profile::Clocks), names(&["Freeze", "Drift", "Wake"]));
        assert_eq!(drawn(Profile::Calm), names(&[]));
        assert!(drawn(Profile::Default).len() >= 14);
        let chores = [
            "Depart",
            "Grow",
            "Churn",
            "Lose",
            "Roll",
            "Relocate",
            "Unmount",
            "Suspend",
            "Stall",
            "Abandon",
            "Upgrade",
            "CrashLoop",
        ];
        assert!(drawn(Profile::Operator).is_superset(&names(&chores)));
    }

    #[test]
    fn an_operator_changes_no_fault_of_a_seed() {
        let (mut alone, mut amid) = (0, 0);
        for seed in 0..40 {
            let usual = Plan::draw(seed, None, 60, Profile::Default);
            let with = Plan::draw(seed, None, 60, Profile::Operator);
            assert!(usual.operator.is_none() && with.operator.is_some());
            assert_eq!((usual.peers, usual.clients, usual.sync_us), (with.peers, with.clients, with.sync_us));
            let is_there = usual.steps.iter().all(|step| with.steps.contains(step));
            *if is_there { &mut amid } else { &mut alone } += 1;
            assert!(is_there || with.is_ordinary() || with.steps.iter().any(|s| s.fault.family() == "Stall"));
        }
        assert!(alone > 5 && amid > 5, "{alone}, {amid}");
    }

    #[test]
    fn a_profile_leaves_the_rest_of_a_plan_alone() {
        for seed in 0..40 {
            let usual = Plan::draw(seed, None, 60, Profile::Default);
            let crash = Plan::draw(seed, None, 60, Profile::Crash);
            let large = Plan::draw(seed, None, 60, Profile::Large);
            assert_eq!((usual.peers, usual.wide), (crash.peers, crash.wide));
            assert_eq!((21, &usual.steps), (large.peers, &large.steps));
            assert_eq!(Plan::draw(seed, Some(4), 60, Profile::Large).peers, 4, "--nodes wins");
        }
    }
}
