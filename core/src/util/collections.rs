//! Which map to use, and how to fill it.
//!
//! A `BTreeMap` is some 50 kB of code for each pair of types, and `collect` adds a whole sorting algorithm for each
//! place that calls it. That adds up to much of the time that this library takes to compile. So:
//!
//! - [`VecMap`] where a small limit bounds the entries, such as that of the members;
//! - `HashMap` where their order does not matter, except in `protocol`, which has no chance in it;
//! - `BTreeMap` for the rest, and for all that is read from a frame;
//! - [`CollectMap::collect_map`] in place of `collect`.

use std::collections::BTreeMap;

/// A sorted vector: in the order of a `BTreeMap`, but an insertion moves all entries behind it.
pub type VecMap<K, V> = litemap::LiteMap<K, V>;

/// A map that keeps its keys in order.
pub trait OrderedMap<K, V>: Default {
    fn put(&mut self, key: K, value: V);
}

impl<K: Ord, V> OrderedMap<K, V> for BTreeMap<K, V> {
    fn put(&mut self, key: K, value: V) {
        self.insert(key, value);
    }
}

impl<K: Ord, V> OrderedMap<K, V> for VecMap<K, V> {
    fn put(&mut self, key: K, value: V) {
        // Most are made from another map with the same keys.
        if let Some((key, value)) = self.try_append(key, value) {
            self.insert(key, value);
        }
    }
}

pub trait CollectMap<K, V>: IntoIterator<Item = (K, V)> + Sized {
    /// The map that `collect` gives, made by insertion.
    fn collect_map<M: OrderedMap<K, V>>(self) -> M {
        let mut map = M::default();
        for (key, value) in self {
            map.put(key, value);
        }
        map
    }
}

impl<K, V, I: IntoIterator<Item = (K, V)>> CollectMap<K, V> for I {}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::util::prng::Prng;

    #[test]
    fn both_maps_hold_what_collect_gives_where_keys_repeat_and_are_out_of_order() {
        let mut random = Prng::new(1);
        let entries: Vec<(u64, u64)> = (0..200).map(|n| (random.below(1 + n / 4), n)).collect();
        let expected: BTreeMap<_, _> = entries.iter().copied().collect();
        assert_eq!(entries.clone().collect_map::<BTreeMap<_, _>>(), expected);
        assert!(entries.collect_map::<VecMap<_, _>>().iter().eq(&expected));
    }
}
