//! What kinds of things lie where in a long state.
//!
//! Whether bytes can be read depends on the types that were written, and on which variants, options and fields: if one
//! state was read, another one of the same shapes can be, too.

use std::collections::BTreeSet;

use crate::limits::MAX_SHAPES;

/// Places that were noted last, by their lowest bits: most are noted again and again.
const RECENT: usize = 64;

/// A place in a value: the four innermost steps that lead there. More would be endless where types hold themselves.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct ValuePath(u64);

impl ValuePath {
    /// One step further: into a field or a variant, or to a type.
    #[inline]
    pub(super) fn step(self, name: &'static str, number: usize) -> Self {
        // Equal names at other addresses only look like news.
        let mixed = (name.as_ptr().addr() ^ number.rotate_right(8)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        Self(self.0 << 16 | (mixed as u64) >> 48)
    }
}

/// A set of places.
#[derive(Debug, Clone)]
pub struct Shapes {
    recent: [u64; RECENT],
    all: BTreeSet<u64>,
}

impl Default for Shapes {
    fn default() -> Self {
        Self { recent: [0; RECENT], all: BTreeSet::new() }
    }
}

impl Shapes {
    #[inline]
    pub(super) fn note(&mut self, ValuePath(place): ValuePath) {
        let recent = &mut self.recent[place as usize % RECENT];
        if *recent != place {
            *recent = place;
            if self.all.len() < MAX_SHAPES {
                self.all.insert(place);
            }
        }
    }

    /// Whether there is anything here that `known` lacks. So many shapes that they were not all noted tell nothing.
    pub fn has_news_for(&self, known: &Self) -> bool {
        known.all.len() < MAX_SHAPES && !self.all.is_subset(&known.all)
    }

    /// Adds what another state had.
    pub fn learn(&mut self, read: Self) {
        let room = MAX_SHAPES.saturating_sub(self.all.len());
        let news: Vec<_> = read.all.difference(&self.all).copied().take(room).collect();
        self.all.extend(news);
    }
}
