//! Data directories that released versions wrote, opened by this one: see `raft-tests/data/README.md`.

mod dark;
mod disks;
mod kinds;
mod open;
mod post;
mod record;
mod reopened;
mod rescue;
mod shapes;
mod town;
mod write;

pub use record::Role;
pub use rescue::rescue;
pub use town::start_writer;

use super::archive::DIRECTORIES;
