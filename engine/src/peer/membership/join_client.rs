//! The way into the cluster: whom a process asks to let it in, and what it makes of the answers.

use futures_util::stream::{FuturesUnordered, StreamExt};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::canary::{Mistake, made};
use crate::clock::millis;
use crate::disk_identity::DiskRecord;
use crate::id::{ClusterId, NodeId, RaftId};
use crate::limits::{JOIN_DEADLINE, MAX_ASKED_AT_ONCE, MAX_MEMBERS, MEMBERS_ASKED};
use crate::peer::membership::bootstrap::Candidacy;
use crate::peer::membership::joining::{LEASE_LABEL, NameSource, Rename};
use crate::peer::rpc::address_hints::some;
use crate::peer::shared::Shared;
use crate::protocol::command::Admission;
use crate::protocol::event::Event;
use crate::protocol::founding::{Founders, is_founder};
use crate::protocol::restoration::NO_ADDRESS;
use crate::protocol::savepoint::SETTINGS_LABEL;
use crate::protocol::state::{Member, Standing};
use crate::transport::{Dest, Refusal, RequestError};
use crate::util::collections::{CollectMap, VecMap};
use crate::util::lock::lock;
use crate::wire::{Answer, Hints, Join, JoinAnswer, NameRequest, ProcessAddress, Request};

/// What a round of asking came to.
pub(crate) enum JoinRound {
    Admitted(Admission, ClusterId),
    /// Somebody decides, but not yet: ask again after this.
    Later(Duration),
    /// The process at this address has the node id: ask again after this time.
    InUse(SocketAddr, Duration),
    /// Everybody that answered knows of no leader.
    Nobody {
        /// The contacts that did not answer.
        silent: Vec<SocketAddr>,
        /// Set if this process is the candidate for bootstrapping among those that answered.
        candidacy: Option<Candidacy>,
    },
    /// This peer must be started again under another name.
    Rename(Rename),
    /// Asking again cannot help.
    Refused(String),
}

/// What one process answers.
type ContactAnswer = (JoinAnswer, Option<Hints>);

/// Who would found a cluster, and whom it asks before it does.
type Founder = (NodeId, Vec<SocketAddr>);

/// What others say of themselves.
struct ContactSurvey {
    own: SocketAddr,
    /// Who answers where, if it would found a cluster.
    answers: VecMap<SocketAddr, Option<Founder>>,
    /// Whether any of them knows of a cluster.
    founded: bool,
    /// What keeps a peer of an existing cluster from its work.
    obstacle: Option<String>,
    /// What keeps another new process from founding a cluster.
    joiner_obstacle: Option<String>,
}

impl ContactSurvey {
    /// All who are asked before a cluster is founded, this process among them.
    fn needed(&self) -> BTreeSet<SocketAddr> {
        let (mut found, mut ahead) = (BTreeSet::from([self.own]), vec![self.own]);
        while let Some(addr) = ahead.pop() {
            let contacts = self.founder(&addr).into_iter().flat_map(|(_, contacts)| contacts);
            ahead.extend(contacts.copied().filter(|contact| found.insert(*contact)));
        }
        found
    }

    fn founder(&self, addr: &SocketAddr) -> Option<&Founder> {
        self.answers.get(addr)?.as_ref()
    }

    /// Who would found a cluster, and whom they ask that would, too.
    fn founders(&self) -> Founders {
        let mut founders = Founders::new();
        for (node, contacts) in self.needed().iter().filter_map(|addr| self.founder(addr)) {
            let asked = contacts.iter().filter_map(|addr| self.founder(addr)).map(|(node, _)| node.clone());
            founders.entry(node.clone()).or_default().extend(asked);
        }
        founders
    }
}

impl Shared {
    pub(crate) fn own_addr(&self) -> SocketAddr {
        self.rpc.transport().map_or(SocketAddr::from(([0, 0, 0, 0], 0)), |t| t.advertised_addr())
    }

    /// Adds the labels that declare this process's software and settings.
    pub(super) fn with_reserved_labels(
        &self,
        mut labels: BTreeMap<String, String>,
    ) -> BTreeMap<String, String> {
        self.software.declare_in(&mut labels);
        labels
            .extend(self.savepoints.as_ref().map(|it| (SETTINGS_LABEL.to_owned(), it.settings().to_owned())));
        if self.joining.options.requires_same_lease {
            labels.insert(LEASE_LABEL.to_owned(), self.settings.lease_ms.to_string());
        }
        labels
    }

    fn join_request(&self, disk: Option<&DiskRecord>) -> Join {
        Join {
            node: self.own.node.clone(),
            addr: self.own_addr(),
            disk: disk.map(DiskRecord::claim).or_else(|| lock(&self.joining.superseded_disk).clone()),
            nonce: disk.and_then(DiskRecord::asks_as).unwrap_or(self.nonce),
            kinds: self.own_kinds(),
            labels: self.with_reserved_labels(self.labels.clone()),
            forwarded: false,
        }
    }

    /// Asks this peer itself (it may lead), then whoever is known, until one decides. Who does not answer at once holds
    /// up nobody: the next one is asked meanwhile.
    pub(crate) async fn ask_to_join(self: &Arc<Self>, disk: Option<&DiskRecord>) -> JoinRound {
        let join = self.join_request(disk);
        let uptime = self.own.now().since(self.joining.started);
        let peers = self.joining.options.peers.unwrap_or(1) as u64;
        let waited_ms = millis(self.own.now().since(*lock(&self.joining.leaderless_at)));
        let unnamed = self.joining.is_provisional().then_some(NameRequest { peers, waited_ms });
        let request = join.clone().into_request(unnamed);
        let is_founder_to_be = self.joining.options.bootstrap && disk.is_none() && !self.is_founded();
        // Counted first: a name that resolves during this round leads to addresses that the round does not ask.
        let unresolved = self.contacts.unresolved();
        let mut survey = ContactSurvey {
            own: join.addr,
            answers: [(join.addr, Some((self.own.node.clone(), self.contacts.addrs())))].collect_map(),
            founded: disk.is_some_and(|d| d.incarnation.0 > 0),
            obstacle: None,
            joiner_obstacle: None,
        };
        let leader = self.own.consensus().and_then(|c| c.leader());
        let own = self.ask_itself(join.clone()).await;
        if let Some(round) = own.and_then(|own| self.judge(own, uptime, &mut survey.founded)) {
            return round;
        }
        let mut ahead: VecDeque<SocketAddr> = self.likeliest(leader).into();
        let mut asked: BTreeSet<SocketAddr> = ahead.iter().copied().collect();
        let in_turn = made(Mistake::ContactsAskedInTurn);
        let max_in_flight = if in_turn { 1 } else { MAX_ASKED_AT_ONCE };
        let mut under_way = FuturesUnordered::new();
        let mut patience = tokio::time::interval(self.own.timing.heartbeat);
        let mut another_leader = pin!(self.own.another_leader(leader));
        while !(ahead.is_empty() && under_way.is_empty()) {
            tokio::select! {
                biased;
                () = &mut another_leader, if !in_turn => return JoinRound::Later(Duration::ZERO),
                Some((addr, answer)) = under_way.next() => {
                    patience.reset_immediately();
                    let heard: Option<ContactAnswer> = answer;
                    if let Some((answer, hints)) = heard {
                        if let Some(round) = self.judge(answer, uptime, &mut survey.founded) {
                            self.joining.note_decider(addr);
                            return round;
                        }
                        let founder = hints.and_then(|hints| self.record_hints(hints, &mut survey));
                        survey.answers.insert(addr, founder.filter(|_| is_founder_to_be));
                    }
                }
                _ = patience.tick(), if !ahead.is_empty() && under_way.len() < max_in_flight => {
                    under_way.extend(ahead.pop_front().map(|addr| self.ask_one(addr, &request)));
                }
            }
            if ahead.is_empty() && under_way.is_empty() {
                let more =
                    survey.needed().into_iter().filter(|addr| *addr != survey.own && !asked.contains(addr));
                ahead.extend(more.take(MAX_MEMBERS.saturating_sub(asked.len())));
                asked.extend(&ahead);
            }
        }
        *lock(&self.joining.leaderless_at) = self.own.now();
        let (answered, silent): (Vec<_>, Vec<_>) =
            survey.needed().into_iter().partition(|addr| survey.answers.contains_key(addr));
        let unknown = self.contacts.unknown();
        if self.own.consensus().is_none() {
            // Else this peer looks for itself.
            // A missing majority comes first: it also explains why dead machines neither resolve nor answer.
            let rejected = || silent.iter().find_map(|addr| self.rpc.transport()?.certificate_problem(*addr));
            let cause =
                survey.obstacle.take().or_else(rejected).or(unknown).or_else(|| no_answer_from(&silent));
            let delay = self.bootstrap_delay().filter(|_| !survey.founded);
            self.set_obstacle(cause.or(survey.joiner_obstacle.take()).or(delay));
        }
        if survey.founded {
            self.note_cluster(false);
        }
        let may_found = is_founder_to_be && !survey.founded;
        let is_candidate = may_found && is_founder(&self.own.node, &survey.founders());
        let candidacy =
            Candidacy { answered: answered.into_iter().collect(), unanswered: silent.clone(), unresolved };
        JoinRound::Nobody { silent, candidacy: is_candidate.then_some(candidacy) }
    }

    /// This peer's own answer, if it has one as soon as others must. A leader that is voted out while it admits itself
    /// is sent no more of the log, and so never learns what came of that entry.
    async fn ask_itself(self: &Arc<Self>, join: Join) -> Option<JoinAnswer> {
        tokio::time::timeout(self.own.commit_timeout() * 4, self.on_join(join, None)).await.ok()
    }

    /// Asks one process to let this one in; if it knows of no leader, also what else it knows. None if it is silent.
    async fn ask_one(&self, addr: SocketAddr, join: &Request) -> (SocketAddr, Option<ContactAnswer>) {
        let dest = Dest { node_id: None, addr, incarnation: None };
        let ask = async |request| self.rpc.ask_until_silent(&dest, &request, JOIN_DEADLINE).await;
        let answer = match ask(join.clone()).await {
            Ok(Answer::Join(answer @ JoinAnswer::NoLeader { .. })) => match ask(Request::Hints).await {
                Ok(Answer::Hints(hints)) => Ok((answer, Some(hints))),
                // An older program, which does not know that question.
                Err(RequestError::Refused(Refusal::Malformed)) => Ok((answer, None)),
                Ok(_) => Err("unexpected response type".to_owned()),
                Err(e) => Err(e.to_string()),
            },
            Ok(Answer::Join(answer)) => Ok((answer, None)),
            Err(RequestError::Refused(Refusal::WrongCluster)) => {
                *lock(&self.joining.foreign_contact) = Some((addr, self.own.now()));
                Err(Refusal::WrongCluster.to_string())
            }
            Err(RequestError::Refused(Refusal::Version)) => {
                *lock(&self.joining.other_protocol) = Some((addr, self.own.now()));
                Err(Refusal::Version.to_string())
            }
            Ok(_) => Err("unexpected response type".to_owned()),
            Err(e) => Err(e.to_string()),
        };
        if matches!(answer, Ok((JoinAnswer::NoLeader { founded: false, .. }, _))) {
            lock(&self.joining.pledger).note_empty_contact(addr, self.own.now());
        }
        if let Err(why) = &answer {
            crate::debug!(node = %self.own.node, %addr, %why, "a contact does not answer");
        }
        (addr, answer.ok())
    }

    /// Remembers what another process knows. Whether that one would found a cluster.
    fn record_hints(&self, hints: Hints, survey: &mut ContactSurvey) -> Option<Founder> {
        survey.founded |= hints.founded;
        if hints.founded {
            self.note_cluster(hints.founds_after.is_none());
            // The data may be left over from a job that has ended.
            let own_place = hints.places.iter().find(|place| place.node == hints.node);
            let advice = own_place.filter(|_| self.joining.is_provisional()).map_or(String::new(), |place| {
                format!(
                    ". To start a new job instead, use a new token, or empty the data directory on {}",
                    place.addr.ip()
                )
            });
            survey.obstacle = survey.obstacle.take().or(hints.obstacle.map(|why| why + &advice));
        } else if let Some(why) = hints.obstacle {
            survey.joiner_obstacle = Some(format!("on {}, {why}", hints.node));
        }
        if !made(Mistake::AddressHintsIgnored) {
            self.rpc.address_hints.hear_of(hints.places);
        }
        Some((hints.node, hints.founds_after?))
    }

    /// What helps another process to find a leader, or to found a cluster.
    pub(crate) fn hints(&self) -> Hints {
        let (founded, may_found) = match DiskRecord::read(self.store.as_ref()) {
            Ok(None) => (false, self.joining.options.bootstrap),
            Ok(Some(disk)) => (true, disk.is_unclaimed_seat()),
            Err(_) => (true, false),
        };
        let place = |disk| ProcessAddress { node: self.own.node.clone(), disk, addr: self.own_addr() };
        let own = lock(&self.own_disk).id().map(place);
        Hints {
            node: self.own.node.clone(),
            founded,
            founds_after: may_found.then(|| self.contacts.addrs()),
            // A disk that hangs cannot vote.
            places: own
                .filter(|_| !self.disks.hangs.load(Ordering::Relaxed))
                .into_iter()
                .chain(self.rpc.address_hints.tell(self.own.now().0))
                .collect(),
            // Only first-hand knowledge: hearsay would circulate among joining peers long after its cause is gone.
            obstacle: match self.own.consensus() {
                Some(_) => self.obstacle(),
                None => self.contacts.unknown().filter(|_| !founded),
            },
        }
    }

    /// Whom to ask in one round: the leader, the contacts, and some others; those that are away last.
    fn likeliest(&self, leader: Option<RaftId>) -> Vec<SocketAddr> {
        if made(Mistake::ContactsAskedInTurn) {
            return self.whom_to_ask().iter().map(|dest| dest.addr).collect();
        }
        let (most, away) = MEMBERS_ASKED;
        let from = self.own.now().0;
        let mut addrs: Vec<SocketAddr> =
            leader.into_iter().flat_map(|disk| self.rpc.dests_of_disk(disk)).map(|dest| dest.addr).collect();
        addrs.extend(*lock(&self.joining.last_decider));
        addrs.extend(self.contacts.addrs());
        addrs.extend(some(self.rpc.address_hints.addrs(), most, from));
        addrs.extend(some(self.addrs_of(|m| m.standing == Standing::Up), most, from));
        addrs.extend(some(self.addrs_of(|m| m.standing != Standing::Up), away, from));
        self.others(addrs)
    }

    pub(crate) fn addrs_of(&self, which: impl Fn(&Member) -> bool) -> Vec<SocketAddr> {
        self.own
            .state(|s| {
                s.members.values().filter(|m| which(m) && m.addr != NO_ADDRESS).map(|m| m.addr).collect()
            })
            .unwrap_or_default()
    }

    /// Each of these once, without this process.
    fn others(&self, mut addrs: Vec<SocketAddr>) -> Vec<SocketAddr> {
        let mut seen = BTreeSet::from([self.own_addr()]);
        addrs.retain(|addr| seen.insert(*addr));
        addrs
    }

    /// All who may know something.
    pub(crate) fn whom_to_ask(&self) -> Vec<Dest> {
        let mut addrs = self.contacts.addrs();
        addrs.extend(self.addrs_of(|_| true));
        addrs.extend(self.rpc.address_hints.addrs());
        self.others(addrs).into_iter().map(|addr| Dest { node_id: None, addr, incarnation: None }).collect()
    }

    /// `uptime` is how long this process had run when it asked.
    fn judge(&self, answer: JoinAnswer, uptime: Duration, founded: &mut bool) -> Option<JoinRound> {
        match answer {
            JoinAnswer::Named { node, leader } => {
                let cluster = self.newest_generation();
                let source = NameSource::Leader { addr: leader, nonce: self.nonce, cluster };
                self.joining.is_provisional().then_some(JoinRound::Rename(Rename::To(node, source)))
            }
            JoinAnswer::InUse { last_heard_ms, retry_after_ms, .. }
                if self.joining.options.name != NameSource::Program =>
            {
                // The previous process on this disk cannot have renewed its lease since this one locked the disk.
                let is_renewed =
                    |ms| uptime > Duration::from_millis(ms).saturating_add(self.own.timing.lease);
                Some(match self.joining.has_new_name() || last_heard_ms.is_some_and(is_renewed) {
                    true => JoinRound::Rename(Rename::Taken),
                    false => JoinRound::Later(Duration::from_millis(retry_after_ms)),
                })
            }
            JoinAnswer::Admitted { admission, cluster_id, history, extension } => {
                self.downtime.begin(admission.incarnation.0, &history, &extension.gone, self.own.now());
                Some(JoinRound::Admitted(admission, cluster_id))
            }
            JoinAnswer::InUse { addr, incarnation, retry_after_ms, .. } => {
                self.note_in_use(addr, incarnation, retry_after_ms);
                Some(JoinRound::InUse(addr, Duration::from_millis(retry_after_ms)))
            }
            JoinAnswer::Wait { retry_after_ms } => {
                Some(JoinRound::Later(Duration::from_millis(retry_after_ms)))
            }
            JoinAnswer::NoLeader { founded: f, last_run } => {
                *founded |= f;
                self.is_outdated(last_run.as_ref());
                None
            }
            JoinAnswer::Refused(why) => Some(JoinRound::Refused(why)),
        }
    }

    /// Tells the user and the log that a namesake lives.
    fn note_in_use(&self, addr: SocketAddr, incarnation: crate::id::Incarnation, retry_after_ms: u64) {
        crate::warn!(node = %self.own.node, %addr, incarnation = incarnation.0, retry_after_ms,
            "another process has this node id; waiting for its lease to expire. If that process should keep \
             running, stop this one");
        self.own.emit(Event::NodeIdInUse { addr, incarnation, retry_after_ms });
        if self.own.consensus().is_none() {
            self.set_obstacle(Some(format!("another process, at {addr}, has this node id")));
        }
    }
}

/// Names the contacts that did not answer, if there are any.
fn no_answer_from(silent: &[SocketAddr]) -> Option<String> {
    let addrs: Vec<String> = silent.iter().map(ToString::to_string).collect();
    (!addrs.is_empty())
        .then(|| format!("it has not found a leader to admit it; no answer from {}", addrs.join(", ")))
}
