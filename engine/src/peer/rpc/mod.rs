//! How this peer reaches others. `server` answers them.

pub(crate) mod address_hints;
pub(crate) mod blocked_links;
pub(crate) mod client;
mod forward;
pub(crate) mod propose;
pub(crate) mod relay;
