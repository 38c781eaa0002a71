//! Gives serde access to the lists, maps and enum variants of a MessagePack reader.

use serde::de::{
    Deserialize, DeserializeSeed, Deserializer, EnumAccess, Error, MapAccess, SeqAccess, Unexpected,
    VariantAccess, Visitor,
};

use crate::msgpack::DecodeError;

/// The parts of a list or a map.
pub(crate) struct Elements<'r, R> {
    reader: &'r mut R,
    left: &'r mut usize,
}

impl<'r, R> Elements<'r, R> {
    /// It leaves in `left` how many parts nobody asked for.
    pub fn new(reader: &'r mut R, left: &'r mut usize) -> Self {
        Self { reader, left }
    }
}

impl<'de, R> SeqAccess<'de> for Elements<'_, R>
where
    for<'a> &'a mut R: Deserializer<'de, Error = DecodeError>,
{
    type Error = DecodeError;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, DecodeError> {
        let Some(left) = self.left.checked_sub(1) else { return Ok(None) };
        *self.left = left;
        seed.deserialize(&mut *self.reader).map(Some)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(*self.left)
    }
}

impl<'de, R> MapAccess<'de> for Elements<'_, R>
where
    for<'a> &'a mut R: Deserializer<'de, Error = DecodeError>,
{
    type Error = DecodeError;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, DecodeError> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<T::Value, DecodeError> {
        seed.deserialize(&mut *self.reader)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(*self.left)
    }
}

/// A variant, and whether it holds anything.
pub(crate) struct Variant<'r, R> {
    reader: &'r mut R,
    holds: bool,
}

impl<'r, R> Variant<'r, R> {
    pub fn new(reader: &'r mut R, holds: bool) -> Self {
        Self { reader, holds }
    }

    fn is_to_hold(&self, what: &str) -> Result<(), DecodeError> {
        match self.holds {
            true => Ok(()),
            false => Err(DecodeError::invalid_type(Unexpected::UnitVariant, &what)),
        }
    }
}

impl<'de, R> EnumAccess<'de> for Variant<'_, R>
where
    for<'a> &'a mut R: Deserializer<'de, Error = DecodeError>,
{
    type Error = DecodeError;
    type Variant = Self;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self), DecodeError> {
        Ok((seed.deserialize(&mut *self.reader)?, self))
    }
}

impl<'de, R> VariantAccess<'de> for Variant<'_, R>
where
    for<'a> &'a mut R: Deserializer<'de, Error = DecodeError>,
{
    type Error = DecodeError;

    fn unit_variant(self) -> Result<(), DecodeError> {
        if self.holds { <()>::deserialize(self.reader) } else { Ok(()) }
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, DecodeError> {
        self.is_to_hold("newtype variant")?;
        seed.deserialize(self.reader)
    }

    fn tuple_variant<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, DecodeError> {
        self.is_to_hold("tuple variant")?;
        self.reader.deserialize_tuple(length, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        self.is_to_hold("struct variant")?;
        self.reader.deserialize_struct("", fields, visitor)
    }
}
