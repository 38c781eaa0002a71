//! Small general-purpose types, functions and macros, including those that the core also needs.

pub(crate) mod backoff;
#[cfg(feature = "peer")]
pub(crate) mod batch_window;
pub(crate) mod channel;
#[cfg(test)]
pub(crate) mod isolated;
pub(crate) mod lock;
#[cfg(feature = "peer")]
pub(crate) mod merge;
pub(crate) mod random;
pub(crate) mod rope;
pub(crate) mod text;
pub(crate) mod transfer_time;
pub(crate) mod watch;
#[cfg(test)]
pub(crate) mod with_fields;

#[cfg(any(test, feature = "testing"))]
pub(crate) use standin_core::util::prng;
pub(crate) use standin_core::util::{blob, collections, extension, variants};
