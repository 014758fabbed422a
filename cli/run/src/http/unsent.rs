//! Bounds the memory of the results and events that clients have yet to read.
//!
//! Clients that wait for the same bytes share one buffer. When the buffers exceed their budget, the
//! readers of the oldest are disconnected. Making new responses wait instead would let clients that
//! never read stop all others.

use bytes::Bytes;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::ptr;
use std::sync::{Arc, Weak};
use tokio::sync::Notify;

/// The most bytes that all buffers may have together.
const BUDGET: usize = 128 << 20;
/// Up to this many bytes need no budget, since a connection holds only a few such pieces.
const SMALL: usize = 16 << 10;

/// The buffers, in the order in which they last got a reader.
#[derive(Default)]
pub(crate) struct Unsent(RefCell<VecDeque<Buffer>>);

struct Buffer {
    bytes: Bytes,
    readers: Vec<Weak<Reader>>,
}

/// Lives until one connection has written one buffer.
struct Reader {
    evicted: Arc<Notify>,
}

struct CountedBytes {
    bytes: Bytes,
    _reader: Arc<Reader>,
}

impl AsRef<[u8]> for CountedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Unsent {
    /// Returns the same bytes, which count against the budget until they are dropped. Notifies
    /// `evicted` if their connection must close to free them.
    pub(crate) fn hold(&self, bytes: Bytes, evicted: &Arc<Notify>) -> Bytes {
        if bytes.len() <= SMALL {
            return bytes;
        }
        let mut buffers = self.0.borrow_mut();
        let is_same = |buffer: &Buffer| ptr::eq(&*buffer.bytes, &*bytes) || buffer.bytes == bytes;
        let known = buffers.iter().rposition(is_same);
        let mut buffer = known.and_then(|at| buffers.remove(at)).unwrap_or_else(|| {
            make_room(&mut buffers, bytes.len());
            let readers = Vec::new();
            Buffer { bytes, readers }
        });
        // Pruning only before the list grows keeps a popular event cheap.
        if buffer.readers.len() == buffer.readers.capacity() {
            buffer.readers.retain(is_reading);
        }
        let reader = Arc::new(Reader {
            evicted: Arc::clone(evicted),
        });
        buffer.readers.push(Arc::downgrade(&reader));
        let counted = CountedBytes {
            bytes: buffer.bytes.clone(),
            _reader: reader,
        };
        buffers.push_back(buffer);
        Bytes::from_owner(counted)
    }
}

fn is_reading(reader: &Weak<Reader>) -> bool {
    reader.strong_count() > 0
}

fn make_room(buffers: &mut VecDeque<Buffer>, needed: usize) {
    buffers.retain(|buffer| buffer.readers.iter().any(is_reading));
    let mut used: usize = buffers.iter().map(|buffer| buffer.bytes.len()).sum();
    while used + needed > BUDGET
        && let Some(oldest) = buffers.pop_front()
    {
        used -= oldest.bytes.len();
        for reader in oldest.readers.iter().filter_map(Weak::upgrade) {
            reader.evicted.notify_one();
        }
    }
}

#[test]
fn only_readers_that_still_hold_the_oldest_bytes_are_evicted() {
    let unsent = Unsent::default();
    let hold = |byte| {
        let evicted = Arc::default();
        (
            unsent.hold(vec![byte; BUDGET / 4].into(), &evicted),
            evicted,
        )
    };
    let is_evicted = |evicted: &Notify| std::pin::pin!(evicted.notified()).enable();
    let stalled = [1, 1, 2, 3].map(hold);
    assert_eq!(stalled[0].0.as_ptr(), stalled[1].0.as_ptr());
    let finished = [1, 4, 5].map(|byte| hold(byte).1);
    assert!(!stalled.iter().any(|(_, evicted)| is_evicted(evicted)));

    let _newer = [6, 7, 8].map(hold);
    let evictions = stalled.each_ref().map(|(_, evicted)| is_evicted(evicted));
    assert_eq!(evictions, [false, false, true, true]);
    let _newest = hold(9);
    assert!(is_evicted(&stalled[0].1) && is_evicted(&stalled[1].1));
    assert!(!finished.iter().any(|evicted| is_evicted(evicted)));
}
