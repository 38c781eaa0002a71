//! Small general-purpose types, functions and macros. The engine's `util` module re-exports them.

pub mod blob;
pub mod collections;
pub mod extension;
#[cfg(any(test, feature = "testing"))]
pub mod prng;
pub mod text;
pub mod variants;

/// For serde's `skip_serializing_if`.
pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
