//! Stable machines and copies on half of the voters, and the loss that each of them must survive.

use serde::{Deserialize, Serialize};
use standin::Builder;
use standin::actor::Copies;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};

use super::stage::Stage;
use crate::plan::{Draw, Plan};
use crate::profile::Profile;

/// The settings of the profile `durable`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Durability {
    /// Whether checkpoints are stored on half of the voters.
    pub majority: bool,
    /// The number of stable machines. They are the last ones, so that the first leader is not stable.
    pub stable: usize,
}

impl Plan {
    /// The plan of a seed in the profile `durable`: the usual faults, on enough machines to need many copies.
    pub fn durable(seed: u64, peers: Option<usize>, seconds: u64) -> Self {
        let mut draw = Draw::new(seed ^ 0xd0ab_0000);
        let peers = peers.unwrap_or(*draw.random.pick(&[7, 7, 8, 11]));
        let stable = *draw.random.pick(&[0, 0, 0, 2, 3, 3, 4]);
        let durability = Some(Durability { majority: stable == 0 || draw.random.chance(50), stable });
        Self { durability, ..Self::draw(seed, Some(peers), seconds, Profile::Default) }
    }

    fn is_stable(&self, at: usize) -> bool {
        self.durability.is_some_and(|it| at < self.peers && at + it.stable >= self.peers)
    }
}

/// For each process that is about to start, whether its machine is stable. Any other process is not stable.
#[derive(Clone)]
pub(super) struct StableStarts(Arc<Mutex<VecDeque<bool>>>);

impl StableStarts {
    /// Prepares the first start of every machine.
    pub(super) fn of(plan: &Plan) -> Self {
        Self(Arc::new(Mutex::new((0..plan.peers).map(|at| plan.is_stable(at)).collect())))
    }

    /// Prepares another start of one machine.
    pub(super) fn expect(&self, plan: &Plan, at: usize) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = [plan.is_stable(at)].into();
    }

    pub(super) fn setup(&self, plan: &Plan) -> impl Fn(Builder) -> Builder + use<> {
        let (starts, has_three_disks) = (self.0.clone(), plan.durability.is_some_and(|it| !it.majority));
        move |peer| {
            let is_stable = starts.lock().unwrap_or_else(PoisonError::into_inner).pop_front();
            let peer = peer.stable(is_stable.unwrap_or(false));
            if has_three_disks { peer.default_copies(Copies::Count(2)) } else { peer }
        }
    }
}

impl Stage {
    /// The largest loss that must cost neither an actor nor the majority, taken from `machines` in their order: all
    /// that are not stable, or else a minority of the voters and all other members. None in other profiles.
    pub(super) fn survivable_loss(&self, machines: &[usize]) -> Option<Vec<usize>> {
        let durability = self.plan.durability?;
        if durability.stable > 0 {
            return Some(machines.iter().copied().filter(|at| !self.plan.is_stable(*at)).collect());
        }
        let members = self.anybody().status().members;
        let votes = |at: &usize| members.get(&self.cluster.node(*at)).is_some_and(|member| member.votes);
        let (voters, mut lost): (Vec<usize>, Vec<usize>) = machines.iter().copied().partition(votes);
        lost.extend(voters.iter().take(voters.len().saturating_sub(1) / 2));
        durability.majority.then_some(lost)
    }
}
