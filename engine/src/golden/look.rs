//! Which types and variants a value has in it: it is written, and only they are noted.

use serde::ser::{self, Serialize, Serializer};
use std::any::type_name;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

type Done = Result<(), fmt::Error>;

/// Names as in [`source`](super::source).
#[derive(Default)]
pub(super) struct Seen {
    names: BTreeSet<String>,
    /// Fields that may be absent: whether one was, and whether one was not.
    options: BTreeMap<String, (bool, bool)>,
    /// Fields that a sample left out through `skip_serializing_if`, which counts as absent.
    skipped: BTreeSet<String>,
}

impl Seen {
    pub(super) fn note<T: Serialize>(&mut self, value: &T) {
        Look { seen: self, of: "", place: String::new() }.inside("", value).unwrap();
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.names.contains(name)
    }

    /// Fields that are present in all samples, or in none.
    pub(super) fn lopsided(&self) -> Vec<String> {
        let fault = |(field, (absent, present)): (&String, &(bool, bool))| match (absent, present) {
            (true, true) => None,
            (false, true) if self.skipped.contains(field) => None,
            (true, false) => Some(format!("{field} is absent in all samples")),
            _ => Some(format!("{field} is present in all samples")),
        };
        self.options.iter().filter_map(fault).collect()
    }
}

struct Look<'a> {
    seen: &'a mut Seen,
    /// The Rust type that is written.
    of: &'static str,
    /// The field that it is in; once it is known to be a struct, its own name.
    place: String,
}

/// The path of a type of the engine or the core, also where it is reached through a pointer.
fn own(mut of: &str) -> Option<&str> {
    while let Some(rest) = of.strip_prefix('&').or_else(|| of.strip_prefix("alloc::boxed::Box<")) {
        of = rest;
    }
    of.strip_prefix("standin_engine::")
        .or_else(|| of.strip_prefix("standin_core::"))?
        .split(['<', '>'])
        .next()
}

impl Look<'_> {
    fn inside<T: Serialize + ?Sized>(&mut self, field: &str, value: &T) -> Done {
        let place = match self.place.as_str() {
            "" => String::new(),
            place => format!("{place}.{field}"),
        };
        let of = type_name::<T>();
        self.seen.names.extend(own(of).map(str::to_owned));
        value.serialize(Look { seen: self.seen, of, place })
    }

    fn fields(mut self, variant: Option<&str>) -> Self {
        self.place = match (own(self.of), variant) {
            (None, _) => String::new(),
            (Some(path), None) => path.to_owned(),
            (Some(path), Some(variant)) => format!("{path}::{variant}"),
        };
        self.seen.names.insert(self.place.clone());
        self
    }
}

macro_rules! plain {
    ($($method:ident $type:ty),*) => { $(fn $method(self, _: $type) -> Done { Ok(()) })* };
}

impl Serializer for Look<'_> {
    type Ok = ();
    type Error = fmt::Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    plain!(serialize_bool bool, serialize_char char, serialize_bytes &[u8], serialize_f32 f32, serialize_f64 f64);
    plain!(serialize_i8 i8, serialize_i16 i16, serialize_i32 i32, serialize_i64 i64, serialize_i128 i128);
    plain!(serialize_u8 u8, serialize_u16 u16, serialize_u32 u32, serialize_u64 u64, serialize_u128 u128);
    plain!(serialize_unit_struct &'static str);

    /// It may be the name of a variant.
    fn serialize_str(self, text: &str) -> Done {
        self.seen.names.insert(format!("{}={text}", self.place));
        Ok(())
    }

    fn serialize_unit(self) -> Done {
        Ok(())
    }

    fn serialize_none(self) -> Done {
        if !self.place.is_empty() {
            self.seen.options.entry(self.place).or_default().0 = true;
        }
        Ok(())
    }

    fn serialize_some<T: Serialize + ?Sized>(mut self, value: &T) -> Done {
        if !self.place.is_empty() {
            self.seen.options.entry(std::mem::take(&mut self.place)).or_default().1 = true;
        }
        self.inside("", value)
    }

    fn serialize_unit_variant(self, _: &'static str, _: u32, variant: &'static str) -> Done {
        drop(self.fields(Some(variant)));
        Ok(())
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &'static str, value: &T) -> Done {
        self.fields(None).inside("0", value)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> Done {
        self.fields(Some(variant)).inside("0", value)
    }

    fn serialize_seq(mut self, _: Option<usize>) -> Result<Self, fmt::Error> {
        self.place.clear();
        Ok(self)
    }

    fn serialize_tuple(self, _: usize) -> Result<Self, fmt::Error> {
        self.serialize_seq(None)
    }

    fn serialize_tuple_struct(self, _: &'static str, _: usize) -> Result<Self, fmt::Error> {
        Ok(self.fields(None))
    }

    fn serialize_tuple_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Self, fmt::Error> {
        Ok(self.fields(Some(variant)))
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Self, fmt::Error> {
        self.serialize_seq(None)
    }

    fn serialize_struct(self, _: &'static str, _: usize) -> Result<Self, fmt::Error> {
        Ok(self.fields(None))
    }

    fn serialize_struct_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Self, fmt::Error> {
        Ok(self.fields(Some(variant)))
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

macro_rules! parts {
    ($($part:ident $method:ident)*) => { $(
        impl ser::$part for Look<'_> {
            type Ok = ();
            type Error = fmt::Error;

            fn $method<T: Serialize + ?Sized>(&mut self, value: &T) -> Done {
                self.inside("", value)
            }

            fn end(self) -> Done {
                Ok(())
            }
        }
    )* };
}

parts!(SerializeSeq serialize_element SerializeTuple serialize_element);
parts!(SerializeTupleStruct serialize_field SerializeTupleVariant serialize_field);

macro_rules! fields {
    ($($part:ident)*) => { $(
        impl ser::$part for Look<'_> {
            type Ok = ();
            type Error = fmt::Error;

            fn serialize_field<T: Serialize + ?Sized>(&mut self, field: &'static str, value: &T) -> Done {
                self.inside(field, value)
            }

            fn skip_field(&mut self, field: &'static str) -> Done {
                self.seen.skipped.insert(format!("{}.{field}", self.place));
                Ok(())
            }

            fn end(self) -> Done {
                Ok(())
            }
        }
    )* };
}

fields!(SerializeStruct SerializeStructVariant);

impl ser::SerializeMap for Look<'_> {
    type Ok = ();
    type Error = fmt::Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Done {
        self.inside("", key)
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Done {
        self.inside("", value)
    }

    fn end(self) -> Done {
        Ok(())
    }
}
