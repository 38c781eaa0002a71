//! Values of every shape that serde knows, written and read again.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use crate::codec::encode_value;
use crate::codec::msgpack::{Form, MARK, Notes, append, from_slice, noting, to_vec};
use crate::util::prng::Prng;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Unit;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct New(Option<i32>);

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Tuple(i8, Unit, String);

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
enum Variants {
    Unit,
    New(Box<Plain>),
    Nothing(()),
    Tuple(i64, Option<New>),
    Struct { a: Option<u8>, b: Vec<Variants> },
}

/// What rmp-serde reads as it was.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Plain {
    unsigned: (u8, u16, u32, u64),
    signed: (i8, i16, i32, i64),
    wide: (u128, i128),
    real: (f32, f64),
    text: String,
    letter: char,
    yes: bool,
    blob: ByteBuf,
    list: Vec<u16>,
    array: [u8; 3],
    map: BTreeMap<String, Option<Tuple>>,
    unit: (),
    new: New,
    address: IpAddr,
    variant: Variants,
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<Box<Plain>>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Tagged {
    Never,
    At { address: IpAddr, port: Option<u16> },
    Holds(Within),
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Within {
    address: SocketAddr,
    limit: Option<Option<u32>>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged {
    Address(SocketAddr),
    Number(i64),
    List(Vec<Tagged>),
    Marked { mark: Unit, marks: Option<Unit> },
}

/// What it does not.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Odd {
    twice: Option<Option<u32>>,
    unit: Option<()>,
    thrice: Option<Option<Option<New>>>,
    keys: BTreeMap<Option<Option<u8>>, Option<Unit>>,
    tagged: Tagged,
    untagged: Untagged,
    id: u128,
    plain: Plain,
    #[serde(flatten)]
    rest: Within,
}

/// Draws values, the greatest and the smallest more often than others.
struct Draws(Prng);

impl Draws {
    fn bits(&mut self) -> u64 {
        let n = self.0.any() >> self.0.below(64);
        if self.0.chance(30) { !n } else { n }
    }

    fn text(&mut self) -> String {
        let length = *self.0.pick(&[0, 1, 5, 31, 32, 255, 256, 70_000]);
        if length > 256 && !self.0.chance(1) { "ü".into() } else { "x".repeat(length) }
    }

    fn option<T>(&mut self, some: impl FnOnce(&mut Self) -> T) -> Option<T> {
        self.0.chance(60).then(|| some(self))
    }

    fn many<T>(&mut self, one: impl Fn(&mut Self) -> T) -> Vec<T> {
        let count = *self.0.pick(&[0, 1, 2, 3, 17]);
        (0..count).map(|_| one(self)).collect()
    }

    fn address(&mut self) -> IpAddr {
        match self.0.chance(50) {
            true => IpAddr::from((self.bits() as u32).to_be_bytes()),
            false => IpAddr::from(u128::from(self.bits()).to_be_bytes()),
        }
    }

    fn inner(&mut self) -> New {
        New(self.option(|d| d.bits() as i32))
    }

    fn variant(&mut self, depth: u32) -> Variants {
        match self.0.below(if depth > 2 { 2 } else { 5 }) {
            0 => Variants::Unit,
            1 => Variants::Nothing(()),
            2 => Variants::New(Box::new(self.plain(depth + 1))),
            // `Some(New(None))` would be nil.
            3 => Variants::Tuple(self.bits() as i64, self.option(Self::inner).filter(|new| new.0.is_some())),
            _ => Variants::Struct {
                a: self.option(|d| d.bits() as u8),
                b: vec![self.variant(depth + 1), self.variant(depth + 1)],
            },
        }
    }

    fn plain(&mut self, depth: u32) -> Plain {
        let wide = u128::from(self.bits()) << 64 | u128::from(self.bits());
        Plain {
            unsigned: (self.bits() as u8, self.bits() as u16, self.bits() as u32, self.bits()),
            signed: (self.bits() as i8, self.bits() as i16, self.bits() as i32, self.bits() as i64),
            wide: (wide, wide.cast_signed()),
            real: (self.bits() as f32, self.bits() as f64 / 7.0),
            text: self.text(),
            letter: *self.0.pick(&['a', 'ü', '€', '🦀']),
            yes: self.0.chance(50),
            blob: ByteBuf::from(self.text()),
            list: self.many(|d| d.bits() as u16),
            array: [self.bits() as u8; 3],
            map: self
                .many(|d| (d.text(), d.option(|d| Tuple(d.bits() as i8, Unit, d.text()))))
                .into_iter()
                .collect(),
            unit: (),
            new: self.inner(),
            address: self.address(),
            variant: self.variant(depth),
            next: (depth < 2).then(|| Box::new(self.plain(depth + 1))),
        }
    }

    fn within(&mut self) -> Within {
        let address = SocketAddr::new(self.address(), self.bits() as u16);
        Within { address, limit: self.option(|d| d.option(|d| d.bits() as u32)) }
    }

    fn tagged(&mut self) -> Tagged {
        match self.0.below(3) {
            0 => Tagged::Never,
            1 => Tagged::At { address: self.address(), port: self.option(|d| d.bits() as u16) },
            _ => Tagged::Holds(self.within()),
        }
    }

    fn odd(&mut self) -> Odd {
        Odd {
            twice: self.option(|d| d.option(|d| d.bits() as u32)),
            unit: self.option(|_| ()),
            thrice: self.option(|d| d.option(|d| d.option(Self::inner))),
            keys: self
                .many(|d| (d.option(|d| d.option(|d| d.bits() as u8)), d.option(|_| Unit)))
                .into_iter()
                .collect(),
            tagged: self.tagged(),
            untagged: match self.0.below(4) {
                0 => Untagged::Address(self.within().address),
                1 => Untagged::Number(self.bits() as i64),
                2 => Untagged::Marked { mark: Unit, marks: self.option(|_| Unit) },
                _ => Untagged::List(self.many(Self::tagged)),
            },
            id: self.bits().into(),
            plain: self.plain(1),
            rest: self.within(),
        }
    }
}

#[test]
fn what_rmp_serde_reads_as_it_was_is_written_as_it_writes_it() {
    for seed in 0..300 {
        let plain = Draws(Prng::new(seed)).plain(0);
        let ours = to_vec(&plain).unwrap();
        assert_eq!(ours, rmp_serde::to_vec_named(&plain).unwrap(), "seed {seed}");
        assert_eq!(from_slice::<Plain>(&ours).unwrap(), plain, "seed {seed}");
        // The long form of the same.
        let mut notes = Notes { form: Form::Long, ..Notes::default() };
        let long = append(vec![], &plain, &mut notes).unwrap();
        assert!(long.starts_with(&[MARK, 2]) && notes.is_doubtful);
        assert_eq!(from_slice::<Plain>(&long).unwrap(), plain, "seed {seed}");
    }
}

#[test]
fn values_of_every_shape_come_back_as_they_were() {
    let mut marked = 0;
    for seed in 0..300 {
        let odd = Draws(Prng::new(seed)).odd();
        let written = encode_value(&odd).unwrap();
        assert_eq!(from_slice::<Odd>(&written).unwrap(), odd, "seed {seed}");
        marked += u32::from(written.starts_with(&[MARK]));
    }
    assert!((100..=300).contains(&marked), "{marked}");
}

#[test]
fn bytes_that_nobody_wrote_are_errors() {
    for seed in 0..300 {
        let mut draws = Draws(Prng::new(seed));
        let odd = draws.odd();
        let mut bytes = append(vec![], &odd, &mut Notes { form: Form::Long, ..Notes::default() }).unwrap();
        let at = 2 + draws.0.below(bytes.len() as u64 - 2) as usize;
        assert!(from_slice::<Odd>(&bytes[..at]).is_err(), "seed {seed}");
        // Whatever that makes of it: no panic, and no room for what is not there.
        bytes[at] = draws.bits() as u8;
        let _ = from_slice::<Odd>(&bytes);
    }
    for junk in [&[MARK][..], &[MARK, 1], &[MARK, 9, 0xc0], &[MARK, 1, 0xdd, 0xff, 0xff, 0xff, 0xff]] {
        assert!(from_slice::<Vec<u64>>(junk).is_err(), "{junk:?}");
    }
    let deep = [&[MARK, 1][..], &[0x91; 5_000]].concat();
    assert!(from_slice::<serde::de::IgnoredAny>(&deep).is_err());
}

#[test]
fn too_long_a_value_is_given_up_on_the_way() {
    let write = |limit, list: &Vec<u32>| {
        noting(Notes { limit: Some(limit), ..Notes::default() }, || to_vec(list)).0.map(|bytes| bytes.len())
    };
    assert_eq!(write(13, &vec![70_000, 7, 7, 7, 7]), Ok(10));
    assert!(write(9, &vec![70_000, 7, 7, 7, 7]).is_err());
    assert!(write(1_000, &vec![7; 1_000]).unwrap_err().to_string().contains("1000 bytes"));
}

#[test]
fn another_shape_is_news_and_another_value_is_none() {
    let shapes = |odd: &Odd| {
        let notes = Notes { shapes: Some(Box::default()), ..Notes::default() };
        let (_, notes) = noting(notes, || to_vec(odd).unwrap());
        *notes.shapes.unwrap()
    };
    let mut odd = Draws(Prng::new(3)).odd();
    odd.tagged = Tagged::At { address: IpAddr::from([10, 0, 0, 7]), port: None };
    let known = shapes(&odd);
    odd.id += 1;
    odd.plain.text.push('x');
    odd.tagged = Tagged::At { address: IpAddr::from([10, 0, 0, 8]), port: None };
    assert!(!shapes(&odd).has_news_for(&known));
    odd.tagged = Tagged::At { address: IpAddr::from([10, 0, 0, 8]), port: Some(1) };
    assert!(shapes(&odd).has_news_for(&known));
    let mut more = known.clone();
    more.learn(shapes(&odd));
    assert!(!shapes(&odd).has_news_for(&more));
    odd.tagged = Tagged::Never;
    assert!(shapes(&odd).has_news_for(&more));
}

thread_local! {
    /// Where on the stack the innermost value was written, and read.
    static INNERMOST: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

#[derive(Default)]
struct Innermost;

impl Innermost {
    fn note() {
        let here = 0_u8;
        INNERMOST.set(std::hint::black_box(&raw const here).addr());
    }
}

impl Serialize for Innermost {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Self::note();
        serializer.serialize_bool(true)
    }
}

impl<'de> Deserialize<'de> for Innermost {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::note();
        bool::deserialize(deserializer).map(|_| Self)
    }
}

#[derive(Serialize, Deserialize)]
struct Chain {
    innermost: Innermost,
    next: Option<Box<Chain>>,
}

/// However deep values lie within each other: whoever has stack enough to restore an actor can save it, too.
#[test]
fn to_write_a_deep_value_takes_less_of_the_stack_than_to_read_it() {
    const DEPTH: usize = 100;
    fn taken<T>(work: impl FnOnce() -> T) -> (T, usize) {
        let here = 0_u8;
        let begin = std::hint::black_box(&raw const here).addr();
        let done = work();
        (done, (begin - INNERMOST.get()) / DEPTH)
    }
    let chain =
        (0..DEPTH).fold(None, |next, _| Some(Box::new(Chain { innermost: Innermost, next }))).unwrap();
    let (short, ours) = taken(|| to_vec(&chain).unwrap());
    let (_, theirs) = taken(|| rmp_serde::to_vec_named(&chain).unwrap());
    let mut notes = Notes { form: Form::Long, ..Notes::default() };
    let long = append(vec![], &chain, &mut notes).unwrap();
    let (_, read) = taken(|| from_slice::<Chain>(&short).unwrap());
    let (_, read_long) = taken(|| from_slice::<Chain>(&long).unwrap());
    println!("written {ours} (rmp-serde {theirs}), read {read_long} (rmp-serde {read})");
    assert!(ours <= read && read_long <= read);
}
