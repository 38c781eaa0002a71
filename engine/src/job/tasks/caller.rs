//! Identifies the part of the program that calls the library.

pub(super) use crate::task::SpawnMark;
