//! What happens to the machines and to the store. The seed selects a story, and draws its details.

use serde_bytes::ByteBuf;
use standin::Placement;
use standin::limits::CHUNKED_BYTES;
use std::time::Duration;
use tokio::time::Instant;

use super::fleet::{Fleet, RECOVER_AFTER};
use super::program::{LEDGER, Ledger};
use super::record::Record;
use super::store::Access;
use crate::fault_length::LongFault;
use crate::scenario::Checked;
use crate::trace::Trace;
use crate::work::lock;

const MACHINES: usize = 11;
const MAJORITY: usize = MACHINES / 2 + 1;
const FEWEST_LOST: usize = 3;
const RECOVER_MS: u64 = RECOVER_AFTER.as_secs() * 1000;
/// More than an upload keeps in memory, so that the rest is read from the disk much later.
const LARGE_BYTES: usize = 49 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Story {
    /// Machines are destroyed without notice.
    Wave,
    /// A majority survives, but reaches neither the store nor the replacements of the rest.
    CutOff,
    /// All machines lose power and keep their disks, or the store is down for all.
    PowerCut,
    /// Machines are destroyed while the store is down.
    LossDuringOutage,
    /// A second wave strikes around the time in which a claimant waits.
    WaveDuringClaim,
    /// A second wave strikes while the restored cluster gathers its machines and checkpoints.
    WaveDuringRestore,
    Notice,
    /// The wave strikes while a savepoint is uploaded.
    Upload,
    /// The wave strikes while the job ends, or afterwards.
    Ending,
    /// One machine uploads a large state that keeps changing.
    LargeUpload,
}

impl Story {
    pub fn of(seed: u64) -> Self {
        let common = [
            Self::Wave,
            Self::CutOff,
            Self::PowerCut,
            Self::LossDuringOutage,
            Self::WaveDuringRestore,
            Self::Notice,
            Self::Upload,
            Self::Ending,
            Self::WaveDuringClaim,
            Self::Notice,
        ];
        if seed % 100 == 9 { Self::LargeUpload } else { common[(seed % 10) as usize] }
    }
}

#[derive(Debug, Clone, Copy)]
enum Action {
    Start(usize),
    /// The machine stops, and keeps its disk.
    Kill(usize),
    Destroy(usize),
    /// The machine will be destroyed after so many milliseconds.
    Notice(usize, u64),
    SetAccess(usize, Access),
    SetAllAccess(Access),
    /// Cuts all links between the machines of two slots.
    Cut(usize, usize),
    HealLinks,
    Freeze(usize),
    Thaw(usize),
}

struct Director {
    fleet: Fleet,
    /// The actions that are to come, with their times in milliseconds.
    actions: Vec<(u64, Action)>,
    /// The fault of any length, until it is scheduled.
    long: Option<LongFault>,
}

pub async fn play(seed: u64, trace: Trace) -> Checked {
    let (story, record) = (Story::of(seed), Record::new(trace));
    if story == Story::LargeUpload {
        return large_upload(Fleet::new(seed, 1, record)?).await;
    }
    let mut director =
        Director { fleet: Fleet::new(seed, MACHINES, record)?, actions: vec![], long: LongFault::of(seed) };
    director.begin(story).await?;
    // In every other run of each story.
    let kept = if seed / 10 % 2 != seed % 2 { keep_oldest(&director.fleet).await? } else { None };
    if seed % 3 == 1 {
        delete_all_except(&director.fleet, kept.as_ref()).await?;
    }
    match story {
        Story::Wave | Story::LargeUpload => {
            director.interrupt();
            director.wave(FEWEST_LOST);
        }
        Story::CutOff => director.cut_off(),
        Story::PowerCut => director.power_cut(),
        Story::LossDuringOutage => director.loss_during_outage(),
        Story::WaveDuringClaim => director.wave_during_claim().await?,
        Story::WaveDuringRestore => director.wave_during_restore().await?,
        Story::Notice => director.notice(),
        Story::Upload => director.upload().await?,
        Story::Ending => director.ending().await?,
    }
    director.perform().await?;
    let fleet = &mut director.fleet;
    let is_rolled_back = |fleet: &Fleet| story == Story::PowerCut && fleet.store.records() > 1;
    fleet.wait_until("the_job_ends", |fleet| fleet.has_ended() || is_rolled_back(fleet)).await?;
    if is_rolled_back(fleet) {
        return Err("nothing_is_rolled_back: a new generation was claimed, although no disk was lost".into());
    }
    if fleet.generation == 1 {
        fleet.record.covers("runs without a recovery");
    }
    if let Some(name) = kept {
        fleet
            .store
            .objects
            .location()
            .verify(&name)
            .await
            .map_err(|e| format!("kept_savepoints_stay: {e}"))?;
        fleet.record.covers("kept savepoints");
    }
    fleet.record.check()
}

/// Keeps the savepoint that retention would delete next. Returns its name, unless that has just happened.
async fn keep_oldest(fleet: &Fleet) -> Checked<Option<String>> {
    let location = fleet.store.objects.location();
    let Some(oldest) = location.list().await?.pop() else { return Ok(None) };
    Ok(location.keep(&oldest.name).await.ok().map(|()| oldest.name))
}

/// Asks for the deletion of all other savepoints. The one that a recovery needs must stay, with all its packs.
async fn delete_all_except(fleet: &Fleet, kept: Option<&String>) -> Checked {
    let location = fleet.store.objects.location();
    for savepoint in location.list().await?.iter().filter(|it| Some(&it.name) != kept) {
        if location.delete(&savepoint.name).await.is_ok() {
            fleet.record.covers("deleted savepoints");
        }
    }
    let newest = location.list().await?.into_iter().next().ok_or("a_savepoint_stays: all were deleted")?;
    location.verify(&newest.name).await.map_err(|e| format!("a_savepoint_stays: {e}"))?;
    Ok(())
}

fn random_bytes(fleet: &mut Fleet, length: usize) -> ByteBuf {
    let mut bytes = vec![0; length];
    bytes.as_chunks_mut().0.iter_mut().for_each(|word| *word = fleet.random.any().to_le_bytes());
    ByteBuf::from(bytes)
}

async fn large_upload(mut fleet: Fleet) -> Checked {
    fleet.start(0).await?;
    fleet.wait_until("every_machine_joins", |fleet| fleet.store.records() > 0).await?;
    let (peer, _) = fleet.process(0).ok_or("every_machine_joins: there is no peer")?;
    fleet.store.conditions().upload_ms = 5000;
    peer.create(LEDGER, Ledger::new(random_bytes(&mut fleet, LARGE_BYTES)), Placement::Here).await?;
    let savepoint = fleet.save();
    fleet.supervise(Instant::now() + Duration::from_millis(200)).await?;
    let entry = fleet.append();
    fleet.outcome(entry).await??;
    fleet.outcome(savepoint).await?.map_err(|e| format!("savepoints_succeed: {e}"))?;
    fleet.record.covers("large uploads");
    fleet.record.check()
}

impl Director {
    /// Starts the job, and lets it run until some time after a savepoint.
    async fn begin(&mut self, story: Story) -> Checked {
        let fleet = &mut self.fleet;
        fleet.are_named = fleet.random.chance(40);
        if fleet.random.chance(20) {
            *lock(&fleet.ballast) = random_bytes(fleet, CHUNKED_BYTES);
        }
        for slot in 0..MACHINES {
            fleet.start(slot).await?;
        }
        fleet.wait_until("every_machine_joins", Fleet::is_complete).await?;
        fleet.runs_job = true;
        self.pause(300, 2500).await?;
        let fleet = &mut self.fleet;
        let savepoint = fleet.save();
        fleet.outcome(savepoint).await?.map_err(|e| format!("savepoints_succeed: {e}"))?;
        let is_flaky = fleet.random.chance(40);
        fleet.store.conditions().is_flaky = is_flaky;
        if is_flaky {
            fleet.record.covers("flaky stores");
        }
        fleet.record.trace.say(format_args!("{story:?}; named: {}", fleet.are_named));
        self.pause(0, 1500).await
    }

    async fn pause(&mut self, from_ms: u64, within_ms: u64) -> Checked {
        let time = Duration::from_millis(from_ms + self.fleet.random.below(within_ms));
        self.fleet.supervise(Instant::now() + time).await
    }

    /// Schedules an action for a random time in a range, and returns that time.
    fn at(&mut self, from_ms: u64, within_ms: u64, action: Action) -> u64 {
        let time = from_ms + self.fleet.random.below(within_ms + 1);
        self.actions.push((time, action));
        time
    }

    /// Splits the slots at random. The first part has between `fewest` and `most` of them.
    fn split(&mut self, fewest: usize, most: usize) -> (Vec<usize>, Vec<usize>) {
        let mut slots = Vec::from_iter(0..MACHINES);
        slots.sort_by_cached_key(|_| self.fleet.random.any());
        let rest = slots.split_off(fewest + self.fleet.random.below((most - fewest + 1) as u64) as usize);
        (slots, rest)
    }

    fn victims(&mut self, fewest: usize) -> Vec<usize> {
        let (victims, _) = self.split(fewest, MACHINES);
        self.fleet.record.covers(match victims.len() {
            MACHINES => "all machines lost",
            MAJORITY.. => "majorities lost",
            _ => "minorities lost",
        });
        victims
    }

    /// The length of the next fault in milliseconds: that of the run's long fault, or else the usual one.
    fn length(&mut self, usual_ms: u64) -> u64 {
        let Some(long) = self.long.take() else { return usual_ms };
        self.fleet.record.covers("long faults");
        long.ms
    }

    fn replace(&mut self, slot: usize, from_ms: u64, within_ms: u64, delay_ms: u64) {
        let lost = self.at(from_ms, within_ms, Action::Destroy(slot));
        self.at(lost + delay_ms, 1000, Action::Start(slot));
    }

    /// In some runs, the long fault cuts all links or freezes machines, instead of delaying the replacements.
    fn interrupt(&mut self) {
        let Some(LongFault { ms, mut random }) = self.long.take_if(|long| long.random.chance(60)) else {
            return;
        };
        self.fleet.record.covers("long faults");
        let (from_ms, freezes) = (random.below(3000), random.chance(40));
        for slot in 0..MACHINES {
            if !freezes {
                self.actions.extend((0..slot).map(|other| (from_ms, Action::Cut(slot, other))));
            } else if random.chance(50) {
                self.actions.extend([(from_ms, Action::Freeze(slot)), (from_ms + ms, Action::Thaw(slot))]);
            }
        }
        self.actions.push((from_ms + ms, Action::HealLinks));
    }

    fn wave(&mut self, fewest: usize) {
        let within_ms = *self.fleet.random.pick(&[0, 100, 1500]);
        let delay_ms = self.length(0);
        self.victims(fewest).into_iter().for_each(|slot| self.replace(slot, 0, within_ms, delay_ms));
    }

    fn cut_off(&mut self) {
        self.fleet.record.covers("majorities cut off");
        let (lost, old) = self.split(FEWEST_LOST, MACHINES - MAJORITY);
        for &slot in &lost {
            self.at(0, 0, Action::Destroy(slot));
            self.actions.extend(old.iter().map(|other| (0, Action::Cut(slot, *other))));
            self.at(0, 300, Action::Start(slot));
        }
        // If writes fail long before reads do, the old cluster has the longest lease when the claim is made.
        let unreadable_ms = if self.fleet.random.chance(70) { RECOVER_MS - 500 } else { 0 };
        let access = *self.fleet.random.pick(&[Access::Refused, Access::Silent]);
        let length_ms = self.length(2 * RECOVER_MS + 1500);
        for slot in old {
            self.at(0, 0, Action::SetAccess(slot, Access::ReadOnly));
            let unreadable = self.at(unreadable_ms.min(length_ms), 500, Action::SetAccess(slot, access));
            self.at(length_ms.max(unreadable), 1500, Action::SetAccess(slot, Access::Open));
        }
        self.at(length_ms, 1500, Action::HealLinks);
    }

    fn outage(&mut self) {
        self.fleet.record.covers("outages of the store");
        let access = *self.fleet.random.pick(&[Access::Refused, Access::Refused, Access::Silent]);
        self.at(0, 0, Action::SetAllAccess(access));
        let length_ms = self.length(RECOVER_MS + 1500);
        self.at(length_ms, 1500, Action::SetAllAccess(Access::Open));
    }

    fn power_cut(&mut self) {
        if self.fleet.random.chance(25) {
            return self.outage();
        }
        self.fleet.record.covers("power cuts");
        // A minority has no leader for longer than an empty machine would wait.
        let (early, _) = self.split(1, MAJORITY - 1);
        let length_ms = self.length(RECOVER_MS + 1000);
        for slot in 0..MACHINES {
            self.at(0, 0, Action::Kill(slot));
            self.at(if early.contains(&slot) { 0 } else { length_ms }, 500, Action::Start(slot));
        }
    }

    fn loss_during_outage(&mut self) {
        self.outage();
        // Only if all machines are new could they bootstrap an empty cluster.
        let fewest = *self.fleet.random.pick(&[FEWEST_LOST, MACHINES]);
        self.victims(fewest).into_iter().for_each(|slot| self.replace(slot, 0, 100, 0));
    }

    async fn wave_during_claim(&mut self) -> Checked {
        self.fleet.record.covers("waves during a claim");
        self.wave(MAJORITY);
        self.perform().await?;
        self.pause(RECOVER_MS - 1000, RECOVER_MS + 1000).await?;
        self.wave(FEWEST_LOST);
        Ok(())
    }

    async fn wave_during_restore(&mut self) -> Checked {
        self.fleet.record.covers("waves during a restore");
        self.wave(MAJORITY);
        self.perform().await?;
        self.fleet
            .wait_until("the_cluster_recovers", |fleet| fleet.generation > 1 || fleet.has_ended())
            .await?;
        self.pause(0, 2500).await?;
        let fewest = *self.fleet.random.pick(&[FEWEST_LOST, MAJORITY, MAJORITY + 2]);
        self.wave(fewest);
        Ok(())
    }

    fn notice(&mut self) {
        self.fleet.record.covers("waves with notice");
        // With a healthy store, the first machine that leaves has time for a savepoint.
        if !self.fleet.store.conditions().is_flaky {
            let mut entries = self.fleet.acknowledged();
            self.fleet.record.notes().saved.append(&mut entries);
        }
        let notice_ms = 1500 + self.fleet.random.below(2000);
        let delay_ms = self.length(0);
        for slot in self.victims(FEWEST_LOST) {
            let told = self.at(0, 300, Action::Notice(slot, notice_ms));
            self.replace(slot, told + notice_ms, 0, delay_ms);
        }
    }

    async fn upload(&mut self) -> Checked {
        self.fleet.record.covers("waves during an upload");
        self.fleet.store.conditions().upload_ms = 600;
        self.fleet.save();
        self.pause(100, 1200).await?;
        self.wave(FEWEST_LOST);
        Ok(())
    }

    async fn ending(&mut self) -> Checked {
        if self.fleet.random.chance(50) {
            self.fleet.record.covers("waves while the job ends");
            self.fleet.wait_until("the_job_ends", |fleet| !fleet.record.notes().finishing.is_empty()).await?;
            self.wave(MAJORITY);
        } else {
            self.fleet.record.covers("machines that come after the end");
            self.fleet.wait_until("the_job_ends", |fleet| fleet.record.notes().result.is_some()).await?;
            self.wave(MACHINES);
        }
        Ok(())
    }

    async fn perform(&mut self) -> Checked {
        let begin = Instant::now();
        self.actions.sort_by_key(|(time, _)| *time);
        let end = self.actions.last().map(|(time, _)| begin + Duration::from_millis(*time));
        self.fleet.record.notes().faults_end = end;
        for (time, action) in std::mem::take(&mut self.actions) {
            self.fleet.supervise(begin + Duration::from_millis(time)).await?;
            self.act(action).await?;
        }
        Ok(())
    }

    async fn act(&mut self, action: Action) -> Checked {
        let fleet = &mut self.fleet;
        fleet.record.trace.say(format_args!("{action:?}"));
        match action {
            Action::Start(slot) => fleet.start(slot).await?,
            Action::Kill(slot) => fleet.kill(slot),
            Action::Destroy(slot) => fleet.destroy(slot),
            Action::Notice(slot, ms) => fleet.give_notice(slot, Duration::from_millis(ms)),
            Action::SetAccess(slot, access) => {
                fleet.store.conditions().by_machine.insert(fleet.machine(slot), access);
            }
            Action::SetAllAccess(access) => fleet.store.conditions().for_all = access,
            Action::Cut(one, other) => {
                let [one, other] = [one, other].map(|slot| fleet.machine(slot));
                fleet.liveness.cut(one, other);
                fleet.liveness.cut(other, one);
            }
            Action::HealLinks => fleet.liveness.heal_links(),
            Action::Freeze(slot) => fleet.process(slot).iter().for_each(|(_, process)| process.freeze()),
            Action::Thaw(slot) => fleet.process(slot).iter().for_each(|(_, process)| process.thaw()),
        }
        Ok(())
    }
}
