//! What an operator does in a run, drawn from its seed: apart from the faults, which are the same without him.

use crate::plan::{Draw, Drill, Ending, Errand, Farewell, Fault, Outage, Plan, Step};
use crate::profile::Profile;

/// What he does, by number.
pub const CHORES: u64 = 10;
/// In how many runs of a hundred each of the rare things happens.
const RARE: u64 = 12;
/// How long a disk may take to sync that is not slow, in microseconds.
const QUICK_SYNC_US: u64 = 8000;

impl Plan {
    /// The same plan with an operator, if the profile has one.
    pub fn with_operator(mut self, profile: Profile, scale: u64) -> Self {
        if profile != Profile::Operator {
            return self;
        }
        let mut draw = Draw::new(self.seed.rotate_left(17) ^ OPERATOR_SALT);
        if draw.random.chance(50) {
            self.steps.clear();
            self.wild_clocks = false;
        }
        // His own mix in each run: what goes wrong first would hide the rest.
        let mut chores: Vec<u64> = (0..CHORES).filter(|_| draw.random.chance(30)).collect();
        if chores.is_empty() {
            chores.push(draw.random.below(CHORES));
        }
        let most_gap = *draw.random.pick(&[4_000, 15_000, 40_000]) * scale;
        let mut at_ms = draw.between(0, most_gap / 2);
        while at_ms < self.seconds * 1000 {
            let one = *draw.random.pick(&chores);
            self.steps.push(Step { at_ms, fault: draw.chore(one, scale) });
            at_ms += draw.between(500, most_gap);
        }
        let endings = [Ending::PowerCut, Ending::Losses, Ending::Farewell];
        self.operator = Some(*draw.random.pick(&endings));
        self.add_rare_days(&mut draw, scale);
        self.steps.sort_by_key(|step| step.at_ms);
        self.drill = self.draw_drill(&mut draw);
        self
    }

    /// A drill needs a cluster that has not left, three voters, and the disks and links of a data centre.
    fn draw_drill(&self, draw: &mut Draw) -> Option<Drill> {
        let is_fit = self.operator != Some(Ending::Farewell) && self.most_voters() >= 3;
        if !is_fit || self.wide || self.sync_us > QUICK_SYNC_US {
            return None;
        }
        // The longer one takes to simulate, the rarer it is.
        Some(match draw.random.below(60) {
            0..10 => Drill::LeaderDeath,
            10..14 => Drill::Burst,
            14..18 => Drill::SilentContacts,
            18..22 => Drill::DisksFail,
            22..26 => Drill::NameExpiry,
            26 => Drill::LongReplies { sessions: 1, at_once: 3 },
            27 => Drill::LongReplies { sessions: 12, at_once: 1 },
            28 => Drill::Restores,
            29 | 30 if self.snapshot_every < 200 => Drill::SlowLink,
            _ => return None,
        })
    }

    /// What does not happen every day, or in every cluster.
    fn add_rare_days(&mut self, draw: &mut Draw, scale: u64) {
        let end_ms = self.seconds * 1000;
        if draw.random.chance(RARE) {
            self.max_voters = Some(*draw.random.pick(&[1, 3, 3]));
        }
        if draw.random.chance(RARE) {
            for _ in 0..draw.between(1, 2) {
                self.steps.push(Step {
                    at_ms: draw.between(0, end_ms / 2),
                    fault: Fault::Upgrade { who: draw.who() },
                });
            }
        }
        if draw.random.chance(RARE) {
            let (starts, up_ms) =
                (draw.between(2, 24) as u8, scale * draw.between(1, 45) * draw.between(1, 45));
            self.steps.push(Step {
                at_ms: draw.between(0, end_ms),
                fault: Fault::CrashLoop { who: draw.who(), starts, up_ms },
            });
        }
        if draw.random.chance(RARE) {
            // A volume hangs for longer than anybody waits, while the job goes on creating actors.
            let (at_ms, for_ms) = (draw.between(0, end_ms / 4), draw.between(30_000, 45_000));
            self.steps.push(Step { at_ms, fault: Fault::Stall { who: draw.who(), for_ms } });
            for _ in 0..3 {
                let fault = Fault::Abandon { who: draw.who(), what: Errand::Create, after_ms: for_ms };
                self.steps.push(Step { at_ms: at_ms + draw.between(0, 10_000), fault });
            }
        }
    }
}

impl Fault {
    /// Whether it is something that an operator does, or an ordinary machine.
    pub fn is_chore(&self) -> bool {
        matches!(
            self,
            Self::Depart { .. }
                | Self::Grow { .. }
                | Self::Churn { .. }
                | Self::Lose { .. }
                | Self::Sustained { outage: Outage::Lose, .. }
                | Self::Roll { .. }
                | Self::Relocate { .. }
                | Self::Unmount { .. }
                | Self::Suspend { .. }
                | Self::Abandon { .. }
                | Self::Upgrade { .. }
                | Self::CrashLoop { .. }
        )
    }
}

impl Farewell {
    /// Whether it tells the others not to count on it.
    pub fn leaves(self) -> bool {
        !matches!(self, Self::Kill | Self::Stop)
    }
}

/// Makes his numbers others than those of the faults.
pub const OPERATOR_SALT: u64 = 0x6f70_6572_6174_6f72;

impl Draw {
    fn few(&mut self) -> u32 {
        *self.random.pick(&[1, 1, 1, 2, 2, 3, 6])
    }

    fn farewell(&mut self) -> Farewell {
        use Farewell::{Drain, Kill, Leave, LeaveBusy, Stop};
        *self.random.pick(&[Kill, Stop, Leave, Leave, LeaveBusy, Drain, Drain])
    }

    /// One of the [`CHORES`].
    pub fn chore(&mut self, of: u64, scale: u64) -> Fault {
        let for_ms = scale * self.between(1, 60) * self.between(1, 10) * 10;
        match of {
            0 | 1 => {
                let way = match self.random.below(8) {
                    0 => Farewell::LeaveBusy,
                    1..4 => Farewell::Leave,
                    _ => Farewell::Drain,
                };
                Fault::Depart { who: self.who(), many: self.few(), way }
            }
            2 => Fault::Grow { many: self.few() },
            3 => Fault::Churn { many: self.between(2, 25) as u32 },
            4 => Fault::Lose { who: self.who(), away_ms: for_ms, forgets: self.random.chance(50) },
            5 => Fault::Roll { way: self.farewell(), away_ms: for_ms / 4 + 20 },
            6 => Fault::Relocate {
                contacts: self.between(2, 4) as u32,
                gap_ms: self.between(0, 3000),
                away_ms: for_ms / 2 + 20,
            },
            7 => Fault::Unmount { who: self.who(), for_ms: for_ms * 2 + 1000 },
            8 if self.random.chance(50) => Fault::Suspend { who: self.who(), for_ms: for_ms * 2 },
            8 => Fault::Stall { who: self.who(), for_ms: for_ms * 5 },
            _ => {
                let what = [Errand::Leave, Errand::Drain, Errand::Create, Errand::Create, Errand::Move];
                let after_ms = self.between(0, 40) * self.between(0, 40);
                Fault::Abandon { who: self.who(), what: *self.random.pick(&what), after_ms }
            }
        }
    }
}
