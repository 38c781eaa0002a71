//! Reads what rmp-serde would not: see the module above. It need not be fast, and trusts no length.

use serde::de::value::SeqDeserializer;
use serde::de::{Deserializer, Error, IntoDeserializer, Visitor};
use serde::forward_to_deserialize_any;
use std::str::FromStr;

use crate::codec::msgpack::{Form, MARK};
use crate::msgpack::{DecodeError, Elements, Input, MAX_DEPTH, MsgpackToken, Variant};

pub(super) struct ValueReader<'de> {
    input: Input<'de>,
    form: Form,
    depth: usize,
    /// A nil that was read, and how many options around it were not told yet.
    nothing: Option<u8>,
    /// In [`Form::Json`]: tokens to return before the rest of the input, in reverse order.
    inserted: Vec<MsgpackToken<'de>>,
    /// The last string that was read. It names the field when a type ignores a value.
    last_text: &'de str,
}

impl<'de> ValueReader<'de> {
    pub(super) fn new(rest: &'de [u8], form: Form) -> Self {
        Self {
            input: Input(rest),
            form,
            depth: MAX_DEPTH,
            nothing: None,
            inserted: Vec::new(),
            last_text: "",
        }
    }

    /// How many options there are around a nil, if that is next.
    fn take_nothing(&mut self) -> Option<u8> {
        if self.nothing.is_some() {
            return self.nothing.take();
        }
        if !self.inserted.is_empty() {
            return None;
        }
        let (around, rest) = match self.input.0 {
            [0xc0, rest @ ..] => (0, rest),
            [MARK, around, rest @ ..] => (*around, rest),
            _ => return None,
        };
        self.input.0 = rest;
        Some(around)
    }

    fn visit_some<V: Visitor<'de>>(&mut self, around: u8, visitor: V) -> Result<V::Value, DecodeError> {
        self.nothing = Some(around - 1);
        let value = visitor.visit_some(&mut *self);
        // A type without content may not have looked.
        self.nothing = None;
        value
    }

    fn visit<V: Visitor<'de>>(&mut self, visitor: V, has_blobs: bool) -> Result<V::Value, DecodeError> {
        match self.take_nothing() {
            Some(0) => return visitor.visit_unit(),
            Some(around) => return self.visit_some(around, visitor),
            None => {}
        }
        if let Some((tag, data)) = self.input.extension()? {
            let parts = [ExtensionPart::Tag(tag), ExtensionPart::Data(data)];
            return visitor.visit_newtype_struct(SeqDeserializer::new(parts.into_iter()));
        }
        match self.token()? {
            MsgpackToken::Nil => visitor.visit_unit(),
            MsgpackToken::Bool(v) => visitor.visit_bool(v),
            MsgpackToken::Unsigned(v) => visitor.visit_u64(v),
            MsgpackToken::Signed(v) => visitor.visit_i64(v),
            MsgpackToken::F32(v) => visitor.visit_f32(v),
            MsgpackToken::F64(v) => visitor.visit_f64(v),
            MsgpackToken::Text(v) => visitor.visit_borrowed_str(v),
            MsgpackToken::Blob(v) if has_blobs => visitor.visit_borrowed_bytes(v),
            MsgpackToken::Blob(v) => visitor.visit_seq(SeqDeserializer::new(v.iter().copied())),
            MsgpackToken::List(count) => self.deeper(count, |parts| visitor.visit_seq(parts)),
            MsgpackToken::Map(count) => self.deeper(count, |parts| visitor.visit_map(parts)),
        }
    }

    fn deeper<T>(
        &mut self,
        mut left: usize,
        read: impl FnOnce(Elements<'_, Self>) -> Result<T, DecodeError>,
    ) -> Result<T, DecodeError> {
        self.depth -= 1;
        if self.depth == 0 {
            return Err(DecodeError::custom("depth limit exceeded"));
        }
        let value = read(Elements::new(self, &mut left))?;
        if left > 0 {
            return Err(DecodeError::custom(format_args!("too many elements: {left} left over")));
        }
        self.depth += 1;
        Ok(value)
    }

    fn wide(&mut self) -> Result<i128, DecodeError> {
        match self.input.token()? {
            MsgpackToken::Blob(v) => Ok(i128::from_be_bytes(v.try_into().map_err(DecodeError::custom)?)),
            _ => Err(DecodeError::custom("not a 128-bit integer")),
        }
    }

    fn token(&mut self) -> Result<MsgpackToken<'de>, DecodeError> {
        if let Some(token) = self.inserted.pop() {
            return Ok(token);
        }
        Ok(match self.input.token()? {
            // The shortest decimal that identifies the `f32`: 0.1, not 0.10000000149011612.
            MsgpackToken::F32(v) if self.form == Form::Json => {
                MsgpackToken::F64(v.to_string().parse().unwrap_or(v.into()))
            }
            MsgpackToken::Text(text) => {
                self.last_text = text;
                MsgpackToken::Text(text)
            }
            token => token,
        })
    }

    /// Reads a 128-bit integer from JSON, where one that exceeds 64 bits is a string.
    fn wide_from_json<T: FromStr>(&mut self) -> Result<T, DecodeError> {
        let number = match self.input.token()? {
            MsgpackToken::Unsigned(v) => v.to_string().parse().ok(),
            MsgpackToken::Signed(v) => v.to_string().parse().ok(),
            MsgpackToken::Text(text) => text.parse().ok(),
            _ => None,
        };
        number.ok_or_else(|| {
            DecodeError::custom("expected a 128-bit integer; put quotes around one that exceeds 64 bits")
        })
    }

    /// Accepts a string for a number or a boolean. JSON has no other form for map keys, infinity and NaN.
    fn unquote(&mut self) {
        if self.form != Form::Json {
            return;
        }
        let mut rest = self.input;
        let Ok(MsgpackToken::Text(text)) = rest.token() else { return };
        let token = (text.parse().map(MsgpackToken::Unsigned).ok())
            .or_else(|| text.parse().map(MsgpackToken::Signed).ok())
            .or_else(|| text.parse().map(MsgpackToken::F64).ok())
            .or_else(|| text.parse().map(MsgpackToken::Bool).ok());
        if let Some(token) = token {
            self.input = rest;
            self.inserted.push(token);
        }
    }

    /// Expands the short ways to write a message that is a struct: `null` if no field is required, and the bare value
    /// if there is only one field.
    fn expand_message(&mut self, fields: &'static [&'static str]) {
        match (self.input.0, fields) {
            ([0xc0, rest @ ..], _) => {
                self.input.0 = rest;
                self.inserted.push(MsgpackToken::Map(0));
            }
            (_, [field]) if !self.input.begins_map() => {
                self.inserted.extend([MsgpackToken::Text(field), MsgpackToken::Map(1)])
            }
            _ => {}
        }
    }
}

/// Adds to an error the shape that the message should have.
fn with_expected_fields(error: &DecodeError, fields: &[&str]) -> DecodeError {
    let fields: Vec<String> = fields.iter().map(|field| format!("{field:?}: ...")).collect();
    DecodeError::custom(format_args!("{error}; write the message as {{{}}}", fields.join(", ")))
}

macro_rules! scalars {
    ($($deserialize:ident)*) => {
        $(fn $deserialize<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
            self.unquote();
            self.visit(visitor, true)
        })*
    };
}

impl<'de> Deserializer<'de> for &mut ValueReader<'de> {
    type Error = DecodeError;

    fn is_human_readable(&self) -> bool {
        self.form != Form::Short
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        self.visit(visitor, true)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        match self.take_nothing() {
            Some(0) => visitor.visit_none(),
            Some(around) => self.visit_some(around, visitor),
            None => visitor.visit_some(self),
        }
    }

    fn deserialize_i128<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        visitor.visit_i128(if self.form == Form::Json { self.wide_from_json()? } else { self.wide()? })
    }

    fn deserialize_u128<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        visitor.visit_u128(if self.form == Form::Json {
            self.wide_from_json()?
        } else {
            self.wide()?.cast_unsigned()
        })
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        match self.input.0 {
            // An empty list, or in JSON also an empty object.
            [first, rest @ ..]
                if self.nothing.is_none()
                    && (*first == 0x90 || (*first == 0x80 && self.form == Form::Json)) =>
            {
                self.input.0 = rest;
                visitor.visit_unit()
            }
            _ => self.visit(visitor, true),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        match name {
            rmp_serde::MSGPACK_EXT_STRUCT_NAME => self.visit(visitor, true),
            _ => visitor.visit_newtype_struct(self),
        }
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        self.visit(visitor, false)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, DecodeError> {
        self.visit(visitor, false)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: usize,
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        self.visit(visitor, false)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        let holds = match self.input.0 {
            [0x81, rest @ ..] if self.nothing.is_none() => {
                self.input.0 = rest;
                true
            }
            _ => false,
        };
        visitor.visit_enum(Variant::new(self, holds))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        if self.form != Form::Json || self.depth < MAX_DEPTH {
            return self.visit(visitor, true);
        }
        self.expand_message(fields);
        self.visit(visitor, true).map_err(|error| with_expected_fields(&error, fields))
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        if self.form == Form::Json {
            return Err(DecodeError::custom(format_args!("unknown field `{:.64}`", self.last_text)));
        }
        self.visit(visitor, true)
    }

    scalars! {
        deserialize_bool deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_i8 deserialize_i16
        deserialize_i32 deserialize_i64 deserialize_f32 deserialize_f64
    }

    forward_to_deserialize_any! {
        char str string bytes byte_buf unit map identifier
    }
}

/// rmp-serde presents a MessagePack extension as a newtype around a sequence of these two parts.
enum ExtensionPart<'de> {
    Tag(i8),
    Data(&'de [u8]),
}

impl<'de> IntoDeserializer<'de, DecodeError> for ExtensionPart<'de> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

impl<'de> Deserializer<'de> for ExtensionPart<'de> {
    type Error = DecodeError;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        match self {
            Self::Tag(tag) => visitor.visit_i8(tag),
            Self::Data(data) => visitor.visit_borrowed_bytes(data),
        }
    }

    forward_to_deserialize_any! {
        bool u8 u16 u32 u64 i8 i16 i32 i64 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map struct enum identifier ignored_any
    }
}
