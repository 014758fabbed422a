//! Watches the store for changes, by long polling.

use crate::Error;
use crate::link::{Link, Retry};
use crate::words::{Words, command, frame};
use std::time::Duration;

/// How long a server waits for a change before it answers that there is none.
const LONG_POLL: Duration = Duration::from_secs(1);

/// A key that was written or deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Change {
    /// The revision of the change. All changes of one transaction, or of one lease's expiry, share
    /// it.
    pub revision: u64,
    /// The key.
    pub key: Vec<u8>,
    /// The new value, or `None` if the key was deleted.
    pub value: Option<Vec<u8>>,
}

/// The changes to keys with a prefix: in order, each once and without a gap, whichever servers
/// fail.
///
/// The iterator blocks until the next change. It stays usable after
/// [`Unavailable`](crate::ErrorCode::Unavailable), and ends after other errors.
/// [`Expired`](crate::ErrorCode::Expired) means that the next revision was compacted: scan again,
/// and start a new watch.
#[derive(Debug)]
pub struct Watch {
    link: Link,
    prefix: Vec<u8>,
    /// The revision up to which changes were received. `received` has those not yet returned.
    after: u64,
    received: std::vec::IntoIter<Change>,
    has_ended: bool,
}

impl Watch {
    pub(crate) fn new(link: Link, prefix: &[u8], after: u64) -> Self {
        Self {
            link,
            prefix: prefix.to_vec(),
            after,
            received: Vec::new().into_iter(),
            has_ended: false,
        }
    }

    /// Returns the next changes, up to the end of a revision, or none if nothing changes for a
    /// second. That wait does not count towards the client's timeout.
    pub fn poll(&mut self) -> Result<Vec<Change>, Error> {
        if self.received.len() > 0 {
            return Ok(self.received.by_ref().collect());
        }
        let query = command(&format!("watch {}", self.after), &[&self.prefix]);
        let mut call = self.link.long_call(LONG_POLL);
        let reply = self.link.ask(&mut call, &frame(&[&query]), Retry::Freely)?;
        let changes;
        (self.after, changes) = Words::parse(&reply, |words| {
            let (next, count) = (words.named("changes")?, words.number::<u64>()?);
            let changes = (0..count).map(|_| change(words));
            Some((next, changes.collect::<Option<_>>()?))
        })?;
        Ok(changes)
    }

    /// Returns the revision up to which all changes were returned. Another watch can continue after
    /// it.
    #[must_use]
    pub fn revision(&self) -> u64 {
        let next = self.received.as_slice().first();
        next.map_or(self.after, |next| next.revision.saturating_sub(1))
    }
}

fn change(words: &mut Words<'_>) -> Option<Change> {
    let (revision, kind, key) = (words.number()?, words.word(), words.counted()?);
    let value = match kind {
        b"put" => Some(words.counted()?),
        b"delete" => None,
        _ => return None,
    };
    Some(Change {
        revision,
        key,
        value,
    })
}

impl Iterator for Watch {
    type Item = Result<Change, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        while self.received.len() == 0 && !self.has_ended {
            match self.poll() {
                Ok(changes) => self.received = changes.into_iter(),
                Err(error) => {
                    self.has_ended = !error.is_transient();
                    return Some(Err(error));
                }
            }
        }
        self.received.next().map(Ok)
    }
}
