//! A state of all shapes that serde knows, with what the library lets users keep.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use standin::actor::{Actor, ActorRef, CheckpointPolicy, Policy};
use standin::id::{ActorId, Epoch, Incarnation, NodeId, RaftId};
use standin::{ActorChange, CallError, Event, Reason};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::marker::PhantomData;
use std::net::SocketAddr;
use std::time::Duration;

use super::kinds::Leaf;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Shapes {
    numbers: Numbers,
    texts: Texts,
    choices: Vec<Choice>,
    tagged: Vec<Tagged>,
    beside: Vec<Beside>,
    bare: Vec<Bare>,
    maps: Maps,
    flat: Flat,
    ours: Ours,
}

impl Actor for Shapes {
    const KIND: &'static str = "shapes";
    fn policy() -> Policy {
        Policy { checkpoint: CheckpointPolicy::EveryMessages(1), copies: 1, ..Policy::default() }
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Numbers {
    signed: (i8, i16, i32, i64, i128),
    unsigned: (u8, u16, u32, u64, u128),
    /// The smallest ones of each length that MessagePack has.
    steps: Vec<i64>,
    floats: (f32, Vec<f64>),
    some: Option<bool>,
    none: Option<u8>,
    nothing: (),
    ghost: PhantomData<u64>,
    unit: Unit,
    time: Duration,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Unit;

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Texts {
    #[serde(rename = "type")]
    kind: String,
    letters: [char; 4],
    bytes: ByteBuf,
    many: VecDeque<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    absent: Option<String>,
    #[serde(skip)]
    forgotten: String,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Choice {
    Unit,
    One(u8),
    Two(u8, String),
    #[serde(rename = "other name")]
    Named {
        inner: Option<Box<Choice>>,
    },
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(tag = "is", rename_all = "kebab-case")]
enum Tagged {
    NoFields,
    SomeFields { a: u64, b: Vec<String> },
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(tag = "is", content = "of")]
enum Beside {
    Empty,
    Full(i32, i32),
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(untagged)]
enum Bare {
    Number(u64),
    Text(String),
    Both { number: i64, text: String },
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Maps {
    by_number: BTreeMap<i32, String>,
    by_pair: BTreeMap<(u8, char), Vec<Option<u16>>>,
    by_choice: BTreeMap<Choice, BTreeSet<bool>>,
    empty: BTreeMap<String, u8>,
    results: Vec<Result<u8, String>>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Flat {
    first: u8,
    #[serde(flatten)]
    rest: BTreeMap<String, u64>,
}

/// What the library gives to users, who may keep it.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Ours {
    node: NodeId,
    actor: ActorId,
    leaf: ActorRef<Leaf>,
    numbers: (Epoch, Incarnation, RaftId),
    addr: SocketAddr,
    errors: Vec<CallError>,
    changes: Vec<ActorChange>,
    events: Vec<Event>,
}

fn steps() -> Vec<i64> {
    let edges = [0, 31, 32, 127, 128, 255, 256, 65_535, 65_536, u32::MAX.into(), i64::MAX];
    edges.into_iter().flat_map(|edge| [edge, -edge]).chain([i64::MIN]).collect()
}

fn text(length: usize) -> String {
    "é\u{0}𝄞x".chars().cycle().take(length).collect()
}

impl Ours {
    fn new() -> Self {
        let (node, actor) = (NodeId::new("a.B-3_").unwrap(), ActorId::new("leaf", "ключ / 7").unwrap());
        let epoch = Epoch(u64::MAX);
        let errors = [Reason::Deadline, Reason::Panicked(text(9)), Reason::Unavailable(String::new())];
        Self {
            numbers: (epoch, Incarnation(7), RaftId(0)),
            leaf: ActorRef::new("one").unwrap(),
            addr: "[2001:db8::1]:7400".parse().unwrap(),
            errors: errors.into_iter().map(CallError::unknown).collect(),
            changes: vec![
                ActorChange::Stopped,
                ActorChange::Recovered {
                    node: node.clone(),
                    epoch,
                    from_seq: 3,
                    away: Duration::from_millis(1234),
                },
            ],
            events: vec![Event::LeasePaused, Event::TakenOver { node: node.clone(), actors: 3 }],
            node,
            actor,
        }
    }
}

impl Shapes {
    pub fn new() -> Self {
        let named = Choice::Named { inner: Some(Box::new(Choice::Named { inner: None })) };
        let choices = vec![Choice::Unit, Choice::One(0), Choice::Two(255, text(40)), named];
        Self {
            numbers: Numbers {
                signed: (i8::MIN, i16::MIN, i32::MIN, i64::MIN, i128::MIN),
                unsigned: (u8::MAX, u16::MAX, u32::MAX, u64::MAX, u128::MAX),
                steps: steps(),
                floats: (f32::MIN_POSITIVE, vec![-0.0, f64::INFINITY, f64::NAN, 0.1, f64::MAX]),
                some: Some(false),
                none: None,
                nothing: (),
                ghost: PhantomData,
                unit: Unit,
                time: Duration::new(u64::MAX, 999_999_999),
            },
            texts: Texts {
                kind: String::new(),
                letters: ['\u{0}', 'ß', '\u{10ffff}', '"'],
                bytes: ByteBuf::from((0..=255).collect::<Vec<u8>>()),
                many: [31, 32, 255, 256].into_iter().map(text).collect(),
                absent: None,
                forgotten: "not in a checkpoint".to_owned(),
            },
            tagged: vec![Tagged::NoFields, Tagged::SomeFields { a: u64::MAX, b: vec![text(3)] }],
            beside: vec![Beside::Empty, Beside::Full(-1, 1)],
            bare: vec![Bare::Number(1), Bare::Text(text(2)), Bare::Both { number: -5, text: text(5) }],
            maps: Maps {
                by_number: (-20..20).map(|n| (n, n.to_string())).collect(),
                by_pair: BTreeMap::from([((1, 'x'), vec![None, Some(7)]), ((0, 'y'), vec![])]),
                by_choice: choices.iter().cloned().map(|choice| (choice, BTreeSet::from([true]))).collect(),
                empty: BTreeMap::new(),
                results: vec![Ok(1), Err(text(1))],
            },
            choices,
            flat: Flat {
                first: 1,
                rest: BTreeMap::from([("second".to_owned(), 2), ("third".to_owned(), 3)]),
            },
            ours: Ours::new(),
        }
    }
}

#[test]
fn what_is_written_of_all_shapes_is_read_and_written_again() {
    let written = Shapes::new().encode().unwrap();
    let read = Shapes::decode(&written).unwrap();
    assert!(read.texts.forgotten.is_empty());
    assert_eq!(read.encode().unwrap(), written);
}
