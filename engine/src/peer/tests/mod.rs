//! Parts of a peer that is alone: real consensus on a disk in memory, and nobody to talk to.

mod calls;
mod harness;
mod hosting;
mod leader;
#[cfg(feature = "testing")]
mod panics;
mod relative_paths;
