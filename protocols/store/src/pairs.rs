//! The pairs of the key-value store: a B-tree that also knows how many pairs each subtree has. So
//! the number of keys in a range costs no more than a lookup, however many there are. Clones share
//! all nodes until one of them changes, so a clone costs nothing either.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};
use core::mem::take;
use core::ops::ControlFlow;

/// The maximum number of pairs in a leaf, and of children in any other node.
const WIDTH: usize = 64;

/// Values by key, in the order of the keys.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pairs {
    root: Arc<Node>,
    count: usize,
}

type Pair = (Arc<[u8]>, Arc<[u8]>);

#[derive(Clone, Debug)]
enum Node {
    Leaf(Vec<Pair>),
    /// At least one child.
    Inner(Vec<Child>),
}

#[derive(Clone, Debug)]
struct Child {
    /// The separator key: keys in this subtree are at least `from`, and those in earlier siblings
    /// are less.
    from: Arc<[u8]>,
    /// The number of pairs in this subtree, which is at least one.
    count: usize,
    node: Arc<Node>,
}

/// The second half of a node that was full.
type Split = Option<Child>;

impl Default for Node {
    fn default() -> Self {
        Self::Leaf(Vec::new())
    }
}

/// Returns the index of the child that may have a key.
fn child_of(children: &[Child], key: &[u8]) -> usize {
    count_step();
    let after = children.partition_point(|child| *child.from <= *key);
    after.saturating_sub(1)
}

fn find(pairs: &[Pair], key: &[u8]) -> Result<usize, usize> {
    count_step();
    pairs.binary_search_by(|(other, _)| (**other).cmp(key))
}

/// Removes the second half of a full node.
fn split<T>(items: &mut Vec<T>) -> Option<Vec<T>> {
    (items.len() > WIDTH).then(|| {
        let second = items.split_off(items.len() / 2);
        items.shrink_to(WIDTH);
        second
    })
}

/// Replaces a value, without an allocation if it has the same length and no clone shares it.
fn overwrite(stored: &mut Arc<[u8]>, value: &[u8]) {
    if stored.len() == value.len()
        && let Some(stored) = Arc::get_mut(stored)
    {
        stored.copy_from_slice(value);
    } else {
        *stored = value.into();
    }
}

impl Node {
    /// Inserts a pair. If the key exists, overwrites the value and returns `Err(read(old_value))`.
    fn insert<T>(
        &mut self,
        key: &[u8],
        value: &[u8],
        read: impl FnOnce(&[u8]) -> T,
    ) -> Result<Split, T> {
        match self {
            Self::Leaf(pairs) => {
                match find(pairs, key) {
                    Ok(at) => {
                        let before = read(&pairs[at].1);
                        overwrite(&mut pairs[at].1, value);
                        return Err(before);
                    }
                    Err(at) => pairs.insert(at, (key.into(), value.into())),
                }
                let second = split(pairs);
                Ok(second.map(|second| Child {
                    from: Arc::clone(&second[0].0),
                    count: second.len(),
                    node: Self::Leaf(second).into(),
                }))
            }
            Self::Inner(children) => {
                let at = child_of(children, key);
                let child = &mut children[at];
                let second = Arc::make_mut(&mut child.node).insert(key, value, read)?;
                child.count += 1;
                if let Some(second) = second {
                    child.count -= second.count;
                    children.insert(at + 1, second);
                }
                let second = split(children);
                Ok(second.map(|second| Child {
                    from: Arc::clone(&second[0].from),
                    count: second.iter().map(|child| child.count).sum(),
                    node: Self::Inner(second).into(),
                }))
            }
        }
    }

    fn remove(&mut self, key: &[u8]) -> Arc<[u8]> {
        match self {
            Self::Leaf(pairs) => {
                let at = find(pairs, key).unwrap_or_else(|at| at);
                pairs.remove(at).1
            }
            Self::Inner(children) => {
                let at = child_of(children, key);
                let child = &mut children[at];
                child.count -= 1;
                let value = Arc::make_mut(&mut child.node).remove(key);
                if child.count == 0 {
                    children.remove(at);
                } else if at + 1 < children.len() {
                    merge(children, at);
                } else if at > 0 {
                    merge(children, at - 1);
                }
                value
            }
        }
    }

    /// Calls `visit` with the pairs from `key` on until it breaks.
    fn visit<'a>(
        &'a self,
        key: &[u8],
        visit: &mut impl FnMut(&'a [u8], &'a [u8]) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        match self {
            Self::Leaf(pairs) => {
                let from = find(pairs, key).unwrap_or_else(|at| at);
                pairs[from..].iter().try_for_each(|(key, value)| {
                    count_step();
                    visit(key, value)
                })
            }
            Self::Inner(children) => {
                let mut rest = children[child_of(children, key)..].iter();
                rest.try_for_each(|child| child.node.visit(key, visit))
            }
        }
    }
}

/// Joins the child at `at` with the next one if both are small.
fn merge(children: &mut Vec<Child>, at: usize) {
    let [first, second] = &mut children[at..=at + 1] else {
        return;
    };
    let size = |node: &Node| match node {
        Node::Leaf(pairs) => pairs.len(),
        Node::Inner(children) => children.len(),
    };
    if size(&first.node) + size(&second.node) > WIDTH / 2 {
        return;
    }
    match (
        Arc::make_mut(&mut first.node),
        Arc::make_mut(&mut second.node),
    ) {
        (Node::Leaf(pairs), Node::Leaf(more)) => pairs.append(more),
        (Node::Inner(nodes), Node::Inner(more)) => {
            more[0].from = Arc::clone(&second.from);
            nodes.append(more);
        }
        // All leaves have the same depth.
        _ => return,
    }
    first.count += second.count;
    children.remove(at + 1);
}

impl Pairs {
    pub(crate) const fn len(&self) -> usize {
        self.count
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<&Arc<[u8]>> {
        let mut node = &*self.root;
        loop {
            match node {
                Node::Leaf(pairs) => return find(pairs, key).ok().map(|at| &pairs[at].1),
                Node::Inner(children) => node = &children[child_of(children, key)].node,
            }
        }
    }

    /// Adds a pair. Returns whether its key is new.
    pub(crate) fn insert(&mut self, key: &[u8], value: &[u8]) -> bool {
        self.replace(key, value, |_| ()).is_none()
    }

    /// Inserts a pair. If the key exists, overwrites the value and returns `Some(read(old_value))`.
    pub(crate) fn replace<T>(
        &mut self,
        key: &[u8],
        value: &[u8],
        read: impl FnOnce(&[u8]) -> T,
    ) -> Option<T> {
        let second = match Arc::make_mut(&mut self.root).insert(key, value, read) {
            Ok(second) => second,
            Err(before) => return Some(before),
        };
        self.count += 1;
        if let Some(second) = second {
            let first = Child {
                from: Arc::default(),
                count: self.count - second.count,
                node: take(&mut self.root),
            };
            self.root = Node::Inner(Vec::from([first, second])).into();
        }
        None
    }

    pub(crate) fn remove(&mut self, key: &[u8]) -> Option<Arc<[u8]>> {
        self.get(key)?;
        self.count -= 1;
        let value = Arc::make_mut(&mut self.root).remove(key);
        while let Node::Inner(children) = &*self.root
            && children.len() <= 1
        {
            let only = children.first().map(|child| Arc::clone(&child.node));
            self.root = only.unwrap_or_default();
        }
        Some(value)
    }

    /// Returns the number of keys that are less than `key`.
    pub(crate) fn rank(&self, key: &[u8]) -> usize {
        let (mut node, mut before) = (&*self.root, 0);
        loop {
            match node {
                Node::Leaf(pairs) => return before + find(pairs, key).unwrap_or_else(|at| at),
                Node::Inner(children) => {
                    let at = child_of(children, key);
                    before += children[..at]
                        .iter()
                        .map(|child| child.count)
                        .sum::<usize>();
                    node = &children[at].node;
                }
            }
        }
    }

    /// Calls `visit` with the pairs in order, beginning with the first whose key is not less than
    /// `from`, until it breaks.
    pub(crate) fn visit<'a>(
        &'a self,
        from: &[u8],
        mut visit: impl FnMut(&'a [u8], &'a [u8]) -> ControlFlow<()>,
    ) {
        let _ = self.root.visit(from, &mut visit);
    }

    /// Returns the keys that begin with `prefix`.
    pub(crate) fn keys_with(&self, prefix: &[u8]) -> Vec<Vec<u8>> {
        let mut keys = Vec::new();
        self.visit(prefix, |key, _| {
            if !key.starts_with(prefix) {
                return ControlFlow::Break(());
            }
            keys.push(key.to_vec());
            ControlFlow::Continue(())
        });
        keys
    }
}

/// Equal pairs have equal hashes, however they are distributed over the nodes.
impl Hash for Pairs {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.count.hash(state);
        self.visit(&[], |key, value| {
            (key, value).hash(state);
            ControlFlow::Continue(())
        });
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

    fn all(pairs: &Pairs, from: &[u8]) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut all = Vec::new();
        pairs.visit(from, |key, value| {
            all.push((key.to_vec(), value.to_vec()));
            ControlFlow::Continue(())
        });
        all
    }

    fn hash(pairs: &Pairs) -> u64 {
        let mut hasher = DefaultHasher::new();
        pairs.hash(&mut hasher);
        hasher.finish()
    }

    /// Compares with the standard library's map, while the tree grows and shrinks to nothing.
    /// Clones stay as they were.
    #[test]
    fn behaves_like_a_btree_map() {
        let (mut pairs, mut model) = (Pairs::default(), BTreeMap::<Vec<u8>, Vec<u8>>::new());
        let mut clones = Vec::new();
        let mut random = 1_u64;
        for round in 0..60_000_u32 {
            random = random
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            let number = (random >> 33) % 20_000;
            let key = format!("{number}").into_bytes();
            // At first most keys are added, and in the end all are removed.
            let adds = (random >> 20) % 30_000 > u64::from(round) / 2;
            if !adds {
                let removed = pairs.remove(&key);
                assert_eq!(removed.as_deref(), model.remove(&key).as_deref());
            } else {
                let value = format!("{round}").into_bytes();
                let replaced = pairs.replace(&key, &value, <[u8]>::to_vec);
                assert_eq!(
                    replaced.as_deref(),
                    model.insert(key.clone(), value).as_deref()
                );
            }
            let value = pairs.get(&key).map(|value| &**value);
            assert_eq!(value, model.get(&key).map(Vec::as_slice));
            assert_eq!(pairs.len(), model.len());
            if round % 997 == 0 {
                assert_eq!(pairs.rank(&key), model.range(..key.clone()).count());
                let rest = model.range(key.clone()..);
                assert!(all(&pairs, &key).iter().map(|(k, v)| (k, v)).eq(rest));
                clones.push((pairs.clone(), hash(&pairs)));
            }
        }
        let mut again = Pairs::default();
        for (key, value) in &model {
            again.insert(key, value);
        }
        assert_eq!(hash(&again), hash(&pairs));
        for key in model.keys() {
            assert!(pairs.remove(key).is_some());
        }
        assert!(clones.iter().all(|(clone, before)| hash(clone) == *before));
        assert!(matches!(&*pairs.root, Node::Leaf(rest) if rest.is_empty()));
        assert_eq!(pairs.rank(b"x"), 0);
    }
}
