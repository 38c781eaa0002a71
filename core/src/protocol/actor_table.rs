//! The lines of all actors, in an order of its own that is the same everywhere. There may be millions: each takes about
//! as many bytes as its numbers have, and is made readable when somebody looks.

use serde::de::{MapAccess, Visitor};
use serde::ser::SerializeMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::hash::{Hash, Hasher};
use std::hint::black_box;
use std::sync::Arc;

use crate::ActorIdExt;
use crate::id::{ActorId, Epoch, Incarnation, NodeId, RaftId};
use crate::limits::LINES_PER_GROUP;
use crate::protocol::command::Checkpoint;
use crate::protocol::entry_summary::{Holders, ShortNodeId, Summary};
pub use crate::protocol::packed_entry::PackedEntry;
use crate::protocol::packed_entry::{NameHash, Packed};
use crate::protocol::state::ActorRecord;

/// Actors by name. Clones share what neither of them changes: one takes as long as there are groups, not lines.
#[derive(Clone)]
pub struct ActorTable {
    /// As many as a power of two, by the first bits of the places; in each group they are in order. So a line is found
    /// with few looks at memory that no cache holds, and none of them waits for what another one finds.
    groups: Vec<TableBucket>,
    count: usize,
    /// How long all lines are.
    bytes: usize,
}

type TableBucket = Arc<Vec<TableEntry>>;

#[derive(Clone)]
struct TableEntry {
    place: NameHash,
    summary: Summary,
    packed: Packed,
}

impl Default for ActorTable {
    fn default() -> Self {
        Self { groups: vec![TableBucket::default()], count: 0, bytes: 0 }
    }
}

impl ActorTable {
    /// The number of a place's group.
    fn group(&self, place: NameHash) -> usize {
        place.first_bits(self.groups.len().trailing_zeros())
    }

    /// The group of a place.
    fn bucket(&self, place: NameHash) -> &[TableEntry] {
        self.groups.get(self.group(place)).map_or(&[], |group| group)
    }

    fn packed(&self, id: &ActorId) -> Option<&Packed> {
        let place = NameHash::of(id.name());
        let group = self.bucket(place);
        group.get(find_in(group, place).ok()?).map(|entry| &entry.packed)
    }

    fn entry_mut(&mut self, place: NameHash) -> Option<&mut TableEntry> {
        let number = self.group(place);
        let group = self.groups.get_mut(number)?;
        let at = find_in(group, place).ok()?;
        Arc::make_mut(group).get_mut(at)
    }

    fn entries(&self) -> impl Iterator<Item = &TableEntry> + Clone {
        self.groups.iter().flat_map(|group| group.iter())
    }

    /// Where the lines of some actors are. All of them are looked at, one right after the other: the processor has many
    /// of them brought from memory at once then, and each would take longer than all that is done with it.
    pub(super) fn find<'a>(&self, actors: impl Iterator<Item = &'a ActorId>) -> Vec<NameHash> {
        let places: Vec<NameHash> = actors.map(|id| NameHash::of(id.name())).collect();
        let looked_at = places.iter().map(|place| {
            let group = self.bucket(*place);
            let (Ok(at) | Err(at)) = find_in(group, *place);
            group.get(at).map_or(0, |entry| entry.packed.look())
        });
        black_box(looked_at.fold(0, u8::wrapping_add));
        places
    }

    /// One line, to look at.
    pub fn line(&self, id: &ActorId) -> Option<PackedEntry<'_>> {
        self.packed(id).map(Packed::line)
    }

    /// One line, to keep.
    pub fn get(&self, id: &ActorId) -> Option<ActorRecord> {
        self.line(id).map(|line| line.actor())
    }

    /// Whether there is such an actor.
    pub fn contains(&self, id: &ActorId) -> bool {
        self.packed(id).is_some()
    }

    /// How many there are.
    pub fn len(&self) -> usize {
        self.count
    }

    /// What they take in memory, but for what the map itself needs. Snapshots of them are at most
    /// [half as long again](crate::protocol::constants::MAX_DIRECTORY_BYTES).
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// All of them, to look at.
    pub fn iter(&self) -> impl Iterator<Item = PackedEntry<'_>> + Clone {
        self.entries().map(|entry| entry.packed.line())
    }

    /// Those whose summaries say that they may be meant.
    pub(super) fn which(&self, may: impl Fn(&Summary) -> bool) -> impl Iterator<Item = PackedEntry<'_>> {
        self.entries().filter(move |entry| may(&entry.summary)).map(|entry| entry.packed.line())
    }

    /// Those that a process runs, or ran last.
    pub fn run_by(&self, host: Incarnation) -> impl Iterator<Item = PackedEntry<'_>> {
        self.which(move |summary| summary.host() == Some(host))
    }

    /// Those whose home a node is.
    pub fn of_home(&self, node: &NodeId) -> impl Iterator<Item = PackedEntry<'_>> {
        let home = ShortNodeId::of(node.as_str());
        self.which(move |summary| summary.may_live_at(home)).filter(move |line| line.home == node.as_str())
    }

    /// Those whose home a node is, and that another process than its own runs, or ran last.
    pub fn away_from(&self, node: &NodeId, own: Incarnation) -> impl Iterator<Item = PackedEntry<'_>> {
        let home = ShortNodeId::of(node.as_str());
        let is_away = move |summary: &Summary| {
            summary.may_live_at(home) && summary.host().is_some_and(|host| host != own)
        };
        self.which(is_away).filter(move |line| line.home == node.as_str())
    }

    /// Who runs each of them, or ran it last.
    pub fn hosts(&self) -> impl Iterator<Item = Option<Incarnation>> {
        self.entries().map(|entry| entry.summary.host())
    }

    /// Those that were written since an older clone of these lines was made.
    #[cfg(feature = "testing")]
    pub fn written_since<'a>(&'a self, clone: &'a ActorTable) -> impl Iterator<Item = PackedEntry<'a>> {
        // Where they have as many groups, those of one number hold the same names.
        let has_as_many = self.groups.len() == clone.groups.len();
        let is_shared = move |(number, group): &(usize, &TableBucket)| {
            has_as_many && clone.groups.get(*number).is_some_and(|theirs| Arc::ptr_eq(theirs, group))
        };
        let is_new = move |TableEntry { place, packed, .. }: &&TableEntry| {
            let group = clone.bucket(*place);
            !find_in(group, *place).is_ok_and(|at| group[at].packed.is(packed))
        };
        let changed = self.groups.iter().enumerate().filter(move |group| !is_shared(group));
        changed.flat_map(|(_, group)| group.iter()).filter(is_new).map(|entry| entry.packed.line())
    }

    /// Those that come after the one of a name, or all.
    pub fn after(&self, id: Option<&ActorId>) -> impl Iterator<Item = PackedEntry<'_>> {
        self.entries_after(id).map(|entry| entry.packed.line())
    }

    /// Those of them whose checkpoints may be on a disk.
    pub fn on_disk_after(&self, id: Option<&ActorId>, disk: RaftId) -> impl Iterator<Item = PackedEntry<'_>> {
        let disk = Holders::of([disk].into_iter());
        self.entries_after(id)
            .filter(move |entry| entry.summary.may_be_on(disk))
            .map(|entry| entry.packed.line())
    }

    fn entries_after(&self, id: Option<&ActorId>) -> impl Iterator<Item = &TableEntry> {
        let last = id.map(|id| NameHash::of(id.name()));
        let groups = self.groups.iter().skip(last.map_or(0, |last| self.group(last)));
        groups
            .flat_map(|group| group.iter())
            .skip_while(move |entry| last.is_some_and(|last| entry.place <= last))
    }

    /// All names.
    pub fn ids(&self) -> impl Iterator<Item = ActorId> {
        self.iter().map(|line| line.id())
    }

    /// Writes a line, in the place of the one of that name.
    pub fn insert(&mut self, id: &ActorId, actor: &ActorRecord) {
        let place = NameHash::of(id.name());
        let entry = TableEntry { place, summary: Summary::of(actor), packed: Packed::new(id.name(), actor) };
        self.bytes += entry.packed.bytes().len();
        let number = self.group(place);
        let Some(group) = self.groups.get_mut(number) else { return };
        let found = find_in(group, place);
        let group = Arc::make_mut(group);
        match found {
            Ok(at) => self.bytes -= std::mem::replace(&mut group[at], entry).packed.bytes().len(),
            Err(at) => {
                // There are many groups: none has room to spare.
                group.reserve_exact(1);
                group.insert(at, entry);
                self.count += 1;
                self.divide();
            }
        }
    }

    /// Makes two groups of each where they have become long. It happens as seldom as the number of actors doubles.
    fn divide(&mut self) {
        if self.count <= self.groups.len() * LINES_PER_GROUP {
            return;
        }
        let bits = self.groups.len().trailing_zeros() + 1;
        let halves = |group: TableBucket| {
            let mut group = Arc::unwrap_or_clone(group);
            let half = group.partition_point(|entry| entry.place.first_bits(bits) % 2 == 0);
            let upper = group.split_off(half);
            group.shrink_to_fit();
            [group, upper].map(Arc::new)
        };
        self.groups = std::mem::take(&mut self.groups).into_iter().flat_map(halves).collect();
    }

    /// Writes another checkpoint into a line, which is not lost then; nothing if there is none, or `may` answers with
    /// nothing or an error. Of all changes this one happens most often.
    pub(super) fn save<T, E>(
        &mut self,
        place: NameHash,
        (epoch, checkpoint): (Epoch, &Checkpoint),
        saved_at: u64,
        may: impl FnOnce(PackedEntry<'_>) -> Result<Option<T>, E>,
    ) -> Option<Result<Option<T>, E>> {
        let TableEntry { packed, summary, .. } = self.entry_mut(place)?;
        let line = packed.line();
        let answer = may(line);
        if let Ok(Some(_)) = answer {
            let saved = packed.saved(&line, (epoch, checkpoint), saved_at);
            let before = packed.bytes().len();
            packed.write(&saved);
            *summary = summary.saved(&checkpoint.holders);
            self.bytes = self.bytes + saved.len() - before;
        }
        Some(answer)
    }

    /// Takes a disk out of all checkpoints. Of which actors no copy is left.
    pub(super) fn strike(&mut self, disk: RaftId) -> Vec<ActorId> {
        let (mut lost, struck) = (vec![], Holders::of([disk].into_iter()));
        let may_be_on = |entry: &&mut TableEntry| entry.summary.may_be_on(struck);
        let concerned = |group: &&mut TableBucket| group.iter().any(|entry| entry.summary.may_be_on(struck));
        let concerned =
            self.groups.iter_mut().filter(concerned).flat_map(|group| Arc::make_mut(group).iter_mut());
        for TableEntry { packed, summary, .. } in concerned.filter(may_be_on) {
            let line = packed.line();
            let Some((struck, left)) = packed.struck(&line, disk) else { continue };
            if left.is_empty() {
                lost.push(line.id());
            }
            self.bytes = self.bytes + struck.len() - packed.bytes().len();
            packed.write(&struck);
            *summary = summary.saved(&left);
        }
        lost
    }

    /// Changes a line, if there is one.
    pub fn update<T>(&mut self, id: &ActorId, change: impl FnOnce(&mut ActorRecord) -> T) -> Option<T> {
        let TableEntry { packed, summary, .. } = self.entry_mut(NameHash::of(id.name()))?;
        let (before, line) = (packed.bytes().len(), packed.line());
        let mut actor = line.actor();
        let answer = change(&mut actor);
        let changed = Packed::new(line.name, &actor);
        let now = changed.bytes().len();
        (*packed, *summary) = (changed, Summary::of(&actor));
        self.bytes = self.bytes + now - before;
        Some(answer)
    }

    /// Removes a line. Whether there was one.
    pub fn remove(&mut self, id: &ActorId) -> bool {
        let place = NameHash::of(id.name());
        let number = self.group(place);
        let Some(group) = self.groups.get_mut(number) else { return false };
        let Ok(at) = find_in(group, place) else { return false };
        self.bytes -= Arc::make_mut(group).remove(at).packed.bytes().len();
        self.count -= 1;
        true
    }
}

/// Where a line is in its group, or belongs.
fn find_in(group: &[TableEntry], place: NameHash) -> Result<usize, usize> {
    group.binary_search_by_key(&place, |entry| entry.place)
}

impl PartialEq for ActorTable {
    fn eq(&self, other: &Self) -> bool {
        self.count == other.count
            && self.entries().zip(other.entries()).all(|(a, b)| a.packed.bytes() == b.packed.bytes())
    }
}

impl Eq for ActorTable {}

impl Hash for ActorTable {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.count.hash(state);
        self.entries().for_each(|entry| entry.packed.bytes().hash(state));
    }
}

impl fmt::Debug for ActorTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter().map(|line| (line.id(), line.actor()))).finish()
    }
}

/// As a map of whole lines: how they lie in memory is nobody else's business.
impl Serialize for ActorTable {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(self.len()))?;
        self.iter().try_for_each(|line| map.serialize_entry(&line.id(), &line.actor()))?;
        map.end()
    }
}

impl<'de> Deserialize<'de> for ActorTable {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(WholeLines)
    }
}

struct WholeLines;

impl<'de> Visitor<'de> for WholeLines {
    type Value = ActorTable;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("actors by name")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<ActorTable, A::Error> {
        let mut lines = ActorTable::default();
        while let Some((id, actor)) = map.next_entry::<ActorId, ActorRecord>()? {
            lines.insert(&id, &actor);
        }
        Ok(lines)
    }
}

#[cfg(test)]
mod tests;
