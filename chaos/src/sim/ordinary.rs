//! What an operator may count on when the faults have stopped: the one place that says so.
//!
//! Once a majority of the machines runs that were not drained (one that was lost or left counts for [`MISSED`]), then
//! within a minute
//! - a machine under a fresh name gets in;
//! - actors are created, also under a name whose creation was given up half way;
//! - every actor answers whoever waits for a checkpoint, and whoever does not. That includes one whose state only
//!   a newer program can read, as long as one machine runs that.
//!
//! A move undoes nothing, even if the state cannot be written.
//!
//! Who leaves and is told that it has takes along no last copy, and no vote that the others need at that time.
//!
//! An actor whose home is gone for good waits for that, if its policy says so and whoever ran it last is gone too. Then
//! it is moved to another peer, or a machine is started under its home's name, or that name is forgotten: it goes on
//! after any of the three.

use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

use standin::actor::FailoverPolicy;
use standin::id::NodeId;
use standin::{ActorStatus, CallError, MemberStatus, Peer, Standing};

use super::operator::{DEPARTURE, MISSED};
use super::stage::{RETRY, Stage, origin};
use super::{Violation, promises};
use crate::plan::{Back, Ending};
use crate::work::{History, adopt_register, is_decided, make_register, probe, survives_a_move, versioned};

/// How long one attempt may take.
const ATTEMPT: Duration = Duration::from_secs(5);

impl Stage {
    /// How long it may take until all is as it should be.
    fn soon(&self) -> Duration {
        Duration::from_secs(if self.plan.wide { 180 } else { 60 })
    }

    /// How long a power cut may be felt.
    fn very_soon(&self) -> Duration {
        self.soon() / 3
    }

    /// Whether all that the head of this file says is so.
    ///
    /// # Errors
    /// What is not.
    pub(super) async fn all_goes_on(&mut self, when: &str) -> Result<(), Violation> {
        let broken = |name, what: String| Err(Violation::new(name, format!("{when}: {what}")));
        let end = Instant::now() + self.soon();
        let newcomer = match self.add().await {
            Ok(at) => self.cluster.peer(at).clone(),
            Err(why) => return broken(promises::LETS_IN, why),
        };
        if let Err(why) = newcomer.joined(self.soon()).await {
            return broken(promises::LETS_IN, why.to_string());
        }
        // The operator decides from one peer's directory, which is empty or outdated if that peer has just started.
        let admitted = newcomer.status().incarnation.map_or(0, |incarnation| incarnation.0);
        while self.anybody().status().applied < admitted {
            if Instant::now() >= end {
                let node = self.anybody().node_id();
                return broken(
                    promises::LETS_IN,
                    format!("{node} has not applied the admission at {admitted}"),
                );
            }
            sleep(RETRY).await;
        }
        self.operator.begun.push(format!("new-{}", self.running.len()));
        for key in std::mem::take(&mut self.operator.begun) {
            // It may have come into being before its home went for good.
            let adopt = async |peer: &Peer| adopt_register(peer, &key).await;
            if let Err(why) = self.find_a_home(&key, FailoverPolicy::Wait, adopt).await {
                return broken(promises::MOVES, why);
            }
            // It is there, or it is not: whoever asks hears of it.
            let made = async |peer| {
                is_decided(peer, &key, ATTEMPT).await?;
                make_register(peer, &key).await.map_err(|e| e.to_string())?;
                probe(peer, &key, ATTEMPT).await
            };
            while let Err(why) = made(self.anybody()).await {
                if Instant::now() >= end {
                    let line = self.line_of(&key);
                    return broken(promises::CREATES, format!("{key}: {why}; {line:?}"));
                }
                sleep(RETRY).await;
            }
        }
        let cast = self.cast();
        if let Some(line) = self.anybody().actors().into_iter().find(|line| self.is_taken_along(line)) {
            return broken(promises::LEAVES_COPIES, format!("{line:?}"));
        }
        if let Err(why) = self.forget_some(end).await {
            return broken(promises::FORGETS, why);
        }
        for member in cast.members() {
            let (actor, _, draw) = origin(member);
            let adopt = async |peer: &Peer| member.move_to(peer, peer.node_id()).await;
            if let Err(why) = self.find_a_home(&member.key(), self.plan.down(actor, draw), adopt).await {
                return broken(promises::MOVES, why);
            }
        }
        let end = end.max(Instant::now() + self.soon() / 2);
        for member in cast.members() {
            while let Err(why) = member.answers(self.anybody(), ATTEMPT).await {
                if Instant::now() >= end {
                    let line = self.line_of(&member.key());
                    return broken(promises::ANSWERS, format!("{}: {why}; {line:?}", member.key()));
                }
                sleep(RETRY).await;
            }
        }
        // The newcomer has the newer program, if there is one.
        for number in self.upgrade.actors().await {
            while let Err(why) = versioned::answers(&newcomer, number, ATTEMPT).await {
                if Instant::now() >= end {
                    let line = self.line_of(&versioned::key(number));
                    return broken(promises::ANSWERS, format!("of the newer program: {why}; {line:?}"));
                }
                sleep(RETRY).await;
            }
        }
        self.trace.say(format_args!("all goes on {when}"));
        Ok(())
    }

    /// What the directory has of an actor.
    fn line_of(&self, key: &str) -> Option<ActorStatus> {
        self.anybody().actors().into_iter().find(|line| line.id.key() == key)
    }

    /// Whether all copies of an actor's newest checkpoint were on disks of machines that left in good order.
    fn is_taken_along(&self, line: &ActorStatus) -> bool {
        let members = self.anybody().status().members;
        let owner = |disk| members.iter().find(|(_, member)| member.raft_id == disk);
        let has_left = |disk| owner(disk).is_some_and(|(_, member)| member.standing == Standing::Left);
        line.lost || (!line.holders.is_empty() && line.holders.iter().all(|disk| has_left(*disk)))
    }

    /// Takes half of the names out of the table whose machines are gone for good: their actors go on elsewhere.
    async fn forget_some(&mut self, end: Instant) -> Result<(), String> {
        let gone: Vec<usize> = self.operator.gone.keys().copied().collect();
        for node in gone.into_iter().map(|at| self.cluster.node(at)) {
            let is_there = |peer: &Peer| peer.status().members.contains_key(&node);
            if !self.random.chance(50) {
                continue;
            }
            while is_there(self.anybody()) {
                let Err(why) = self.anybody().forget(&node).await else { break };
                if Instant::now() >= end {
                    let disk = self.anybody().status().members.get(&node).map(|member| member.raft_id);
                    let lines = self.anybody().actors().into_iter();
                    let mut needs =
                        lines.filter(|line| line.holders.iter().any(|holder| Some(*holder) == disk));
                    return Err(format!("{node}, {disk:?}: {why}; {:?}", needs.next()));
                }
                sleep(RETRY).await;
            }
        }
        Ok(())
    }

    /// Sees to an actor that waits for somebody who is gone for good. `adopt` moves it to the peer that is asked.
    async fn find_a_home(
        &mut self,
        key: &str,
        down: FailoverPolicy,
        adopt: impl AsyncFn(&Peer) -> Result<(), CallError>,
    ) -> Result<(), String> {
        let peer = self.anybody().clone();
        let is_gone = |at: usize| self.operator.gone.contains_key(&at);
        // Whose machine was lost just now is not missed yet.
        let end = Instant::now() + self.soon();
        let (line, host) = loop {
            // Without a checkpoint it never came into being.
            let Some(line) = self.line_of(key).filter(|line| line.checkpoint.is_some()) else {
                return Ok(());
            };
            let is_host = |member: &MemberStatus| Some(member.incarnation) == line.host;
            let members = peer.status().members;
            let host = members.iter().find(|(_, member)| is_host(member));
            let host = host.map(|(node, m)| (self.cluster.index(node), m.standing == Standing::Up));
            match host {
                Some((at, true)) if is_gone(at) && Instant::now() < end => sleep(RETRY).await,
                _ => break (line, host),
            }
        };
        let runs = host.is_some_and(|(_, is_up)| is_up);
        let home = self.cluster.index(&line.home);
        // It may have been sent home from a dead machine before anybody knew that its home was dead, too.
        let host = host.map(|(at, _)| at).or_else(|| self.operator.hosts.get(&line.id.to_string()).copied());
        let is_awaited = host.is_some_and(|at| !is_gone(at)) || down != FailoverPolicy::Wait;
        if runs || !is_gone(home) || is_awaited || self.is_taken_along(&line) {
            return Ok(());
        }
        if self.random.chance(30) {
            self.operator.gone.remove(&home);
            self.bring_back(home, Back::Empty).await;
            if !self.running[home] {
                return Err(format!("{key}, whose home did not start"));
            }
            let joined = self.cluster.peer(home).joined(self.soon()).await;
            return joined.map_err(|e| format!("{key}, whose home is back: {e}"));
        }
        // Its disk may have hung until a moment ago.
        let is_up = peer.wait_until(|status| status.holds_lease, self.soon()).await;
        is_up.map_err(|e| format!("{key}, whose next home is not up: {e}"))?;
        let moved = adopt(&peer).await;
        self.trace.say(format_args!("{key}, whose home is gone, is moved: {moved:?}"));
        moved.map_err(|e| format!("{key}, whose home is gone: {e}"))
    }

    /// Takes those away without whom the others are to go on. An operator's machines need not be dead for that: of some
    /// only the disk hangs. Who those are.
    pub(super) fn leave_alone(&mut self, some: Vec<usize>) -> Vec<usize> {
        let mut hung = vec![];
        for at in some.into_iter().filter(|at| self.running[*at]).collect::<Vec<_>>() {
            if self.plan.operator.is_some() && self.random.chance(50) {
                self.trace.say(format_args!("peer-{}'s disk hangs", at + 1));
                hung.push(at);
            } else {
                self.kill(at);
            }
        }
        hung
    }

    /// What comes after the last faults.
    pub(super) async fn end_days(&mut self, ending: Ending, history: &mut History) -> Result<(), Violation> {
        self.a_move_undoes_nothing().await?;
        match ending {
            Ending::PowerCut => self.power_cut().await?,
            Ending::Losses => {
                for when in ["after a loss", "after another loss"] {
                    self.lose_a_minority().await;
                    self.all_goes_on(when).await?;
                }
            }
            Ending::Farewell => return self.all_leave().await,
        }
        self.check_invariants().await?;
        self.last_questions(history).await
    }

    async fn a_move_undoes_nothing(&mut self) -> Result<(), Violation> {
        let up = self.up();
        let (from, to) = (*self.random.pick(&up), *self.random.pick(&up));
        let is_writable = self.random.chance(90);
        let what = match survives_a_move(self.cluster.peer(from), &self.cluster.node(to), is_writable).await {
            Ok(true) => return Ok(()),
            Ok(false) => "its last message is undone".to_owned(),
            Err(e) => e.to_string(),
        };
        let what = format!("peer-{} to peer-{}, writable: {is_writable}: {what}", from + 1, to + 1);
        Err(Violation::new(promises::MOVES_WHOLE, what))
    }

    async fn power_cut(&mut self) -> Result<(), Violation> {
        let all = self.up();
        self.trace.say("a power cut");
        all.iter().for_each(|at| self.kill(*at));
        for at in all.iter().copied() {
            self.bring_back(at, Back::Disk).await;
        }
        let end = Instant::now() + self.very_soon();
        for at in all {
            let left = end.saturating_duration_since(Instant::now());
            if let Err(e) = self.cluster.peer(at).joined(left).await {
                return Err(Violation::new(promises::IS_BACK, format!("peer-{}: {e}", at + 1)));
            }
        }
        self.all_goes_on("after a power cut").await
    }

    /// How many members vote, and how many of these run.
    pub(super) fn count_voters(&self) -> (usize, usize) {
        let members = self.anybody().status().members;
        let voters = members.iter().filter(|(_, member)| member.votes);
        (voters.clone().count(), voters.filter(|(node, _)| self.running[self.cluster.index(node)]).count())
    }

    /// Whether those that run would stand the loss of fewer than if they had always been by themselves.
    fn counts_on_the_lost(&self) -> bool {
        let members = self.anybody().status().members;
        let runs = |node: &NodeId| self.running[self.cluster.index(node)];
        let is_unnoticed = members.iter().any(|(node, m)| m.standing == Standing::Up && !runs(node));
        let (all, living) = self.count_voters();
        is_unnoticed || all / 2 > living / 2 || !self.cluster.is_well()
    }

    /// As many are lost as the others survive, once nobody counts any more on whom was lost before.
    async fn lose_a_minority(&mut self) {
        // Quiet minutes take as long to simulate as all the faults, so only some runs sit them out.
        let (end, sits_out) = (Instant::now() + MISSED, self.random.chance(5));
        while Instant::now() < end && (sits_out || self.counts_on_the_lost()) {
            sleep(Duration::from_secs(1)).await;
        }
        self.operator.write_off_the_lost();
        self.wiped.fill(false);
        let mut some = self.up();
        for last in (1..some.len()).rev() {
            some.swap(last, self.random.below(last as u64 + 1) as usize);
        }
        some.truncate((some.len() - 1) / 2);
        // Of many machines some have no vote: those that have must not lose their majority either.
        let members = self.anybody().status().members;
        let votes = |at: usize| members.get(&self.cluster.node(at)).is_some_and(|m| m.votes);
        let mut spare = self.up().into_iter().filter(|at| votes(*at)).count().saturating_sub(1) / 2;
        some.retain(|at| {
            let may_go = !votes(*at) || spare > 0;
            spare -= usize::from(votes(*at) && may_go);
            may_go
        });
        for at in some {
            if self.leaves_a_copy(at) {
                self.give_up(at);
            }
        }
    }

    pub(super) async fn all_leave(&mut self) -> Result<(), Violation> {
        self.trace.say("the job is done: all leave");
        let leave = |at: usize| {
            let peer = self.cluster.peer(at).clone();
            (at, self.cluster.process(at).spawn(async move { peer.leave(DEPARTURE).await }))
        };
        let all: Vec<_> = self.up().into_iter().map(leave).collect();
        for (at, leaves) in all {
            let why = match timeout(DEPARTURE * 2, leaves).await {
                Ok(Ok(Ok(()))) => continue,
                Ok(Ok(Err(e))) => e.to_string(),
                _ => "it does not end".into(),
            };
            return Err(Violation::new(promises::LEAVES, format!("peer-{}, as all do: {why}", at + 1)));
        }
        Ok(())
    }
}
