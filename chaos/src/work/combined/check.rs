//! Compares a record with `docs/reference/guarantees.md` and the pages that it refers to.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::lookup::Evidence;
use super::record::{
    Action, Effect, Ended, Family, Life, LogEntry, Mode, Name, Op, Operation, Origin, Pace, Record, Timer,
};

/// Without faults, a message arrives and a peer applies a log entry within this time, in milliseconds.
const SLACK_MS: u64 = 500;
/// Without faults, other ticks delay a steady tick by at most this, in milliseconds.
const TICK_SLACK_MS: u64 = 150;
/// A queued call waits for at most this many ticks of one slow timer.
const MOST_TICKS_AHEAD: usize = 4;

type Verdict = Result<(), String>;
type Checker = fn(&Evidence<'_>) -> Verdict;

/// The name of each invariant, its statement and its checker.
pub const CHECKS: [(&str, &str, Checker); 9] = [
    ("roles_are_enforced", "A client can do what its role permits, and nothing else.", roles),
    ("calls_take_effect_once", "A call runs at most once, and its result is accurate.", calls),
    ("deferred_replies_keep_deadlines", "A deferred reply succeeds only while its caller waits.", deadlines),
    ("rollbacks_are_bounded", "A move undoes nothing, and a panic only what the policy allows.", rollbacks),
    ("stops_are_final", "An actor ends if it is stopped, and only then.", stops),
    ("creation_on_call_is_exact", "A call creates an actor exactly when its kind says so.", creations),
    ("sends_survive_stops", "A reliable message arrives once and in order, or is reported.", sends),
    ("topics_are_exact", "A subscriber receives each later publication once and in order.", topics),
    (
        "periodic_timers_are_exact",
        "A periodic timer keeps its rate until it ends, and starves no call.",
        timers,
    ),
];

/// Runs all checkers. [`Evidence`] describes the arguments.
///
/// # Errors
/// The name of the first invariant that does not hold, and a description. A message that is still in flight counts as
/// missing, so the caller should retry for a while.
pub fn judge(
    record: &Record,
    survivors: &BTreeMap<usize, usize>,
    disturbed: &[Range<u64>],
    now: u64,
) -> Result<(), (&'static str, String)> {
    let run = Evidence { record, survivors, disturbed, now };
    CHECKS.into_iter().try_for_each(|(invariant, _, check)| check(&run).map_err(|what| (invariant, what)))
}

macro_rules! ensure {
    ($condition:expr, $($description:tt)*) => {
        let holds: bool = $condition;
        if !holds {
            return Err(format!($($description)*));
        }
    };
}

/// Whether a handler ran for this call, even if it was rolled back.
fn has_run(run: &Evidence<'_>, id: u64) -> bool {
    let is_effect =
        |entry: &LogEntry| matches!(entry.effect, Effect::Handled(of) | Effect::Notified(of) if of == id);
    run.record.executed.iter().any(is_effect)
        || run.lives().any(|(index, life)| life.creator == Some(id) && run.existed(index))
}

fn roles(run: &Evidence<'_>) -> Verdict {
    for call in &run.record.calls {
        if call.is_permitted() {
            ensure!(call.end != Ended::Denied, "a permitted call was denied: {call:?}");
        } else {
            ensure!(!call.end.is_done() && !has_run(run, call.id), "a forbidden call took effect: {call:?}");
        }
    }
    Ok(())
}

fn calls(run: &Evidence<'_>) -> Verdict {
    for call in &run.record.calls {
        ensure!(call.end.may_have_run() || !has_run(run, call.id), "a rejected call ran: {call:?}");
        let (Op::Ask(_, mode) | Op::Wait(mode)) = call.op else { continue };
        let handled = run.kept().filter(|entry| entry.effect == Effect::Handled(call.id));
        let lives: Vec<usize> = handled.map(|entry| entry.life).collect();
        // The retry of a deferred call goes to the name, so a successor can handle it too.
        let is_retried = matches!(call.op, Op::Wait(_)) && lives.windows(2).all(|pair| pair[0] != pair[1]);
        let times = lives.len();
        ensure!(times <= 1 || is_retried, "a call was handled {times} times: {call:?}");
        if let Ended::Done(reply) = call.end {
            ensure!(reply == Some(call.id), "a caller got the reply to another call: {call:?}");
            ensure!(mode == Mode::Plain || times > 0, "a durable call was rolled back: {call:?}");
        }
        // A peer may be frozen, but clients never are.
        let is_in_time = call.origin == Origin::Peer || call.ended <= call.deadline + SLACK_MS;
        ensure!(is_in_time, "a call returned after its deadline: {call:?}");
    }
    Ok(())
}

/// An actor cannot know how long a call or a checkpoint was delayed, so deadlines are exact only without faults.
fn deadlines(run: &Evidence<'_>) -> Verdict {
    for &LogEntry { at, effect, .. } in run.kept() {
        let Effect::Replied { id, is_accepted } = effect else { continue };
        let call = run.call(id);
        if is_accepted {
            let is_late = at > call.deadline + SLACK_MS && run.is_calm(call.called, at);
            ensure!(!is_late, "a reply succeeded at {at}, after the deadline of {call:?}");
        } else {
            let is_early = at + SLACK_MS < call.deadline.min(call.ended) && run.is_calm(call.called, at);
            ensure!(!is_early, "a reply failed at {at}, before the deadline of {call:?}");
        }
    }
    Ok(())
}

/// Without faults, every restore follows a move or a panic.
fn rollbacks(run: &Evidence<'_>) -> Verdict {
    for rollback in &run.record.rollbacks {
        let has_panicked = rollback.undone.iter().any(|entry| entry.effect == Effect::Panicked);
        if has_panicked && run.name(rollback.life).0 != Family::Explicit {
            continue;
        }
        for entry in rollback.undone.iter().filter(|entry| run.is_calm(entry.at, rollback.at)) {
            let Effect::Handled(id) = entry.effect else { continue };
            let (call, cause) = (run.call(id), if has_panicked { "a panic" } else { "a move" });
            let was_answered = call.end.is_done() && call.ended < rollback.at;
            ensure!(!was_answered, "{cause} at {} undid {call:?}", rollback.at);
        }
    }
    Ok(())
}

fn stops(run: &Evidence<'_>) -> Verdict {
    for (index, life) in run.lives().filter(|(index, _)| run.existed(*index)) {
        let name = life.name;
        let stopping = life.position(Effect::Stopping);
        if let Some(position) = stopping {
            let is_allowed =
                |entry: &&LogEntry| matches!(entry.effect, Effect::Undelivered { .. } | Effect::Restored);
            let next = life.log[position + 1..].iter().find(|entry| !is_allowed(entry));
            ensure!(next.is_none(), "{name:?} continued after `ctx.stop`: {next:?}");
            ensure!(!run.survives(index), "life {index} of {name:?} still exists after `ctx.stop`");
        }
        let may_be_gone = stopping.is_some() || run.stops_of(index).next().is_some();
        ensure!(run.survives(index) || may_be_gone, "life {index} of {name:?} ended without a stop");
        let Some((first, last)) = run.activity(index) else { continue };
        for stop in run.stops(name).filter(|stop| stop.end.is_done() && first < stop.called) {
            ensure!(last <= stop.ended && !run.survives(index), "life {index} continued after {stop:?}");
        }
        for (other, _) in run.lives().filter(|(other, life)| *other != index && life.name == name) {
            let overlaps = run.activity(other).is_some_and(|(start, _)| first < start && start < last);
            ensure!(!overlaps, "lives {index} and {other} of {name:?} ran at the same time");
        }
    }
    Ok(())
}

fn creations(run: &Evidence<'_>) -> Verdict {
    for call in run.record.calls.iter().filter(|call| call.is_permitted()) {
        let lives = || run.lives().filter(|(_, life)| life.name == call.name);
        match call.op {
            Op::Unhandled => {
                ensure!(lives().next().is_none(), "an unhandled message created an actor: {call:?}");
            }
            Op::Create | Op::FailingCreate => {
                let made =
                    lives().filter(|(index, life)| life.creator == Some(call.id) && run.existed(*index));
                ensure!(made.count() <= 1, "one call created several actors: {call:?}");
            }
            Op::Ask(..) | Op::Wait(_) if call.end == Ended::Absent => {
                ensure!(!run.is_permanent(call.name), "an actor that was never stopped is missing: {call:?}");
            }
            _ => {}
        }
    }
    let mut seen = BTreeSet::new();
    for (index, life) in
        run.lives().filter(|(index, life)| life.name.0 == Family::FirstCall && run.existed(*index))
    {
        let is_first = seen.insert(life.name);
        ensure!(is_first || life.creator.is_some(), "a call recreated {:?} as life {index}", life.name);
    }
    Ok(())
}

/// Checks that no life has a message twice or from nowhere, and that it has each sender's messages in order. `source`
/// maps the effect of a receipt to the message's id and, if an actor sent it, to the entry in that actor's log.
fn in_order(run: &Evidence<'_>, source: impl Fn(Effect) -> Option<(u64, Option<LogEntry>)>) -> Verdict {
    for (index, life) in run.lives() {
        let (mut seen, mut newest) = (BTreeSet::new(), BTreeMap::new());
        for (id, sent) in life.log.iter().filter_map(|entry| source(entry.effect)) {
            ensure!(seen.insert(id), "life {index} received message {id} twice");
            let Some(sent) = sent else {
                ensure!(
                    run.call(id).op == Op::Publish,
                    "life {index} has message {id}, whose sending was undone"
                );
                continue;
            };
            let position = run.record.lives[sent.life].position(sent.effect);
            let previous = newest.insert(sent.life, position).flatten();
            ensure!(previous < position, "life {index} received message {id} out of order");
        }
    }
    Ok(())
}

/// Whether a message in an actor's log has to leave. A `stop` from outside may drop it, unless the call that sent it
/// was answered before, and no fault occurred.
fn must_leave(run: &Evidence<'_>, sent: &LogEntry, id: u64) -> bool {
    let (call, stops) = (run.call(id), || run.stops_of(sent.life));
    let stopped = stops().filter(|stop| stop.end.is_done()).map(|stop| stop.ended).min();
    let is_flushed = call.end.is_done() && stopped.is_some_and(|stopped| run.is_calm(sent.at, stopped));
    stops().all(|stop| is_flushed && call.ended < stop.called)
}

/// Whether a message that was sent at `at` is certainly addressed to an actor that still exists.
fn must_arrive(run: &Evidence<'_>, at: u64, to: Name, created: Option<u64>) -> bool {
    let is_known = |(index, life): (usize, &Life)| {
        let has_spread =
            run.activity(index).is_some_and(|(first, _)| first + SLACK_MS < at && run.is_calm(first, at));
        life.name == to
            && run.survives(index)
            && (has_spread || (created.is_some() && created == life.creator))
    };
    run.is_permanent(to) || run.lives().any(is_known)
}

fn sends(run: &Evidence<'_>) -> Verdict {
    let sent = |id| run.kept().find(|entry| matches!(entry.effect, Effect::Sent { id: of, .. } if of == id));
    in_order(run, |effect| match effect {
        Effect::Received(id) => Some((id, sent(id).copied())),
        _ => None,
    })?;
    let mut missing: BTreeMap<(usize, Name), Vec<u64>> = BTreeMap::new();
    for entry in run.kept() {
        let Effect::Sent { id, to, created } = entry.effect else { continue };
        let times = run.kept().filter(|other| other.effect == Effect::Received(id)).count();
        ensure!(times <= 1, "{times} lives of {to:?} received message {id}");
        if times == 1 || !must_leave(run, entry, id) {
            continue;
        }
        ensure!(!must_arrive(run, entry.at, to, created), "a message never arrived: {entry:?}");
        // A sender that is stopped from outside runs no more handlers.
        if run.stops_of(entry.life).next().is_none() {
            missing.entry((entry.life, to)).or_default().push(id);
        }
    }
    for ((life, receiver), ids) in missing {
        let reported = run.record.lives[life].log.iter().map(|entry| match entry.effect {
            Effect::Undelivered { to, messages } if to == receiver => messages,
            _ => 0,
        });
        let reported: u64 = reported.sum();
        ensure!(
            reported >= ids.len() as u64,
            "messages {ids:?} of life {life} never reached {receiver:?}, and only {reported} were reported"
        );
    }
    Ok(())
}

/// The time at which a caller first got a reply that confirms the life's current subscription.
fn subscribed_since(run: &Evidence<'_>, life: &Life) -> Option<u64> {
    let current = life.log.rsplit(|entry| entry.effect == Effect::Unsubscribed).next()?;
    let later = current.iter().skip_while(|entry| entry.effect != Effect::Subscribed);
    let replies = later.filter_map(|entry| match entry.effect {
        Effect::Handled(id) if run.call(id).end.is_done() => Some(run.call(id).ended),
        _ => None,
    });
    replies.min()
}

/// The time of a publication, if the topic has to accept it.
fn published_at(run: &Evidence<'_>, call: &Operation) -> Option<u64> {
    let is_received = run.find(Effect::Notified(call.id)).is_some();
    match call.op {
        Op::Publish => (is_received || call.end.is_done()).then_some(call.called),
        Op::Ask(Action::Publish, _) => {
            let entry = run.find(Effect::Published(call.id))?;
            (is_received || must_leave(run, entry, call.id)).then_some(entry.at)
        }
        _ => None,
    }
}

fn topics(run: &Evidence<'_>) -> Verdict {
    in_order(run, |effect| match effect {
        Effect::Notified(id) => Some((id, run.find(Effect::Published(id)).copied())),
        _ => None,
    })?;
    for (index, life) in run.lives().filter(|(index, _)| run.survives(*index)) {
        let Some(since) = subscribed_since(run, life) else { continue };
        for call in
            run.record.calls.iter().filter(|call| published_at(run, call).is_some_and(|at| since < at))
        {
            let is_received = life.position(Effect::Notified(call.id)).is_some();
            ensure!(
                is_received,
                "life {index} of {:?}, subscribed since {since}, missed {call:?}",
                life.name
            );
        }
    }
    Ok(())
}

fn timers(run: &Evidence<'_>) -> Verdict {
    for (index, life) in run.lives() {
        let mut poisoned = 0;
        for (position, entry) in life.log.iter().enumerate() {
            let Effect::TimerStarted(id, timer) = entry.effect else { continue };
            if timer.pace == Pace::Poison {
                poisoned += 1;
                continue;
            }
            let checked = ticks(run, &life.log[position..], id, timer);
            checked.map_err(|what| format!("timer {id} of life {index}, {timer:?}: {what}"))?;
        }
        let dead = run.survivors.get(&index).copied().unwrap_or(poisoned);
        ensure!(dead == poisoned, "life {index} has {poisoned} timers that panic, and {dead} dead letters");
    }
    Ok(())
}

/// Checks one timer. `log` begins with its start.
fn ticks(run: &Evidence<'_>, log: &[LogEntry], id: u64, timer: Timer) -> Verdict {
    let LogEntry { life, at: started, .. } = log[0];
    // Clock rates may differ by 1%, and times are rounded to milliseconds.
    let shortest = timer.period_ms - timer.period_ms / 100 - 1;
    let (mut times, mut restored, mut is_over) = (Vec::<u64>::new(), None, false);
    for &LogEntry { at, effect, .. } in log {
        match effect {
            Effect::TimerCancelled(of) if of == id => is_over = true,
            Effect::Restored => (restored, is_over) = (Some(at), is_over || !timer.is_durable),
            Effect::Ticked(of) if of == id => {
                ensure!(!is_over, "it ticked at {at}, after its end");
                times.push(at);
                ensure!(at >= started + times.len() as u64 * shortest, "it ticked too early: {times:?}");
                // A pause can end with the tick that it interrupted, the merged tick, and the next regular one.
                let is_burst = times.iter().nth_back(3).is_some_and(|earlier| at < earlier + shortest);
                ensure!(!is_burst, "missed ticks were not merged: {times:?}");
                let is_exact = restored.is_none() && run.is_calm(started, at) && !is_ever_busy(run, life);
                let due = started + times.len() as u64 * timer.period_ms;
                ensure!(!is_exact || at <= due + TICK_SLACK_MS, "it fell behind its rate: {times:?}");
            }
            Effect::Handled(of) if timer.pace == Pace::Slow => {
                let call = run.call(of);
                let queued = call.called.max(restored.unwrap_or(0));
                let ahead = times.iter().filter(|tick| **tick > queued).count();
                // A session's message also waits for the earlier ones.
                let is_direct = matches!(call.op, Op::Ask(_, Mode::Plain | Mode::Durable));
                let is_starved = ahead > MOST_TICKS_AHEAD && is_direct && run.is_calm(call.called, at);
                ensure!(!is_starved, "{ahead} ticks ran ahead of {call:?}");
            }
            _ => {}
        }
    }
    let is_recent = |last: &u64| Some(*last) >= restored && run.now <= last + timer.period_ms + SLACK_MS;
    ensure!(is_over || !run.survives(life) || times.last().is_some_and(is_recent), "it stopped: {times:?}");
    Ok(())
}

/// Whether a life ever ran a handler that takes longer than [`TICK_SLACK_MS`].
fn is_ever_busy(run: &Evidence<'_>, life: usize) -> bool {
    run.record.lives[life].log.iter().any(|entry| match entry.effect {
        Effect::TimerStarted(_, timer) => timer.pace == Pace::Slow,
        Effect::Handled(id) => matches!(run.call(id).op, Op::Ask(Action::Replace(_), _)),
        _ => false,
    })
}
