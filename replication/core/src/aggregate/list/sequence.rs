//! The slots of a list from first to last, in chunks. An index is found without a walk over all slots.

/// Most slots in a chunk.
const CHUNK: usize = if cfg!(test) { 4 } else { 512 };

/// Slots by their numbers, each with the element that it shows, if any.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Sequence {
    chunks: Vec<Chunk>,
    /// Numbers of the chunks, from first to last.
    order: Vec<usize>,
    /// Number of the chunk of each slot.
    chunk_of: Vec<usize>,
    shows: Vec<Option<usize>>,
    shown: usize,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Chunk {
    slots: Vec<usize>,
    shown: usize,
}

impl Sequence {
    /// Puts all slots into a new order. Slots that are new show nothing.
    pub(super) fn arrange(&mut self, slots: &[usize]) {
        self.shows.resize(slots.len(), None);
        self.chunk_of.resize(slots.len(), 0);
        self.chunks.clear();
        slots.chunks(CHUNK / 2).for_each(|slots| self.add_chunk(slots.to_vec()));
        self.order = (0..self.chunks.len()).collect();
    }

    fn add_chunk(&mut self, slots: Vec<usize>) {
        slots.iter().for_each(|slot| self.chunk_of[*slot] = self.chunks.len());
        let shown = slots.iter().filter(|slot| self.shows[**slot].is_some()).count();
        self.chunks.push(Chunk { slots, shown });
    }

    /// Returns the chunk of a slot, and the slot's place in it.
    fn find(&self, slot: usize) -> (usize, usize) {
        let chunk = self.chunk_of[slot];
        let at = self.chunks[chunk].slots.iter().position(|other| *other == slot);
        (chunk, at.expect("a slot is in its chunk"))
    }

    fn rank(&self, chunk: usize) -> usize {
        self.order.iter().position(|other| *other == chunk).expect("a chunk is in the order")
    }

    /// Adds the slot with the next number directly before or after another one.
    pub(super) fn push_beside(&mut self, other: usize, is_after: bool) {
        let (chunk, at) = self.find(other);
        self.chunks[chunk].slots.insert(at + usize::from(is_after), self.shows.len());
        self.chunk_of.push(chunk);
        self.shows.push(None);
        if self.chunks[chunk].slots.len() > CHUNK {
            let half = self.chunks[chunk].slots.split_off(CHUNK / 2);
            self.add_chunk(half);
            let new = self.chunks.len() - 1;
            self.chunks[chunk].shown -= self.chunks[new].shown;
            self.order.insert(self.rank(chunk) + 1, new);
        }
    }

    /// Makes a slot show an element, or none.
    pub(super) fn show(&mut self, slot: usize, element: Option<usize>) {
        let before = usize::from(std::mem::replace(&mut self.shows[slot], element).is_some());
        for shown in [&mut self.shown, &mut self.chunks[self.chunk_of[slot]].shown] {
            *shown = *shown + usize::from(element.is_some()) - before;
        }
    }

    /// Returns the number of elements shown.
    pub(super) fn shown(&self) -> usize {
        self.shown
    }

    /// Returns the elements from an index on.
    pub(super) fn elements_from(&self, mut index: usize) -> impl Iterator<Item = usize> {
        let mut chunks = self.order.iter().map(|chunk| &self.chunks[*chunk]).peekable();
        while let Some(before) = chunks.next_if(|chunk| chunk.shown <= index) {
            index -= before.shown;
        }
        chunks.flat_map(|chunk| &chunk.slots).filter_map(|slot| self.shows[*slot]).skip(index)
    }

    /// Returns the number of elements before a slot.
    pub(super) fn index_of(&self, slot: usize) -> usize {
        let (chunk, at) = self.find(slot);
        let earlier = self.order[..self.rank(chunk)].iter().map(|chunk| self.chunks[*chunk].shown);
        let within = self.chunks[chunk].slots[..at].iter();
        earlier.sum::<usize>() + within.filter(|slot| self.shows[**slot].is_some()).count()
    }

    /// Returns the slot directly after one, unless that is the last.
    pub(super) fn next(&self, slot: usize) -> Option<usize> {
        let (chunk, at) = self.find(slot);
        let within = self.chunks[chunk].slots.get(at + 1).copied();
        within.or_else(|| Some(self.chunks[*self.order.get(self.rank(chunk) + 1)?].slots[0]))
    }

    /// Returns the slot directly before one that is not the first.
    pub(super) fn previous(&self, slot: usize) -> usize {
        let (chunk, at) = self.find(slot);
        let before = match at {
            0 => &self.chunks[self.order[self.rank(chunk) - 1]].slots[..],
            at => &self.chunks[chunk].slots[..at],
        };
        *before.last().expect("no chunk is empty")
    }
}
