//! States of all shapes that serde knows, within each other as chance wants it: what is durable is the same after a
//! loss, and what cannot be kept is refused.
//!
//! A state is drawn from a seed, which it holds, too. So who reads it knows what to expect, as a type would.

use serde::de::{DeserializeSeed, EnumAccess, IgnoredAny, MapAccess, SeqAccess, VariantAccess, Visitor};
use serde::ser::{
    SerializeStruct, SerializeStructVariant, SerializeTuple, SerializeTupleStruct, SerializeTupleVariant,
};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_bytes::ByteBuf;
use standin::actor::{Actor, CheckpointPolicy, Context, FailoverPolicy, Handler, Kind, Message, Policy};
use standin::testing::Prng;
use standin::{CallError, Placement, Reason};
use std::cell::RefCell;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use crate::support::ground::repeated_on_real_parts;
use crate::support::{PATIENCE, on_either_ground, start};

/// What fields and variants are called.
const NAMES: [&str; 4] = ["a", "b", "c", "d"];
/// How deep most values lie within each other, and some.
const DEPTH: u32 = 4;
const VERY_DEEP: u64 = 150;

/// What a type writes that holds no others.
#[derive(Debug, Clone, Serialize)]
#[serde(untagged)]
enum Leaf {
    Unit(()),
    Bool(bool),
    Char(char),
    I8(i8),
    I16(i16),
    I32(i32),
    I64(i64),
    I128(i128),
    U8(u8),
    U16(u16),
    U32(u32),
    U64(u64),
    U128(u128),
    F32(f32),
    F64(f64),
    Text(String),
    Blob(ByteBuf),
    Address(SocketAddr),
}

/// How serde writes a value besides its plain way.
#[derive(Debug, Clone, Copy)]
enum Way {
    Tagged,
    Beside,
    Untagged,
    Flat,
}

#[derive(Debug, Clone)]
enum Value {
    Leaf(Leaf),
    None,
    Some(Box<Value>),
    Unit,
    New(Box<Value>),
    List(Vec<Value>),
    Tuple(Vec<Value>),
    Ordered(Vec<Value>),
    Map(Vec<(Value, Value)>),
    Struct(Vec<Value>),
    Variant(usize, Option<Box<Value>>),
    Behind(Way, Box<Value>),
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "type")]
enum Tagged<T> {
    Nothing,
    Holds { value: T },
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "type", content = "of")]
enum Beside<T> {
    Nothing,
    Holds(T),
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged<T> {
    Number(u64),
    Holds { value: T },
}

#[derive(Serialize, Deserialize)]
struct Flat<T> {
    id: u8,
    #[serde(flatten)]
    rest: Rest<T>,
}

#[derive(Serialize, Deserialize)]
struct Rest<T> {
    value: T,
}

impl Serialize for Value {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Leaf(leaf) => leaf.serialize(to),
            Self::None => to.serialize_none(),
            Self::Some(value) => to.serialize_some(value),
            Self::Unit => to.serialize_unit_struct("Unit"),
            Self::New(value) => to.serialize_newtype_struct("New", value),
            Self::List(all) => to.collect_seq(all),
            Self::Tuple(all) => {
                let mut parts = to.serialize_tuple(all.len())?;
                all.iter().try_for_each(|value| parts.serialize_element(value))?;
                parts.end()
            }
            Self::Ordered(all) => {
                let mut parts = to.serialize_tuple_struct("Ordered", all.len())?;
                all.iter().try_for_each(|value| parts.serialize_field(value))?;
                parts.end()
            }
            Self::Map(all) => to.collect_map(all.iter().map(|(key, value)| (key, value))),
            Self::Struct(all) => {
                let mut parts = to.serialize_struct("Struct", all.len())?;
                NAMES.iter().zip(all).try_for_each(|(name, value)| parts.serialize_field(name, value))?;
                parts.end()
            }
            Self::Variant(at, holds) => {
                let (number, name) = (*at as u32, NAMES[*at]);
                match holds.as_deref() {
                    None => to.serialize_unit_variant("Either", number, name),
                    Some(Self::Tuple(all)) => {
                        let mut parts = to.serialize_tuple_variant("Either", number, name, all.len())?;
                        all.iter().try_for_each(|value| parts.serialize_field(value))?;
                        parts.end()
                    }
                    Some(Self::Struct(all)) => {
                        let mut parts = to.serialize_struct_variant("Either", number, name, all.len())?;
                        let mut fields = NAMES.iter().zip(all);
                        fields.try_for_each(|(name, value)| parts.serialize_field(name, value))?;
                        parts.end()
                    }
                    Some(value) => to.serialize_newtype_variant("Either", number, name, value),
                }
            }
            Self::Behind(way, value) => match way {
                Way::Tagged => Tagged::Holds { value }.serialize(to),
                Way::Beside => Beside::Holds(value).serialize(to),
                Way::Untagged => Untagged::Holds { value }.serialize(to),
                Way::Flat => Flat { id: 7, rest: Rest { value } }.serialize(to),
            },
        }
    }
}

/// Reads something as what it was: whether it still is.
#[derive(Clone, Copy)]
struct Expected<'v>(&'v Value);

thread_local! {
    /// What serde's own code comes upon next, the innermost last.
    static BEHIND: RefCell<Vec<Value>> = const { RefCell::new(vec![]) };
}

/// The same for types that serde derives.
struct IsSame(bool);

impl<'de> Deserialize<'de> for IsSame {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let value = BEHIND.with_borrow(|all| all.last().cloned()).unwrap();
        Expected(&value).deserialize(from).map(IsSame)
    }
}

fn read_behind<'de, D: Deserializer<'de>>(from: D, way: Way) -> Result<bool, D::Error> {
    Ok(match way {
        Way::Tagged => matches!(Tagged::deserialize(from)?, Tagged::Holds { value: IsSame(true) }),
        Way::Beside => matches!(Beside::deserialize(from)?, Beside::Holds(IsSame(true))),
        Way::Untagged => matches!(Untagged::deserialize(from)?, Untagged::Holds { value: IsSame(true) }),
        Way::Flat => matches!(Flat::deserialize(from)?, Flat { id: 7, rest: Rest { value: IsSame(true) } }),
    })
}

fn equals<'de, T: Deserialize<'de> + PartialEq, D: Deserializer<'de>>(
    value: &T,
    from: D,
) -> Result<bool, D::Error> {
    Ok(T::deserialize(from)? == *value)
}

impl Leaf {
    fn is_read<'de, D: Deserializer<'de>>(&self, from: D) -> Result<bool, D::Error> {
        macro_rules! equal {
            ($($kind:ident)+) => {
                match self {
                    // Some are no numbers, and there are two zeros.
                    Self::F32(n) => f32::deserialize(from)?.to_bits() == n.to_bits(),
                    Self::F64(n) => f64::deserialize(from)?.to_bits() == n.to_bits(),
                    $(Self::$kind(n) => equals(n, from)?,)+
                }
            };
        }
        Ok(equal!(Unit Bool Char I8 I16 I32 I64 I128 U8 U16 U32 U64 U128 Text Blob Address))
    }
}

impl<'de> DeserializeSeed<'de> for Expected<'_> {
    type Value = bool;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<bool, D::Error> {
        match self.0 {
            Value::Leaf(leaf) => leaf.is_read(from),
            Value::None | Value::Some(_) => from.deserialize_option(self),
            Value::Unit => from.deserialize_unit_struct("Unit", self),
            Value::New(_) => from.deserialize_newtype_struct("New", self),
            Value::List(_) => from.deserialize_seq(self),
            Value::Tuple(all) => from.deserialize_tuple(all.len(), self),
            Value::Ordered(all) => from.deserialize_tuple_struct("Ordered", all.len(), self),
            Value::Map(_) => from.deserialize_map(self),
            Value::Struct(all) => from.deserialize_struct("Struct", &NAMES[..all.len()], self),
            Value::Variant(..) => from.deserialize_enum("Either", &NAMES, self),
            Value::Behind(way, value) => {
                BEHIND.with_borrow_mut(|all| all.push((**value).clone()));
                let read = read_behind(from, *way);
                BEHIND.with_borrow_mut(Vec::pop);
                read
            }
        }
    }
}

impl<'de> Visitor<'de> for Expected<'_> {
    type Value = bool;

    fn expecting(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(to, "{:?}", self.0)
    }

    fn visit_unit<E>(self) -> Result<bool, E> {
        Ok(matches!(self.0, Value::None | Value::Unit))
    }

    fn visit_none<E>(self) -> Result<bool, E> {
        Ok(matches!(self.0, Value::None))
    }

    fn visit_some<D: Deserializer<'de>>(self, from: D) -> Result<bool, D::Error> {
        match self.0 {
            Value::Some(value) => Expected(value).deserialize(from),
            _ => IgnoredAny::deserialize(from).map(|_| false),
        }
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, from: D) -> Result<bool, D::Error> {
        match self.0 {
            Value::New(value) => Expected(value).deserialize(from),
            _ => IgnoredAny::deserialize(from).map(|_| false),
        }
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut parts: A) -> Result<bool, A::Error> {
        let all = match self.0 {
            Value::List(all) | Value::Tuple(all) | Value::Ordered(all) | Value::Struct(all) => &all[..],
            Value::New(value) => std::slice::from_ref(&**value),
            other => return Err(serde::de::Error::custom(format!("a list instead of {other:?}"))),
        };
        let mut is_same = true;
        for value in all {
            is_same &= parts.next_element_seed(Expected(value))?.unwrap_or(false);
        }
        while parts.next_element::<IgnoredAny>()?.is_some() {
            is_same = false;
        }
        Ok(is_same)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut parts: A) -> Result<bool, A::Error> {
        let mut is_same = true;
        match self.0 {
            Value::Struct(all) => {
                let mut names = NAMES.iter().zip(all);
                while let Some(name) = parts.next_key::<String>()? {
                    is_same &= match names.next().filter(|(other, _)| **other == name) {
                        Some((_, value)) => parts.next_value_seed(Expected(value))?,
                        None => parts.next_value::<IgnoredAny>().map(|_| false)?,
                    };
                }
                return Ok(is_same && names.next().is_none());
            }
            Value::Map(all) => {
                for (key, value) in all {
                    let Some(is_same_key) = parts.next_key_seed(Expected(key))? else { return Ok(false) };
                    is_same &= is_same_key & parts.next_value_seed(Expected(value))?;
                }
            }
            other => return Err(serde::de::Error::custom(format!("a map instead of {other:?}"))),
        }
        while parts.next_entry::<IgnoredAny, IgnoredAny>()?.is_some() {
            is_same = false;
        }
        Ok(is_same)
    }

    fn visit_enum<A: EnumAccess<'de>>(self, either: A) -> Result<bool, A::Error> {
        let (name, variant) = either.variant::<String>()?;
        let Value::Variant(at, holds) = self.0 else { return Ok(false) };
        let is_same = match holds.as_deref() {
            None => variant.unit_variant().map(|()| true)?,
            Some(value @ Value::Tuple(all)) => variant.tuple_variant(all.len(), Expected(value))?,
            Some(value @ Value::Struct(all)) => {
                variant.struct_variant(&NAMES[..all.len()], Expected(value))?
            }
            Some(value) => variant.newtype_variant_seed(Expected(value))?,
        };
        Ok(is_same && name == NAMES[*at])
    }
}

/// Draws values.
struct Draws(Prng);

impl Draws {
    fn bits(&mut self) -> u64 {
        let n = self.0.any() >> self.0.below(64);
        if self.0.chance(30) { !n } else { n }
    }

    fn leaf(&mut self) -> Leaf {
        let n = self.bits();
        let odd = [f64::NAN, -0.0, f64::INFINITY, f64::NEG_INFINITY, f64::from_bits(n), 0.1];
        let real = *self.0.pick(&odd);
        let wide = u128::from(n) << 64 | u128::from(self.bits());
        let text = *self.0.pick(&["", "a", "ü€🦀", "0123456789012345678901234567890123456789"]);
        match self.0.below(18) {
            0 => Leaf::Unit(()),
            1 => Leaf::Bool(n.is_multiple_of(2)),
            2 => Leaf::Char(*self.0.pick(&['a', 'ü', '🦀'])),
            3 => Leaf::I8(n as i8),
            4 => Leaf::I16(n as i16),
            5 => Leaf::I32(n as i32),
            6 => Leaf::I64(n as i64),
            7 => Leaf::I128(wide.cast_signed()),
            8 => Leaf::U8(n as u8),
            9 => Leaf::U16(n as u16),
            10 => Leaf::U32(n as u32),
            11 => Leaf::U64(n),
            12 => Leaf::U128(wide),
            13 => Leaf::F32(real as f32),
            14 => Leaf::F64(real),
            15 => Leaf::Text(text.into()),
            16 => Leaf::Blob(ByteBuf::from(text)),
            _ => Leaf::Address(SocketAddr::new(IpAddr::from(wide.to_be_bytes()), n as u16)),
        }
    }

    fn some(&mut self, depth: u32) -> Vec<Value> {
        (0..self.0.below(NAMES.len() as u64)).map(|_| self.value(depth)).collect()
    }

    fn value(&mut self, depth: u32) -> Value {
        if depth == 0 || self.0.chance(25) {
            return Value::Leaf(self.leaf());
        }
        let depth = depth - 1;
        match self.0.below(15) {
            0 => Value::None,
            1 | 2 => Value::Some(Box::new(self.value(depth))),
            3 => Value::Unit,
            4 => Value::New(Box::new(self.value(depth))),
            5 => Value::List(self.some(depth)),
            6 => Value::Tuple([vec![self.value(depth)], self.some(depth)].concat()),
            7 => Value::Ordered([vec![self.value(depth); 2], self.some(depth)].concat()),
            8 => Value::Map(self.some(depth).into_iter().map(|key| (key, self.value(depth))).collect()),
            9 => Value::Struct(self.some(depth)),
            10 => Value::Variant(self.0.below(4) as usize, None),
            11 => Value::Variant(self.0.below(4) as usize, Some(Box::new(self.value(depth)))),
            _ => {
                let way = *self.0.pick(&[Way::Tagged, Way::Beside, Way::Untagged, Way::Flat]);
                Value::Behind(way, Box::new(self.value(depth)))
            }
        }
    }
}

/// The value of a seed.
fn drawn(seed: u64) -> Value {
    let mut draws = Draws(Prng::new(seed));
    let value = draws.value(DEPTH);
    let around = if draws.0.chance(3) { VERY_DEEP } else { 0 };
    (0..around).fold(value, |value, _| Value::Struct(vec![value]))
}

impl Value {
    /// Whether serde itself writes something in it that it cannot read: numbers of 128 bits that it keeps for a moment.
    fn is_unreadable(&self, is_kept: bool) -> bool {
        match self {
            Self::Leaf(leaf) => is_kept && matches!(leaf, Leaf::I128(_) | Leaf::U128(_)),
            Self::None | Self::Unit | Self::Variant(_, None) => false,
            Self::Behind(way, value) => value.is_unreadable(is_kept || !matches!(way, Way::Beside)),
            Self::Some(value) | Self::New(value) | Self::Variant(_, Some(value)) => {
                value.is_unreadable(is_kept)
            }
            Self::List(all) | Self::Tuple(all) | Self::Ordered(all) | Self::Struct(all) => {
                all.iter().any(|value| value.is_unreadable(is_kept))
            }
            Self::Map(all) => {
                all.iter().any(|(key, value)| key.is_unreadable(is_kept) || value.is_unreadable(is_kept))
            }
        }
    }
}

/// Holds what is drawn from a seed.
struct Vault {
    seed: u64,
    value: Value,
    /// Whether that is what was read.
    is_same: bool,
}

impl Vault {
    fn of(seed: u64) -> Self {
        Self { seed, value: drawn(seed), is_same: true }
    }
}

impl Serialize for Vault {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        (self.seed, &self.value).serialize(to)
    }
}

impl<'de> Deserialize<'de> for Vault {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct Parts;
        impl<'de> Visitor<'de> for Parts {
            type Value = Vault;
            fn expecting(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
                to.write_str("a seed, and what is drawn from it")
            }
            fn visit_seq<A: SeqAccess<'de>>(self, mut parts: A) -> Result<Vault, A::Error> {
                let vault = Vault::of(parts.next_element()?.unwrap_or_default());
                let is_same = parts.next_element_seed(Expected(&vault.value))?.unwrap_or(false);
                Ok(Vault { is_same, ..vault })
            }
        }
        from.deserialize_tuple(2, Parts)
    }
}

impl Actor for Vault {
    const KIND: &'static str = "vault";
    fn policy() -> Policy {
        Policy { checkpoint: CheckpointPolicy::OnRequest, ..Policy::default() }
    }
}

/// Holds what is drawn from another seed.
#[derive(Serialize, Deserialize)]
struct Draw(u64);

impl Message for Draw {
    const NAME: &'static str = "draw";
    type Reply = ();
}

impl Handler<Draw> for Vault {
    async fn handle(&mut self, Draw(seed): Draw, _: &mut Context<Self>) {
        *self = Self::of(seed);
    }
}

/// Which seed's it holds, and whether it is the same.
#[derive(Serialize, Deserialize)]
struct Look;

impl Message for Look {
    const NAME: &'static str = "look";
    type Reply = (u64, bool);
    const READS: bool = true;
}

impl Handler<Look> for Vault {
    async fn read(&self, Look: Look, _: &Context<Self>) -> (u64, bool) {
        (self.seed, self.is_same)
    }
}

/// Whether a state was kept. One is refused for a good reason only, and loudly.
fn is_kept<T>(seed: u64, answer: Result<T, CallError>, wrong: &mut Vec<String>) -> Option<T> {
    let value = drawn(seed);
    match answer {
        Ok(kept) => {
            if value.is_unreadable(false) {
                wrong.push(format!("{seed} was kept: {value:?}"));
            }
            Some(kept)
        }
        Err(CallError { reason: Reason::Codec(why), .. })
            if value.is_unreadable(false) && why.contains("read back") =>
        {
            None
        }
        Err(e) => {
            wrong.push(format!("{seed}: {e}; {value:?}"));
            None
        }
    }
}

#[test]
fn states_of_all_shapes_are_the_same_elsewhere_or_were_refused() {
    on_either_ground(async {
        let vaults = || Kind::of::<Vault>().handles::<Draw>().handles::<Look>();
        let mut cluster = start(3, move |builder| builder.kind(vaults())).await;
        let (host, from, seeds) = (2, 0, repeated_on_real_parts(200, 2000));
        let (mut kept, mut wrong) = (vec![], vec![]);
        for seed in 0..seeds {
            let home =
                Placement::On(cluster.node(host)).down(FailoverPolicy::StandIn { after: Duration::ZERO });
            let created = cluster.peer(from).create(seed.to_string(), Vault::of(seed), home).await;
            let Some(vault) = is_kept(seed, created, &mut wrong) else { continue };
            let next = seed + seeds;
            let changed = cluster.peer(from).ask_durable(&vault, Draw(next), PATIENCE).await;
            let newest = is_kept(next, changed, &mut wrong).map_or(seed, |()| next);
            kept.push((vault, newest));
        }
        let refused = kept.iter().filter(|(_, newest)| *newest < seeds).count();
        println!("{} of {seeds} states were kept, and {refused} changes refused", kept.len());
        assert!(refused > 0 && kept.len() as u64 > seeds / 2);
        cluster.kill(host);
        for (vault, newest) in kept {
            let found = cluster.peer(from).ask_within(&vault, Look, PATIENCE).await.unwrap();
            if found != (newest, true) {
                wrong.push(format!("{newest} came back as {found:?}: {:?}", drawn(newest)));
            }
        }
        assert!(wrong.is_empty(), "{}", wrong.join("\n"));
        cluster.shutdown().await;
    });
}
