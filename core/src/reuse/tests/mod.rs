//! The rules of reuse, on a store in memory whose results say which task has computed them.

mod versions;

use serde_bytes::ByteBuf;
use std::collections::{BTreeMap, BTreeSet};

use super::*;
use crate::canary::{Mistake, make};
use crate::id::{Incarnation, NodeId};
use crate::scheduler::messages::{Payload, StageRemainder};
use crate::scheduler::{TaskSet, Worker};

/// Parses words such as `K=6`. A name in lower case is code, and `-K` is ignored.
fn declare(text: &str) -> Declaration {
    let mut own = Declaration { requires_same_code: true, ..Declaration::default() };
    for word in text.split_whitespace() {
        match word.split_once('=') {
            Some((name, value)) => {
                let Computation { parameters, code, .. } = &mut own.computation;
                let digests = if name.starts_with(char::is_lowercase) { code } else { parameters };
                digests.insert(name.into(), digest(value.as_bytes()));
            }
            None => _ = own.ignored.insert(word[1..].into()),
        }
    }
    own
}

/// The stages of one name. Each character is an input.
#[derive(Default, Clone)]
struct StoredStages {
    stages: Vec<(String, StageRecord, &'static str)>,
    run: u64,
    /// Whether the user asks to keep the results of other code.
    resumes: bool,
    resumed_run: Option<u64>,
    /// The fresh starts of other names.
    fresh_starts: BTreeSet<EditTime>,
    /// The inputs whose stored results the next run refuses.
    refused: &'static str,
    /// Whether the next run ends before any of its tasks has finished.
    is_interrupted: bool,
    /// The inputs that the next run does not finish.
    unfinished: &'static str,
    /// Whether all unfinished tasks have saved their progress.
    saves_progress: bool,
    /// Whether each stage has its own cell.
    is_interactive: bool,
    /// Whether the user asks to drop unused work, and the results that the last stage would delete.
    drops: bool,
    superseded: BTreeMap<String, TaskSet>,
    undone: BTreeMap<String, TaskSet>,
    rejection: Option<Rejection>,
}

fn digests(inputs: &str) -> Vec<Digest> {
    inputs.bytes().map(|input| digest(&[input])).collect()
}

impl StoredStages {
    fn catalog(&self) -> ReuseCatalog {
        let earlier = self.stages.iter().map(|(key, record, _)| {
            let undone = self.undone.get(key).cloned().unwrap_or_default();
            let saved = undone.iter().filter(|_| self.saves_progress);
            let progress = saved.map(|task| (task, Payload::Inline(ByteBuf::new()))).collect();
            let remainder =
                StageRemainder { total: record.count, undone, progress, ..StageRemainder::default() };
            EarlierStage { key: key.clone(), record: record.clone(), remainder }
        });
        ReuseCatalog::new(earlier.collect())
    }

    fn find(&self, catalog: &mut ReuseCatalog, candidates: &Candidates, inputs: &str) -> Vec<Option<Found>> {
        for group in &candidates.groups {
            let keys = catalog.unindexed(*group);
            let lists = self.stages.iter().filter(|(key, ..)| keys.contains(key));
            catalog.index(*group, lists.map(|(key, _, inputs)| (key.clone(), digests(inputs))).collect());
        }
        catalog.find(candidates, &digests(inputs), inputs.as_bytes())
    }

    /// Runs these stages. For each task, it returns the run that has computed its result, or a dot if that is this run.
    fn run(&mut self, stages: &[(&str, &'static str)]) -> String {
        self.run += 1;
        let (mut catalog, mut lines) = (self.catalog(), vec![]);
        catalog.note_fresh_starts(&self.fresh_starts | &catalog.fresh_starts());
        let mode = if self.resumes { ResumeMode::Latest } else { ResumeMode::Off };
        let mode = self.resumed_run.map_or(mode, ResumeMode::From);
        for ((declaration, inputs), count) in stages.iter().zip(1..) {
            let own = declare(declaration);
            let GroupSelection { candidates, rejected } = catalog.select(&own, self.run, mode);
            self.rejection = rejected.first().map(|(_, why)| why.clone());
            let mut found = self.find(&mut catalog, &candidates, inputs);
            let is_refused = |(_, input): &(&mut Option<Found>, char)| self.refused.contains(*input);
            let mut dropped = Vec::from_iter(
                found.iter_mut().zip(inputs.chars()).filter(is_refused).flat_map(|it| it.0.take()),
            );
            let origins =
                found.iter().map(|found| Some(catalog.origin((*found)?)?.0.position().0.to_string()));
            lines.push(String::from_iter(origins.map(|run| run.unwrap_or(".".into()))));
            if self.drops && count == 1 {
                dropped.extend(catalog.unused(&found));
            }
            let inheritance = catalog.inheritance(&found, &dropped);
            self.superseded = catalog.superseded_results(&inheritance);
            catalog.note_taken(&inheritance);
            let key = StagePlace { family: "f", run: self.run, count, retry: 0 }.key();
            let tasks = (0..).zip(&found).zip(inputs.chars());
            let undone = tasks.filter(|((_, found), input)| {
                found.is_none() && (self.is_interrupted || self.unfinished.contains(*input))
            });
            self.undone.insert(key.clone(), undone.map(|((task, _), _)| task).collect());
            let cell = if self.is_interactive { count } else { 0 };
            let record = record(own.computation, inputs, inheritance);
            self.stages.push((
                key,
                StageRecord { rejects_other_code: mode == ResumeMode::Off, cell, ..record },
                inputs,
            ));
        }
        let obsolete = self.catalog().obsolete();
        self.stages.retain(|(key, ..)| !obsolete.contains(key));
        lines.join(" ")
    }
}

fn record(computation: Computation, inputs: &str, inheritance: Inheritance) -> StageRecord {
    StageRecord {
        computation,
        opener: Worker { node: NodeId::new("a").unwrap(), incarnation: Incarnation(1) },
        program: 0,
        count: inputs.len() as u32,
        list: ByteBuf::from(inputs.as_bytes()),
        inputs: Payload::Inline(ByteBuf::new()),
        skipped: TaskSet::default(),
        inheritance,
        rejects_other_code: false,
        cell: 0,
    }
}

fn resume(first: &[(&str, &'static str)], second: &[(&str, &'static str)]) -> String {
    let mut store = StoredStages { resumes: true, ..StoredStages::default() };
    store.run(first);
    store.run(second)
}

#[test]
fn a_result_follows_its_input_and_its_parameters_wherever_they_stand() {
    assert_eq!(resume(&[("K=6", "abcd")], &[("K=6", "ecba")]), ".111");
    assert_eq!(resume(&[("K=6", "ab")], &[("K=7", "ab")]), "..");
    assert_eq!(resume(&[("K=1", "ab"), ("K=2", "a"), ("K=3", "b")], &[("K=3", "ab"), ("K=1", "b")]), ".1 1");
    assert_eq!(resume(&[("", "a"), ("", "b")], &[("", "ba")]), "11");
    assert_eq!(resume(&[("K=6 B=1", "ab")], &[("K=6 -B", "ab")]), "11");
}

#[test]
fn each_result_is_taken_once_in_a_run() {
    assert_eq!(resume(&[("", "aaa")], &[("", "aaaaa")]), "111..");
    assert_eq!(resume(&[("", "ab")], &[("", "a"), ("", "ab")]), "1 .1");
    assert_eq!(resume(&[("", "a"), ("", "a")], &[("", "aab")]), "11.");
}

#[test]
fn changed_code_or_a_new_parameter_keeps_results_only_in_a_resume() {
    for (edited, name) in [("K=6 f=2", "f"), ("K=6 LOW=1 f=1", "LOW")] {
        assert_eq!(resume(&[("K=6 f=1", "ab")], &[(edited, "ab")]), "11");
        let mut store = StoredStages::default();
        store.run(&[("K=6 f=1", "ab")]);
        store.is_interrupted = true;
        assert_eq!(store.run(&[(edited, "ab")]), "..");
        assert_eq!(store.rejection, Some(Rejection::Code { names: vec![name.into()], kept_from: 1 }));
        store.resumed_run = Some(1);
        assert_eq!(store.run(&[(edited, "ab")]), "11", "unclaimed results stay");
    }
}

#[test]
fn a_renamed_parameter_matches_only_one_earlier_stage_and_only_with_its_value() {
    assert_eq!(resume(&[("RATE=1", "a")], &[("STEP=1", "a")]), "1");
    assert_eq!(resume(&[("RATE=1", "a")], &[("STEP=2", "a")]), ".");
    let without_rate = || resume(&[("RATE=1", "a"), ("RATE=2", "a")], &[("", "a")]);
    assert_eq!(without_rate(), ".");
    make(Some(Mistake::AmbiguousStageReused));
    assert_eq!(without_rate(), "1");
}

#[test]
fn a_replaced_result_never_returns_even_if_its_replacement_was_interrupted() {
    let after_refusal = |is_interrupted| {
        let mut store = StoredStages::default();
        store.run(&[("", "ab")]);
        (store.refused, store.is_interrupted) = ("a", is_interrupted);
        assert_eq!(store.run(&[("", "ab")]), ".1");
        store.refused = "";
        store.run(&[("", "aab")])
    };
    assert_eq!([after_refusal(false), after_refusal(true)], ["2.1", "..1"]);
    make(Some(Mistake::SupersededWorkReused));
    assert_eq!(after_refusal(true), "1.1");
}

#[test]
fn resumes_that_compute_nothing_leave_no_stages_behind() {
    let mut store = StoredStages::default();
    store.run(&[("", "abc")]);
    (0..20).for_each(|_| assert_eq!(store.run(&[("", "cab")]), "111"));
    assert_eq!(store.stages.len(), 2);
}

#[test]
fn a_redo_takes_effect_once_for_each_command() {
    let mut runs = DeclaredRuns::default();
    let mut enter = |process: u64, command, is_finished| {
        let (process, redo) = (Incarnation(process), vec![Redo::parse("fit")]);
        let survivor = Some((runs.until, false));
        match runs.enter(
            RunRequest { process, command: Some(command), reopens: false, redo, survivor },
            0,
            is_finished,
        ) {
            RunAdmission::Entered(terms) => (terms.run, terms.redone["fit"]),
            check @ RunAdmission::Check { .. } => panic!("{check:?}"),
        }
    };
    assert_eq!([enter(5, 1, false), enter(4, 1, false), enter(6, 1, false)], [(1, 1), (1, 1), (2, 1)]);
    assert_eq!(
        [enter(7, 1, true), enter(8, 2, true)],
        [(2, 1), (3, 3)],
        "only a new command reopens the job"
    );
    assert_eq!(Redo::parse("a=b=3,7..8").tasks, Some(TaskSet::from_iter([3, 7, 8])));
    assert_eq!(Redo::parse("a=b"), Redo { stage: "a=b".into(), tasks: None });
}

#[test]
fn the_summary_names_what_has_changed_and_what_to_do() {
    let wording = Wording { ignore: "ignore {}".into(), redo: "redo {}".into(), note: None };
    let changes = ["score".to_owned()].into();
    let fixed = ReuseSummary { total: 33, reused: 30, retried: 1, changes, ..ReuseSummary::default() };
    assert_eq!(
        fixed.describe("s", &wording),
        "30 reused (from an earlier version of score), 2 new, 1 to retry; to compute it again, redo s"
    );
    let rejected = Some((33, Rejection::Parameters(vec!["SCALE".into()])));
    assert_eq!(
        ReuseSummary { total: 33, rejected, ..ReuseSummary::default() }.describe("s", &wording),
        "computing all 33 again, because SCALE has changed; if that affects no result, stop and ignore SCALE"
    );
}

#[test]
fn dropped_results_never_return_and_those_that_were_passed_on_stay() {
    let mut store = StoredStages::default();
    store.run(&[("K=1", "abc")]);
    assert_eq!(store.run(&[("K=1", "bcd")]), "11.");
    assert!(store.superseded.is_empty());
    store.drops = true;
    assert_eq!(store.run(&[("K=1", "cd")]), "12");
    assert_eq!(store.superseded, [("f.1.1.0".to_owned(), TaskSet::from_iter([0, 1]))].into());
    assert_eq!(store.run(&[("K=1", "abcd")]), "..12");
}

#[test]
fn a_name_with_several_uses_drops_nothing_that_a_later_use_could_take() {
    let mut store = StoredStages { drops: true, ..StoredStages::default() };
    store.run(&[("K=1", "a"), ("K=2", "a")]);
    assert_eq!(store.run(&[("K=3", "a"), ("K=4", "a"), ("K=1", "a"), ("K=2", "a")]), ". . 1 1");
    assert!(store.superseded.is_empty());
}
