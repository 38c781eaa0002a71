//! Who founds a cluster where several would.
//!
//! Each of them asks its contacts, and those of its contacts that would found one too, whom *they* ask. So all that
//! ask each other, directly or through others, see the same of each other, whoever was started when, and the one with
//! the smallest name founds. Who asks somebody that does not ask back leaves it to that one, which may never hear of
//! the asker.

use std::collections::BTreeSet;

use crate::id::NodeId;
use crate::util::collections::VecMap;

/// Those that would found a cluster, each with whom it asks among them.
pub type Founders = VecMap<NodeId, BTreeSet<NodeId>>;

/// Whether one of them is the one that does.
pub fn is_founder(node: &NodeId, founders: &Founders) -> bool {
    let mut asked_by: VecMap<&NodeId, Vec<&NodeId>> = VecMap::new();
    for (asks, others) in founders {
        for other in others {
            asked_by.entry(other).or_default().push(asks);
        }
    }
    let asks = reached(node, |from| founders.get(from).into_iter().flatten());
    let asked = reached(node, |from| asked_by.get(from).into_iter().flatten().copied());
    let asks = asks.into_iter().filter(|other| founders.contains_key(*other));
    asks.into_iter().all(|other| node <= other && asked.contains(other))
}

/// Whom one finds who begins at `node` and goes on to all that `next` names; itself, too.
fn reached<'a, I: Iterator<Item = &'a NodeId>>(
    node: &'a NodeId,
    next: impl Fn(&'a NodeId) -> I,
) -> BTreeSet<&'a NodeId> {
    let (mut found, mut ahead) = (BTreeSet::from([node]), vec![node]);
    while let Some(from) = ahead.pop() {
        ahead.extend(next(from).filter(|other| found.insert(*other)));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::util::prng::Prng;

    fn node(n: usize) -> NodeId {
        NodeId::new(format!("w{n:02}")).unwrap()
    }

    /// Who founds, if these ask those.
    fn who(asks: &[&[usize]]) -> Vec<usize> {
        let all = |others: &&[usize]| others.iter().map(|n| node(*n)).collect();
        let founders: Founders = asks.iter().enumerate().map(|(n, others)| (node(n), all(others))).collect();
        (0..asks.len()).filter(|n| is_founder(&node(*n), &founders)).collect()
    }

    #[test]
    fn one_founds_whatever_the_lists() {
        assert_eq!(who(&[&[]]), [0]);
        assert_eq!(who(&[&[1], &[0]]), [0], "each other");
        assert_eq!(who(&[&[1, 2], &[1, 2], &[1, 2], &[1, 2]]), [1], "two contacts everywhere");
        assert_eq!(who(&[&[1], &[2], &[3], &[]]), [3], "each one the next");
        assert_eq!(who(&[&[2], &[0], &[1]]), [0], "in a circle");
        assert_eq!(who(&[&[2], &[2], &[0, 1]]), [0], "through a third one that has the greatest name");
        assert_eq!(who(&[&[1], &[0], &[3], &[2]]), [0, 2], "two groups that know nothing of each other");
    }

    #[test]
    fn among_those_that_all_find_a_common_one_exactly_one_founds() {
        let mut random = Prng::new(1);
        let mut below = |n: usize| usize::try_from(random.below(n as u64)).unwrap();
        for _ in 0..2_000 {
            let (n, most) = (2 + below(10), 1 + below(3));
            // Everybody asks the first one, as well as some others.
            let mut asks: Vec<Vec<usize>> = vec![vec![0]; n];
            asks.iter_mut().for_each(|list| list.extend((0..below(most + 1)).map(|_| below(n))));
            let asks: Vec<&[usize]> = asks.iter().map(Vec::as_slice).collect();
            assert_eq!(who(&asks).len(), 1, "{asks:?}");
        }
    }
}
