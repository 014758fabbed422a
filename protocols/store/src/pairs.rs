//! The pairs of the key-value store: a B-tree that also knows how many pairs each subtree has. So
//! the number of keys in a range costs no more than a lookup, however many there are. Clones share
//! all nodes until one of them changes, so a clone costs nothing either.

mod leaf;
mod pair;

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};
use leaf::Leaf;
pub use pair::Pair;

/// The maximum number of pairs in a leaf, and of children in any other node.
const WIDTH: usize = 64;
/// How many pairs a bulk load puts into a leaf. Full leaves would all split at the next writes.
const LOADED: usize = WIDTH * 7 / 8;

/// Values by key, in the order of the keys.
#[derive(Clone, Debug, Default)]
pub struct Pairs {
    /// `None` while there are no pairs. A sharded store has thousands of empty trees.
    root: Option<Node>,
    count: usize,
}

#[derive(Clone, Debug)]
enum Node {
    Leaf(Arc<Leaf>),
    /// At least one child.
    Inner(Arc<Vec<Child>>),
}

#[derive(Clone, Debug)]
struct Child {
    /// Keys in this subtree are at least `from`, and those in earlier siblings are less. A search
    /// ignores it in the first child.
    from: Separator,
    /// The number of pairs in this subtree, which is at least one.
    count: usize,
    node: Node,
}

#[derive(Clone, Debug, Default)]
struct Separator {
    /// Decides most comparisons without the cache miss of reading `key`.
    head: u128,
    key: Arc<[u8]>,
}

/// Returns the first 16 bytes of a key, padded with zeros, as a number that sorts as they do.
fn head(key: &[u8]) -> u128 {
    let mut head = [0; 16];
    let length = key.len().min(16);
    head[..length].copy_from_slice(&key[..length]);
    u128::from_be_bytes(head)
}

/// Returns the index of the child that may have a key.
fn child_of(children: &[Child], key: &[u8]) -> usize {
    count_step();
    let head = head(key);
    children[1..].partition_point(|Child { from, .. }| {
        if from.head == head {
            *from.key <= *key
        } else {
            from.head < head
        }
    })
}

impl From<Leaf> for Child {
    fn from(leaf: Leaf) -> Self {
        let key = leaf.get(0).key;
        Self {
            from: Separator {
                head: head(key),
                key: key.into(),
            },
            count: leaf.len(),
            node: Node::Leaf(leaf.into()),
        }
    }
}

/// The result of a write to a subtree.
#[derive(Default)]
struct Growth {
    /// The number of new pairs.
    added: usize,
    /// A new right sibling, which has the pairs that did not fit.
    sibling: Option<Child>,
}

impl Node {
    /// Returns the number of pairs of a leaf, or else of children.
    fn width(&self) -> usize {
        match self {
            Self::Leaf(leaf) => leaf.len(),
            Self::Inner(children) => children.len(),
        }
    }

    /// Calls `write` with the leaf to which a key belongs.
    fn write(&mut self, key: &[u8], write: impl FnOnce(&mut Leaf) -> Growth) -> Growth {
        let children = match self {
            Self::Leaf(leaf) => return write(Leaf::make_mut(leaf)),
            Self::Inner(children) => Arc::make_mut(children),
        };
        let at = child_of(children, key);
        let Growth { added, sibling } = children[at].node.write(key, write);
        children[at].count += added;
        if let Some(sibling) = sibling {
            children[at].count -= sibling.count;
            children.insert(at + 1, sibling);
        }
        let sibling = (children.len() > WIDTH).then(|| {
            let second = children.split_off(children.len() / 2);
            children.shrink_to_fit();
            Child {
                from: second[0].from.clone(),
                count: second.iter().map(|child| child.count).sum(),
                node: Self::Inner(second.into()),
            }
        });
        Growth { added, sibling }
    }

    /// Drops the last node above the leaves. Returns `false` if that is this node, or if a clone
    /// shares this node, which is then cheap to drop.
    fn free_part(&mut self) -> bool {
        let Self::Inner(children) = self else {
            return false;
        };
        let Some(children) =
            Arc::get_mut(children).filter(|children| matches!(children[0].node, Self::Inner(_)))
        else {
            return false;
        };
        children.pop_if(|child| !child.node.free_part());
        !children.is_empty()
    }

    /// Removes a key, which must exist.
    fn remove(&mut self, key: &[u8]) {
        match self {
            Self::Leaf(leaf) => {
                let at = leaf.find(key).expect("the caller has found the key");
                Leaf::make_mut(leaf).remove(at);
            }
            Self::Inner(children) => {
                let children = Arc::make_mut(children);
                let at = child_of(children, key);
                let child = &mut children[at];
                child.count -= 1;
                child.node.remove(key);
                if child.count == 0 {
                    children.remove(at);
                } else if at + 1 < children.len() {
                    merge(children, at);
                } else if at > 0 {
                    merge(children, at - 1);
                }
            }
        }
    }
}

/// Joins the child at `at` with the next one if both are small.
fn merge(children: &mut Vec<Child>, at: usize) {
    if children[at].node.width() + children[at + 1].node.width() > WIDTH / 2 {
        return;
    }
    let second = children.remove(at + 1);
    children[at].count += second.count;
    match (&mut children[at].node, second.node) {
        (Node::Leaf(leaf), Node::Leaf(more)) => {
            Leaf::make_mut(leaf).copy_from(&more, 0..more.len())
        }
        (Node::Inner(nodes), Node::Inner(more)) => {
            let mut more = Arc::unwrap_or_clone(more);
            more[0].from = second.from;
            Arc::make_mut(nodes).append(&mut more);
        }
        _ => unreachable!("all leaves have the same depth"),
    }
}

impl Pairs {
    pub(crate) const fn len(&self) -> usize {
        self.count
    }

    /// Returns the pair with the given key.
    #[must_use]
    pub fn get(&self, key: &[u8]) -> Option<Pair<'_>> {
        let mut node = self.root.as_ref()?;
        loop {
            match node {
                Node::Leaf(leaf) => return leaf.find(key).ok().map(|at| leaf.get(at)),
                Node::Inner(children) => node = &children[child_of(children, key)].node,
            }
        }
    }

    fn write(&mut self, key: &[u8], write: impl FnOnce(&mut Leaf) -> Growth) {
        let root = self.root.get_or_insert_with(|| Node::Leaf(Arc::default()));
        let Growth { added, sibling } = root.write(key, write);
        self.count += added;
        if let Some(second) = sibling {
            let first = Child {
                from: Separator::default(),
                count: self.count - second.count,
                node: root.clone(),
            };
            *root = Node::Inner(Vec::from([first, second]).into());
        }
    }

    /// Inserts or overwrites a pair. Returns whether its key is new.
    pub(crate) fn insert(&mut self, pair: Pair<'_>) -> bool {
        self.replace(pair, |_| ()).is_none()
    }

    /// Inserts a pair. If the key exists, overwrites it and returns `Some(read(old_pair))`.
    pub fn replace<T>(&mut self, pair: Pair<'_>, read: impl FnOnce(Pair<'_>) -> T) -> Option<T> {
        let mut before = None;
        self.write(pair.key, |leaf| match leaf.find(pair.key) {
            Ok(at) => {
                before = Some(read(leaf.get(at)));
                leaf.replace(at, pair);
                Growth::default()
            }
            Err(at) => {
                leaf.insert(at, pair);
                Growth {
                    added: 1,
                    sibling: (leaf.len() > WIDTH).then(|| leaf.split().into()),
                }
            }
        });
        before
    }

    /// Appends pairs in bulk. Returns `false` without a change unless their keys ascend from the
    /// last key of the tree.
    pub fn append(&mut self, mut pairs: &[Pair<'_>]) -> bool {
        let last = self.nth(self.count.saturating_sub(1));
        if !last
            .iter()
            .map(|pair| pair.key)
            .chain(pairs.iter().map(|pair| pair.key))
            .is_sorted_by(|a, b| a < b)
        {
            return false;
        }
        while let Some(first) = pairs.first() {
            self.write(first.key, |last| {
                let mut next = (last.len() >= LOADED).then(Leaf::default);
                let leaf = next.as_mut().unwrap_or(last);
                let added = pairs.len().min(LOADED - leaf.len());
                leaf.extend(&pairs[..added]);
                pairs = &pairs[added..];
                Growth {
                    added,
                    sibling: next.map(Child::from),
                }
            });
        }
        true
    }

    pub(crate) fn remove(&mut self, key: &[u8]) {
        self.take(key, |_| ());
    }

    /// Removes a key. Returns `Some(read(pair))` if it existed.
    pub fn take<T>(&mut self, key: &[u8], read: impl FnOnce(Pair<'_>) -> T) -> Option<T> {
        let before = read(self.get(key)?);
        self.count -= 1;
        self.root.as_mut()?.remove(key);
        while let Some(Node::Inner(children)) = &self.root
            && let [only] = &children[..]
        {
            self.root = Some(only.node.clone());
        }
        if self.count == 0 {
            self.root = None;
        }
        Some(before)
    }

    /// Frees some thousand pairs, and returns whether more are left. The tree is then only fit to
    /// be dropped.
    pub(crate) fn free_part(&mut self) -> bool {
        self.root.take_if(|root| !root.free_part());
        self.root.is_some()
    }

    /// Returns the number of keys that are less than `key`.
    #[must_use]
    pub fn rank(&self, key: &[u8]) -> usize {
        let mut node = self.root.as_ref();
        let mut before = 0;
        loop {
            match node {
                None => return 0,
                Some(Node::Leaf(leaf)) => return before + leaf.find(key).unwrap_or_else(|at| at),
                Some(Node::Inner(children)) => {
                    let at = child_of(children, key);
                    before += children[..at]
                        .iter()
                        .map(|child| child.count)
                        .sum::<usize>();
                    node = Some(&children[at].node);
                }
            }
        }
    }

    /// Returns the leaf that has the pair at index `rank` in key order, and the pair's index in
    /// that leaf.
    fn locate(&self, mut rank: usize) -> Option<(&Leaf, usize)> {
        count_step();
        let mut node = self.root.as_ref().filter(|_| rank < self.count)?;
        loop {
            let mut children = match node {
                Node::Leaf(leaf) => return Some((leaf, rank)),
                Node::Inner(children) => &children[..],
            };
            while rank >= children[0].count {
                rank -= children.split_off_first()?.count;
            }
            node = &children[0].node;
        }
    }

    /// Returns the pair at the index `rank` in key order.
    #[must_use]
    pub fn nth(&self, rank: usize) -> Option<Pair<'_>> {
        self.locate(rank).map(|(leaf, at)| leaf.get(at))
    }

    /// Returns the pairs in order, without the first `rank` of them.
    pub fn skip(&self, mut rank: usize) -> impl Iterator<Item = Pair<'_>> + use<'_> {
        let leaves = core::iter::from_fn(move || {
            let (leaf, first) = self.locate(rank)?;
            rank += leaf.len() - first;
            Some((first..leaf.len()).map(|at| leaf.get(at)))
        });
        leaves.flatten().inspect(|_| count_step())
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Pair<'_>> {
        self.skip(0)
    }
}

/// Equal pairs have equal hashes, however they are distributed over the nodes.
impl Hash for Pairs {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.count.hash(state);
        self.iter().for_each(|pair| pair.hash(state));
    }
}

#[cfg(test)]
std::thread_local! {
    /// The number of nodes that were searched, and of pairs that were visited.
    pub(crate) static STEPS: core::cell::Cell<usize> = const { core::cell::Cell::new(0) };
}

/// Counts a unit of work, so that tests can measure the cost of a call without a clock.
fn count_step() {
    #[cfg(test)]
    STEPS.set(STEPS.get() + 1);
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::collections::BTreeMap;
    use alloc::format;
    use std::hash::DefaultHasher;

    fn hash(pairs: &Pairs) -> u64 {
        let mut hasher = DefaultHasher::new();
        pairs.hash(&mut hasher);
        hasher.finish()
    }

    fn as_pair<'a>((key, (value, tag)): (&'a Vec<u8>, &'a (Vec<u8>, u64))) -> Pair<'a> {
        Pair::new(key, value, *tag)
    }

    /// Compares with the standard library's map, while the tree grows, is reloaded, and shrinks to
    /// nothing. Clones stay as they were.
    #[test]
    fn behaves_like_a_btree_map() {
        let mut pairs = Pairs::default();
        let mut model = BTreeMap::<_, (Vec<u8>, u64)>::new();
        let mut clones = Vec::new();
        let mut random = 1_u64;
        for round in 0..60_000_u64 {
            random = random
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            let number = (random >> 33) as usize % 20_000;
            let key = format!("{number:\0>width$}", width = number % 3 * 11).into_bytes();
            // At first most keys are added, and in the end all are removed.
            let (before, expected) = if (random >> 20) % 30_000 > round / 2 {
                let value = [round as u8].repeat([0, 5, 256, 257, 300][round as usize % 5]);
                let before =
                    pairs.replace(Pair::new(&key, &value, round), |old| old.value.to_vec());
                (before, model.insert(key.clone(), (value, round)))
            } else {
                (
                    pairs.take(&key, |pair| pair.value.to_vec()),
                    model.remove(&key),
                )
            };
            assert_eq!(before, expected.map(|(value, _)| value));
            assert_eq!(pairs.get(&key), model.get_key_value(&key).map(as_pair));
            assert_eq!(pairs.len(), model.len());
            if round % 997 == 0 {
                assert!(
                    pairs
                        .skip(pairs.rank(&key))
                        .eq(model.range(key..).map(as_pair))
                );
                clones.push((pairs.clone(), hash(&pairs)));
            }
            if round == 20_000 {
                let before = hash(&pairs);
                let all: Vec<_> = model.iter().map(as_pair).collect();
                pairs = Pairs::default();
                assert!(all.chunks(75).all(|some| pairs.append(some)));
                assert!(!pairs.append(&all[all.len() - 1..]));
                assert_eq!(hash(&pairs), before);
            }
        }
        model.keys().for_each(|key| pairs.remove(key));
        assert!(clones.iter().all(|(clone, before)| hash(clone) == *before));
        assert!(pairs.root.is_none());
        assert_eq!(pairs.rank(b"x"), 0);
    }

    #[test]
    fn small_writes_leave_clones_intact_and_survive_their_end() {
        let mut pairs = Pairs::default();
        let mut model = BTreeMap::new();
        let mut clones = Vec::new();
        for round in 0..40_000_u64 {
            let key = format!("{}", round * 7_919 % 9_001).into_bytes();
            if round % 5 == 0 {
                pairs.remove(&key);
                model.remove(&key);
            } else {
                let value = [round as u8].repeat(round as usize % 7 / 4 + 1);
                pairs.insert(Pair::new(&key, &value, round));
                model.insert(key, (value, round));
            }
            if round % 1_000 == 0 {
                clones.push((pairs.clone(), hash(&pairs)));
            }
            if round % 2_300 == 0 {
                for (mut clone, before) in clones.drain(..) {
                    assert_eq!(hash(&clone), before);
                    while clone.free_part() {}
                }
                assert!(pairs.iter().eq(model.iter().map(as_pair)));
            }
        }
        assert!(pairs.free_part(), "a large tree takes several steps");
    }

    #[test]
    fn small_pairs_take_a_quarter_more_than_their_bytes_at_most() {
        fn memory(node: &Node) -> usize {
            match node {
                Node::Leaf(leaf) => size_of::<Leaf>() + leaf.capacity(),
                Node::Inner(children) => {
                    let below: usize = children.iter().map(|child| memory(&child.node)).sum();
                    below + children.capacity() * size_of::<Child>()
                }
            }
        }
        for stride in [1, 7_919] {
            let mut pairs = Pairs::default();
            for i in 0..20_000 {
                let key = format!("k{:09}", i * stride % 20_000);
                pairs.insert(Pair::new(key.as_bytes(), &[0; 100], i));
            }
            let each = memory(&pairs.root.expect("it has pairs")) / 20_000;
            assert!(each <= 110 * 5 / 4, "{each}");
        }
    }

    #[test]
    fn large_value_stays_in_place_when_its_neighbours_change() {
        let mut pairs = Pairs::default();
        pairs.insert(Pair::new(b"large", &[0; 1_024], 0));
        let clone = pairs.clone();
        for key in 0..=u8::MAX {
            pairs.insert(Pair::new(&[key], b"", 0));
        }
        let address = |pairs: &Pairs| pairs.get(b"large").map(|pair| pair.value.as_ptr());
        assert_eq!(address(&pairs), address(&clone));
    }
}
