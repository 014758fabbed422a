//! A leaf of the B-tree: its pairs share one allocation, so a pair costs few bytes beyond its own.

use super::{Pair, WIDTH, count_step};
use alloc::sync::Arc;
use alloc::vec::Vec;

/// Longer values have an allocation of their own, so that a write does not move or copy its
/// neighbours' values.
const MAX_INLINE: usize = 256;
/// Marks an offset into the bytes of a leaf's `base`.
const IN_BASE: u32 = 1 << 31;

#[derive(Clone, Debug)]
pub(super) struct Leaf {
    /// The [encoded](Pair::encode) pairs without gaps, in any order, so that an insertion only
    /// appends. A large value is encoded as an empty one.
    bytes: Vec<u8>,
    /// The large values, by the index of their pair. Empty until the leaf gets the first one.
    large: Vec<Option<Arc<[u8]>>>,
    len: usize,
    /// The offset of each pair in `bytes`, in key order. One more than `WIDTH` fits until the
    /// leaf is split.
    offsets: [u32; WIDTH + 1],
    /// If this leaf was written while a snapshot shared it, the shared version, which still holds
    /// the unchanged pairs. Scattered writes reach nearly all leaves during a large snapshot, so
    /// copying each would double the store's memory. A base has no base itself.
    base: Option<Arc<Self>>,
}

impl Default for Leaf {
    fn default() -> Self {
        Self {
            bytes: Vec::new(),
            large: Vec::new(),
            len: 0,
            offsets: [0; WIDTH + 1],
            base: None,
        }
    }
}

/// Separates a large value from the part of its pair that is stored inline.
const fn split_large(pair: Pair<'_>) -> (Pair<'_>, Option<&[u8]>) {
    if pair.value.len() > MAX_INLINE {
        (Pair { value: &[], ..pair }, Some(pair.value))
    } else {
        (pair, None)
    }
}

impl Leaf {
    pub(super) const fn len(&self) -> usize {
        self.len
    }

    /// Returns a leaf for writing, like [`Arc::make_mut`].
    pub(super) fn make_mut(this: &mut Arc<Self>) -> &mut Self {
        // A base would keep overwritten large values alive, and a copy shares the others anyway.
        if Arc::strong_count(this) > 1 && this.base.is_none() && this.large.is_empty() {
            *this = Arc::new(Self {
                len: this.len,
                offsets: this.offsets.map(|offset| offset | IN_BASE),
                base: Some(Arc::clone(this)),
                ..Self::default()
            });
        }
        if Arc::strong_count(this) == 1
            && this
                .base
                .as_ref()
                .is_some_and(|base| Arc::strong_count(base) == 1)
        {
            *this = Arc::make_mut(this).merge_with_base();
        }
        Arc::make_mut(this)
    }

    /// Returns the base with this leaf's pairs. Reusing its allocations keeps the heap compact.
    #[cold]
    fn merge_with_base(&mut self) -> Arc<Self> {
        let mut merged = Self::default();
        merged.copy_from(self, 0..self.len);
        let mut base = self.base.take().unwrap_or_default();
        let target = Arc::make_mut(&mut base);
        let mut bytes = core::mem::take(&mut target.bytes);
        bytes.clear();
        bytes.reserve_exact(merged.bytes.len());
        bytes.extend_from_slice(&merged.bytes);
        *target = Self { bytes, ..merged };
        base
    }

    fn bytes_at(&self, offset: u32) -> &[u8] {
        match &self.base {
            Some(base) if offset >= IN_BASE => &base.bytes[(offset - IN_BASE) as usize..],
            Some(_) | None => &self.bytes[offset as usize..],
        }
    }

    fn inline(&self, at: usize) -> Pair<'_> {
        Pair::decode(&mut self.bytes_at(self.offsets[at])).expect("the leaf encoded it")
    }

    pub(super) fn get(&self, at: usize) -> Pair<'_> {
        let mut pair = self.inline(at);
        if let Some(Some(value)) = self.large.get(at) {
            pair.value = value;
        }
        pair
    }

    /// Returns the index of a key, or else the index at which to insert it.
    pub(super) fn find(&self, key: &[u8]) -> Result<usize, usize> {
        count_step();
        self.offsets[..self.len].binary_search_by(|offset| {
            let other = Pair::decode_key(&mut self.bytes_at(*offset)).unwrap_or_default();
            // The first byte often decides, which saves a call of `memcmp`.
            match (other.first(), key.first()) {
                (Some(left), Some(right)) if left != right => left.cmp(right),
                _ => other.cmp(key),
            }
        })
    }

    pub(super) fn insert(&mut self, at: usize, pair: Pair<'_>) {
        let (inline, large) = split_large(pair);
        let length = inline.encoded_len();
        if self.bytes.spare_capacity_mut().len() < length {
            // Doubling would leave a quarter of the store's memory unused.
            self.bytes.reserve_exact(length + self.bytes.len() / 8);
        }
        self.insert_parts(at, inline, large.map(Arc::from));
    }

    fn insert_parts(&mut self, at: usize, inline: Pair<'_>, large: Option<Arc<[u8]>>) {
        if large.is_some() || !self.large.is_empty() {
            self.large.resize(self.len, None);
            self.large.insert(at, large);
        }
        self.offsets.copy_within(at..self.len, at + 1);
        self.offsets[at] = u32::try_from(self.bytes.len()).expect("keys are far below 64 MiB");
        self.len += 1;
        inline.encode(&mut self.bytes);
    }

    /// Appends pairs, whose keys must ascend from the leaf's last key.
    pub(super) fn extend(&mut self, pairs: &[Pair<'_>]) {
        let parts = pairs.iter().copied().map(split_large);
        self.bytes
            .reserve_exact(parts.clone().map(|(inline, _)| inline.encoded_len()).sum());
        for (inline, large) in parts {
            self.insert_parts(self.len, inline, large.map(Arc::from));
        }
    }

    /// Replaces the pair at an index. One of the same size needs no allocation.
    pub(super) fn replace(&mut self, at: usize, pair: Pair<'_>) {
        let (inline, large) = split_large(pair);
        let was_large = matches!(self.large.get(at), Some(Some(_)));
        if self.offsets[at] >= IN_BASE
            || inline.encoded_len() != self.inline(at).encoded_len()
            || was_large != large.is_some()
        {
            self.remove(at);
            return self.insert(at, pair);
        }
        inline.overwrite(&mut self.bytes[self.offsets[at] as usize..]);
        if let (Some(value), Some(Some(stored))) = (large, self.large.get_mut(at)) {
            match Arc::get_mut(stored) {
                Some(unshared) if unshared.len() == value.len() => unshared.copy_from_slice(value),
                Some(_) | None => *stored = value.into(),
            }
        }
    }

    pub(super) fn remove(&mut self, at: usize) {
        let start = self.offsets[at];
        let length = self.inline(at).encoded_len();
        if start < IN_BASE {
            self.bytes.drain(start as usize..start as usize + length);
        }
        if self.bytes.len() < self.bytes.capacity() / 2 {
            self.bytes.shrink_to_fit();
        }
        self.offsets.copy_within(at + 1..self.len, at);
        self.len -= 1;
        for offset in &mut self.offsets[..self.len] {
            *offset -= if *offset > start && *offset < IN_BASE {
                length as u32
            } else {
                0
            };
        }
        if !self.large.is_empty() {
            self.large.remove(at);
        }
    }

    /// Appends the pairs of `other` in `range`. Their keys must be greater than this leaf's.
    pub(super) fn copy_from(&mut self, other: &Self, range: core::ops::Range<usize>) {
        self.bytes
            .reserve_exact(range.clone().map(|at| other.inline(at).encoded_len()).sum());
        for at in range {
            self.insert_parts(
                self.len,
                other.inline(at),
                other.large.get(at).cloned().flatten(),
            );
        }
    }

    /// Removes and returns the second half.
    pub(super) fn split(&mut self) -> Self {
        let whole = core::mem::take(self);
        let mut second = Self::default();
        self.copy_from(&whole, 0..whole.len / 2);
        second.copy_from(&whole, whole.len / 2..whole.len);
        second
    }

    #[cfg(test)]
    pub(super) fn capacity(&self) -> usize {
        self.bytes.capacity()
    }
}
