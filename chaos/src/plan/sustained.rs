//! The fault of a plan that may have any length, and is never cut short.

use serde::{Deserialize, Serialize};

use super::{Back, Draw, Fault, Plan, Situation, Step, Way, Who};
use crate::fault_length::LongFault;
use crate::profile::Profile;

/// What fails in a [`Fault::Sustained`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outage {
    Kill(Back),
    /// A machine is replaced under another name.
    Lose,
    PowerCut,
    Freeze,
    Isolate(Way),
    /// The number determines the two sides.
    Split(u64),
    AllLinks,
}

impl Outage {
    /// An outage that a profile allows.
    pub fn draw(draw: &mut Draw, profile: Profile) -> Self {
        let machines = [Self::Kill(Back::Disk), Self::Kill(Back::Empty), Self::PowerCut];
        let [both, inbound, outbound] = [Way::Both, Way::In, Way::Out].map(Self::Isolate);
        let links = [both, inbound, outbound, Self::Split(draw.random.any()), Self::AllLinks, Self::AllLinks];
        let allowed = match profile {
            Profile::Network => links.to_vec(),
            Profile::Crash | Profile::Disks => machines.to_vec(),
            Profile::Clocks => vec![Self::Freeze],
            _ => [&machines[..], &links, &[Self::Freeze]].concat(),
        };
        *draw.random.pick(&allowed)
    }

    pub fn against(self, who: Who, for_ms: u64) -> Fault {
        match self {
            Self::Kill(back) => Fault::Kill { who, away_ms: for_ms, back },
            Self::Lose => Fault::Lose { who, away_ms: for_ms, forgets: false },
            Self::PowerCut => Fault::PowerCut { away_ms: for_ms },
            Self::Freeze => Fault::Freeze { who, for_ms },
            Self::Isolate(way) => Fault::Isolate { who, way, for_ms },
            Self::Split(draw) => Fault::Split { draw, for_ms },
            Self::AllLinks => Fault::CutAll { for_ms },
        }
    }
}

impl Plan {
    /// Adds the seed's long fault, if it has one. In half of the cases it waits for a step of a protocol.
    pub fn with_sustained_fault(mut self, profile: Profile) -> Self {
        use Situation::{Creating, Deciding, Joining, Joint, NewLeader};
        let Some(mut long) = LongFault::of(self.seed).filter(|_| !self.steps.is_empty()) else { return self };
        let mut draw = Draw::new(long.random.any());
        let outage = if self.is_ordinary() { Outage::Lose } else { Outage::draw(&mut draw, profile) };
        let situation =
            *draw.random.pick(&[Creating, Creating, Creating, Joining, Joint, NewLeader, Deciding]);
        let when = draw.random.chance(50).then_some(situation);
        let fault = Fault::Sustained { outage, who: draw.who(), for_ms: long.ms, when };
        self.steps.push(Step { at_ms: draw.random.below(self.seconds * 1000), fault });
        self.steps.sort_by_key(|step| step.at_ms);
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::ValueEnum;
    use std::collections::BTreeSet;

    #[test]
    fn every_profile_with_faults_has_some_of_every_order_of_magnitude() {
        for &profile in Profile::value_variants() {
            let plans =
                (0..200).map(|seed| Plan::draw(seed, None, 30, profile).with_sustained_fault(profile));
            let magnitude = |step: Step| match step.fault {
                Fault::Sustained { for_ms, .. } => Some(for_ms.ilog10()),
                _ => None,
            };
            let drawn = BTreeSet::from_iter(plans.flat_map(|plan| plan.steps).filter_map(magnitude));
            let expected = (1..=5).filter(|_| profile != Profile::Calm);
            assert_eq!(drawn, BTreeSet::from_iter(expected), "{profile:?}");
        }
    }
}
