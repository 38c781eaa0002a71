//! From values to bytes: the same as rmp-serde's where those can be read again.

use serde::ser::{
    Error, Serialize, SerializeMap, SerializeSeq, SerializeStruct, SerializeStructVariant, SerializeTuple,
    SerializeTupleStruct, SerializeTupleVariant, Serializer,
};
use std::cell::RefCell;
use std::fmt::Display;

use crate::codec::CodecError;
use crate::codec::msgpack::shapes::ValuePath;
use crate::codec::msgpack::{Form, MARK, Notes};
use crate::msgpack::MAX_DEPTH;

/// The name by which rmp-serde knows a MessagePack extension.
const EXTENSION: &str = rmp_serde::MSGPACK_EXT_STRUCT_NAME;
const NIL: u8 = 0xc0;

impl Error for CodecError {
    fn custom<T: Display>(what: T) -> Self {
        CodecError::new(what)
    }
}

/// What is written of one value.
pub(super) struct WriterPage<'n> {
    bytes: Vec<u8>,
    begin: usize,
    /// The end that must not be passed.
    end: usize,
    /// Whether there is a mark in it.
    is_marked: bool,
    depth: usize,
    /// Lists and maps under way whose heads are written when their parts are counted.
    late: Vec<Late>,
    /// Types ask for the form without being allowed to change anything.
    notes: RefCell<&'n mut Notes>,
}

impl<'n> WriterPage<'n> {
    pub(super) fn new(bytes: Vec<u8>, notes: &'n mut Notes) -> Self {
        let begin = bytes.len();
        let end = notes.limit.map_or(usize::MAX, |limit| begin.saturating_add(limit));
        Self { bytes, begin, end, is_marked: false, depth: 0, late: vec![], notes: RefCell::new(notes) }
    }

    pub(super) fn finish(mut self) -> Vec<u8> {
        let form = self.notes.get_mut().form;
        if self.is_marked || form != Form::Short {
            self.bytes.splice(self.begin..self.begin, [MARK, form.number()]);
        }
        self.bytes
    }

    #[inline]
    fn unsigned(&mut self, n: u64) {
        if n < 0x80 {
            return self.bytes.push(n as u8);
        }
        let [.., e, f, g, h] = n.to_be_bytes();
        match n {
            ..0x100 => self.bytes.extend_from_slice(&[0xcc, h]),
            0x100..0x1_0000 => self.bytes.extend_from_slice(&[0xcd, g, h]),
            0x1_0000..0x1_0000_0000 => self.bytes.extend_from_slice(&[0xce, e, f, g, h]),
            _ => self.number(0xcf, n.to_be_bytes()),
        }
    }

    #[inline]
    fn signed(&mut self, n: i64) {
        let [.., e, f, g, h] = n.to_be_bytes();
        match n {
            0.. => self.unsigned(n.unsigned_abs()),
            -0x20..0 => self.bytes.push(h),
            -0x80..-0x20 => self.bytes.extend_from_slice(&[0xd0, h]),
            -0x8000..-0x80 => self.bytes.extend_from_slice(&[0xd1, g, h]),
            -0x8000_0000..-0x8000 => self.bytes.extend_from_slice(&[0xd2, e, f, g, h]),
            _ => self.number(0xd3, n.to_be_bytes()),
        }
    }

    #[inline]
    fn number(&mut self, kind: u8, [a, b, c, d, e, f, g, h]: [u8; 8]) {
        self.bytes.extend_from_slice(&[kind, a, b, c, d, e, f, g, h]);
    }

    #[inline]
    fn text(&mut self, text: &str) -> Result<(), CodecError> {
        let length = self.room_for(text.len())?;
        match length {
            ..0x20 => self.bytes.push(0xa0 | length as u8),
            _ => self.length(length, [Some(0xd9), Some(0xda), Some(0xdb)]),
        }
        self.bytes.extend_from_slice(text.as_bytes());
        Ok(())
    }

    fn blob(&mut self, bytes: &[u8]) -> Result<(), CodecError> {
        let length = self.room_for(bytes.len())?;
        self.length(length, [Some(0xc4), Some(0xc5), Some(0xc6)]);
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    /// The head of a list or map.
    #[inline]
    fn parts(&mut self, kind: ContainerKind, count: usize) -> Result<(), CodecError> {
        let count = self.room_for(count)?;
        let (few, many) = match kind {
            ContainerKind::List => (0x90, [None, Some(0xdc), Some(0xdd)]),
            ContainerKind::Map => (0x80, [None, Some(0xde), Some(0xdf)]),
        };
        match count {
            ..0x10 => self.bytes.push(few | count as u8),
            _ => self.length(count, many),
        }
        Ok(())
    }

    /// A length of one, two or four bytes, whichever is the first that is enough and has a sign.
    fn length(&mut self, length: u32, [one, two, four]: [Option<u8>; 3]) {
        let [a, b, c, d] = length.to_be_bytes();
        match (one, two) {
            (Some(sign), _) if length <= 0xff => self.bytes.extend_from_slice(&[sign, d]),
            (_, Some(sign)) if length <= 0xffff => self.bytes.extend_from_slice(&[sign, c, d]),
            _ => self.bytes.extend_from_slice(&[four.unwrap_or_default(), a, b, c, d]),
        }
    }

    /// So many bytes, or parts of a byte or more, come next.
    #[inline]
    fn room_for(&self, more: usize) -> Result<u32, CodecError> {
        if self.bytes.len().saturating_add(more) > self.end {
            return Err(CodecError::new(format!("it is larger than {} bytes", self.end - self.begin)));
        }
        u32::try_from(more).map_err(|_| CodecError::new("a value is longer than MessagePack allows"))
    }

    /// What was written since `from` is within a `Some`.
    #[inline]
    fn within_some(&mut self, from: usize) -> Result<(), CodecError> {
        let around = match self.bytes.get(from) {
            Some(&NIL) => 0_u8,
            Some(&MARK) => self.bytes.pop().unwrap_or_default(),
            _ => return Ok(()),
        };
        let around =
            around.checked_add(1).ok_or_else(|| CodecError::new("too many nested options around `None`"))?;
        self.bytes.truncate(from);
        self.bytes.extend_from_slice(&[MARK, around]);
        self.is_marked = true;
        Ok(())
    }

    #[inline]
    fn note(&mut self, place: ValuePath) {
        if let Some(shapes) = &mut self.notes.get_mut().shapes {
            shapes.note(place);
        }
    }

    fn doubt(&self, place: ValuePath) {
        if let Ok(mut notes) = self.notes.try_borrow_mut() {
            notes.is_doubtful = true;
            notes.shapes.iter_mut().for_each(|shapes| shapes.note(place.step("", 1)));
        }
    }
}

#[derive(Debug, Clone, Copy)]
enum ContainerKind {
    List,
    Map,
}

/// Writes one value.
pub(super) struct ValueWriter<'p, 'n> {
    page: &'p mut WriterPage<'n>,
    place: ValuePath,
}

impl<'p, 'n> ValueWriter<'p, 'n> {
    pub(super) fn new(page: &'p mut WriterPage<'n>) -> Self {
        Self { page, place: ValuePath::default() }
    }

    /// Goes one level deeper, into `count` parts if that is known.
    #[inline]
    fn open(self, kind: ContainerKind, count: Option<usize>) -> Result<Compound<'p, 'n>, CodecError> {
        match count {
            Some(count) => self.page.parts(kind, count)?,
            None => self.page.late.push(Late { kind, from: self.page.bytes.len(), values: 0 }),
        }
        self.page.depth += 1;
        if self.page.depth >= MAX_DEPTH {
            self.page.doubt(self.place);
            self.page.notes.get_mut().is_too_deep = true;
        }
        Ok(Compound { page: self.page, place: self.place, is_late: count.is_none() })
    }

    /// The name of a variant that holds something.
    fn variant(self, name: &'static str, index: u32, variant: &'static str) -> Result<Self, CodecError> {
        let place = self.place.step(name, index as usize);
        self.page.note(place);
        self.page.parts(ContainerKind::Map, 1)?;
        self.page.text(variant)?;
        Ok(Self { place, ..self })
    }
}

macro_rules! numbers {
    ($($name:ident($kind:ty) as $wide:ident,)+) => {
        $(#[inline]
        fn $name(self, n: $kind) -> Result<(), CodecError> {
            self.page.$wide(n.into());
            Ok(())
        })+
    };
}

impl<'p, 'n> Serializer for ValueWriter<'p, 'n> {
    type Ok = ();
    type Error = CodecError;
    type SerializeSeq = Compound<'p, 'n>;
    type SerializeTuple = Compound<'p, 'n>;
    type SerializeTupleStruct = Compound<'p, 'n>;
    type SerializeTupleVariant = Compound<'p, 'n>;
    type SerializeMap = Compound<'p, 'n>;
    type SerializeStruct = Compound<'p, 'n>;
    type SerializeStructVariant = Compound<'p, 'n>;

    numbers! {
        serialize_u8(u8) as unsigned,
        serialize_u16(u16) as unsigned,
        serialize_u32(u32) as unsigned,
        serialize_u64(u64) as unsigned,
        serialize_i8(i8) as signed,
        serialize_i16(i16) as signed,
        serialize_i32(i32) as signed,
        serialize_i64(i64) as signed,
    }

    fn is_human_readable(&self) -> bool {
        self.page.doubt(self.place);
        self.page.notes.try_borrow().is_ok_and(|notes| notes.form != Form::Short)
    }

    #[inline]
    fn serialize_bool(self, v: bool) -> Result<(), CodecError> {
        self.page.bytes.push(if v { 0xc3 } else { 0xc2 });
        Ok(())
    }

    fn serialize_i128(self, v: i128) -> Result<(), CodecError> {
        if self.page.notes.get_mut().form == Form::Json {
            return match i64::try_from(v) {
                Ok(small) => self.serialize_i64(small),
                Err(_) => self.page.text(&v.to_string()),
            };
        }
        self.page.doubt(self.place);
        self.page.blob(&v.to_be_bytes())
    }

    fn serialize_u128(self, v: u128) -> Result<(), CodecError> {
        if self.page.notes.get_mut().form == Form::Json {
            return match u64::try_from(v) {
                Ok(small) => self.serialize_u64(small),
                Err(_) => self.page.text(&v.to_string()),
            };
        }
        self.page.doubt(self.place);
        self.page.blob(&v.to_be_bytes())
    }

    #[inline]
    fn serialize_f32(self, v: f32) -> Result<(), CodecError> {
        let [a, b, c, d] = v.to_be_bytes();
        self.page.bytes.extend_from_slice(&[0xca, a, b, c, d]);
        Ok(())
    }

    #[inline]
    fn serialize_f64(self, v: f64) -> Result<(), CodecError> {
        self.page.number(0xcb, v.to_be_bytes());
        Ok(())
    }

    fn serialize_char(self, v: char) -> Result<(), CodecError> {
        self.page.text(v.encode_utf8(&mut [0; 4]))
    }

    #[inline]
    fn serialize_str(self, v: &str) -> Result<(), CodecError> {
        self.page.text(v)
    }

    fn serialize_bytes(self, v: &[u8]) -> Result<(), CodecError> {
        self.page.blob(v)
    }

    #[inline]
    fn serialize_none(self) -> Result<(), CodecError> {
        self.serialize_unit()
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), CodecError> {
        let (from, place) = (self.page.bytes.len(), self.place.step("", 2));
        self.page.note(place);
        value.serialize(ValueWriter { page: &mut *self.page, place })?;
        self.page.within_some(from)
    }

    #[inline]
    fn serialize_unit(self) -> Result<(), CodecError> {
        self.page.bytes.push(NIL);
        Ok(())
    }

    fn serialize_unit_struct(self, _: &'static str) -> Result<(), CodecError> {
        // Behind `untagged` an empty list cannot be read as one. What has nothing around it is no part of such a type,
        // as a rule: many messages are like that, and need not be read again.
        if self.page.depth > 0 {
            self.page.doubt(self.place);
        }
        match self.page.notes.get_mut().form {
            Form::Short => self.page.parts(ContainerKind::List, 0),
            Form::Long | Form::Json => self.serialize_unit(),
        }
    }

    fn serialize_unit_variant(
        self,
        name: &'static str,
        index: u32,
        variant: &'static str,
    ) -> Result<(), CodecError> {
        self.page.note(self.place.step(name, index as usize));
        self.page.text(variant)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        name: &'static str,
        value: &T,
    ) -> Result<(), CodecError> {
        if name == EXTENSION {
            self.page.doubt(self.place);
            let mut rest = rmp_serde::Serializer::new(&mut self.page.bytes);
            return rest.serialize_newtype_struct(name, value).map_err(CodecError::new);
        }
        value.serialize(ValueWriter { place: self.place.step(name, 0), ..self })
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: &'static str,
        index: u32,
        variant: &'static str,
        value: &T,
    ) -> Result<(), CodecError> {
        value.serialize(self.variant(name, index, variant)?)
    }

    fn serialize_seq(self, len: Option<usize>) -> Result<Compound<'p, 'n>, CodecError> {
        self.open(ContainerKind::List, len)
    }

    fn serialize_tuple(self, len: usize) -> Result<Compound<'p, 'n>, CodecError> {
        self.open(ContainerKind::List, Some(len))
    }

    fn serialize_tuple_struct(self, name: &'static str, len: usize) -> Result<Compound<'p, 'n>, CodecError> {
        let place = self.place.step(name, len);
        ValueWriter { place, ..self }.open(ContainerKind::List, Some(len))
    }

    fn serialize_tuple_variant(
        self,
        name: &'static str,
        index: u32,
        variant: &'static str,
        len: usize,
    ) -> Result<Compound<'p, 'n>, CodecError> {
        self.variant(name, index, variant)?.open(ContainerKind::List, Some(len))
    }

    fn serialize_map(self, len: Option<usize>) -> Result<Compound<'p, 'n>, CodecError> {
        self.open(ContainerKind::Map, len)
    }

    #[inline]
    fn serialize_struct(self, name: &'static str, len: usize) -> Result<Compound<'p, 'n>, CodecError> {
        // A field that is left out makes it shorter.
        let place = self.place.step(name, len);
        self.page.note(place);
        ValueWriter { place, ..self }.open(ContainerKind::Map, Some(len))
    }

    fn serialize_struct_variant(
        self,
        name: &'static str,
        index: u32,
        variant: &'static str,
        len: usize,
    ) -> Result<Compound<'p, 'n>, CodecError> {
        self.variant(name, index, variant)?.serialize_struct(variant, len)
    }
}

/// Parts whose head is written when they are counted.
struct Late {
    kind: ContainerKind,
    from: usize,
    /// Keys count, too.
    values: usize,
}

/// Writes the parts of a value.
pub(super) struct Compound<'p, 'n> {
    page: &'p mut WriterPage<'n>,
    place: ValuePath,
    is_late: bool,
}

// Values may lie deep within each other: the less there is between them on the stack, the better.
impl<'n> Compound<'_, 'n> {
    #[inline]
    fn part(&mut self) -> ValueWriter<'_, 'n> {
        if self.is_late {
            self.page.late.last_mut().into_iter().for_each(|late| late.values += 1);
        }
        ValueWriter { page: &mut *self.page, place: self.place }
    }

    #[inline]
    fn field(&mut self, name: &'static str) -> Result<ValueWriter<'_, 'n>, CodecError> {
        self.page.text(name)?;
        Ok(ValueWriter { page: &mut *self.page, place: self.place.step(name, 0) })
    }

    #[inline]
    fn close(self) -> Result<(), CodecError> {
        self.page.depth -= 1;
        // What has no length of its own, as numbers do not, was not looked at.
        self.page.room_for(0)?;
        if !self.is_late {
            return Ok(());
        }
        let Some(Late { kind, from, values }) = self.page.late.pop() else { return Ok(()) };
        let parts = self.page.bytes.split_off(from);
        let count = match kind {
            ContainerKind::List => values,
            ContainerKind::Map => values / 2,
        };
        self.page.parts(kind, count)?;
        self.page.bytes.extend_from_slice(&parts);
        Ok(())
    }
}

macro_rules! compound {
    ($($kind:ident: $($name:ident)+,)+) => {
        $(impl $kind for Compound<'_, '_> {
            type Ok = ();
            type Error = CodecError;

            $(#[inline]
            fn $name<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), CodecError> {
                value.serialize(self.part())
            })+

            fn end(self) -> Result<(), CodecError> {
                self.close()
            }
        })+
    };
}

compound! {
    SerializeSeq: serialize_element,
    SerializeTuple: serialize_element,
    SerializeTupleStruct: serialize_field,
    SerializeTupleVariant: serialize_field,
    SerializeMap: serialize_key serialize_value,
}

macro_rules! named {
    ($($kind:ident)+) => {
        $(impl $kind for Compound<'_, '_> {
            type Ok = ();
            type Error = CodecError;

            #[inline]
            fn serialize_field<T: Serialize + ?Sized>(
                &mut self,
                name: &'static str,
                value: &T,
            ) -> Result<(), CodecError> {
                value.serialize(self.field(name)?)
            }

            fn end(self) -> Result<(), CodecError> {
                self.close()
            }
        })+
    };
}

named! { SerializeStruct SerializeStructVariant }
