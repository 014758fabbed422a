//! The commands that bring a copy of a store into a new group.

use super::KeyValue;
use super::update::{MAX_STEPS, NUMBERS};
use crate::escape::push_word;
use alloc::string::ToString;
use alloc::vec;
use alloc::vec::Vec;
use core::ops::ControlFlow;

/// The size up to which pairs share a command, in bytes.
const BATCH: usize = 16 << 10;
/// How far revisions and the numbers of leases jump. Clients of the old group may know later ones than
/// the copy has, and those must not come to mean something else.
const JUMP: u64 = 1 << 40;

impl KeyValue {
    /// Returns whether a restoration has begun and not ended, so that keys may be missing.
    #[must_use]
    pub const fn is_being_restored(&self) -> bool {
        self.restoration.is_some()
    }

    /// Returns the steps that restore this store in a group that has no keys, each as its words. The
    /// command `restore` is answered with `restore NUMBER`, and these words go before each step.
    ///
    /// Leases begin anew. Earlier revisions are gone, so clients that watch have to scan again.
    #[must_use]
    pub fn restoration(&self) -> Vec<Vec<Vec<u8>>> {
        let text = |number: u64| number.to_string().into_bytes();
        let mut steps = Vec::new();
        let leases: Vec<_> = self.leases.all.iter().collect();
        for some in leases.chunks(MAX_STEPS) {
            let words = some.iter().flat_map(|(id, it)| [**id, it.millis].map(text));
            steps.push([b"leases".to_vec()].into_iter().chain(words).collect());
        }
        let (mut count, mut size, mut encoded) = (MAX_STEPS, 0, Vec::new());
        self.pairs.visit(&[], |key, value| {
            let mut words = match self.leases.holder(key) {
                Some(id) => vec![b"hold".to_vec(), text(id)],
                None => vec![b"put".to_vec()],
            };
            words.extend([key.to_vec(), value.to_vec()]);
            encoded.clear();
            words.iter().for_each(|word| push_word(word, &mut encoded));
            if count == MAX_STEPS || size + encoded.len() > BATCH {
                steps.push(vec![b"pairs".to_vec()]);
                (count, size) = (0, 0);
            }
            (count, size) = (count + 1, size + encoded.len());
            if let Some(step) = steps.last_mut() {
                step.append(&mut words);
            }
            ControlFlow::Continue(())
        });
        let next = self.history.revision.max(self.leases.last) + JUMP;
        let (keys, next) = (self.pairs.len() as u64, next.min(*NUMBERS.end()));
        steps.push(vec![b"end".to_vec(), text(keys), text(next)]);
        steps
    }
}
