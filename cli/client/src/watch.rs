//! Watches the store for changes, through a subscription.

use crate::connection::accept;
use crate::link::{Call, Link, Retry};
use crate::words::{Words, command, frame};
use crate::{Error, ErrorCode};
use std::time::{Duration, Instant};

/// How long `poll` waits for a change.
const LONG_POLL: Duration = Duration::from_secs(1);
/// The longest that a server is asked to wait, or three times the client's timeout if that is less.
/// A longer wait makes an idle watch cheaper, but a server that hangs is noticed only after the
/// wait.
const MAX_WAIT: Duration = Duration::from_secs(30);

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

/// A stream of changes to the keys with a given prefix. Changes arrive in order, without duplicates
/// or gaps, even when servers fail.
///
/// The iterator blocks until the next change. It stays usable after
/// [`Unavailable`](crate::ErrorCode::Unavailable), and ends after other errors.
/// [`Expired`](crate::ErrorCode::Expired) means that the next revision was compacted, or that the
/// store was restored or has lost its state. In that case, scan again, and start a new watch.
#[derive(Debug)]
pub struct Watch {
    link: Link,
    prefix: Vec<u8>,
    /// The revision up to which changes were received. `received` has those not yet returned.
    after: u64,
    received: std::vec::IntoIter<Change>,
    has_ended: bool,
    /// How long the server may wait before it replies. It doubles while nothing changes, as the
    /// server's own wait for a subscription does.
    wait: Duration,
    /// While the server owes a reply: the time at which the watch fails over to another server.
    reply_due: Option<Instant>,
}

impl Watch {
    pub(crate) fn new(link: Link, prefix: &[u8], after: u64) -> Self {
        Self {
            link,
            prefix: prefix.to_vec(),
            after,
            received: Vec::new().into_iter(),
            has_ended: false,
            wait: LONG_POLL,
            reply_due: None,
        }
    }

    /// Returns the next changes, up to the end of a revision. Returns an empty list if nothing
    /// changes for a second. That wait does not count towards the client's timeout.
    pub fn poll(&mut self) -> Result<Vec<Change>, Error> {
        if self.received.len() > 0 {
            return Ok(self.received.by_ref().collect());
        }
        let ends = Instant::now() + LONG_POLL;
        let call = &mut Call::new(self.link.config.timeout, LONG_POLL);
        // The reply to an earlier poll's request may be older than the latest changes.
        while self.reply_due.is_some() {
            let changes = self.receive(call, ends)?;
            if !changes.is_empty() || Instant::now() >= ends {
                return Ok(changes);
            }
        }
        self.receive(call, ends)
    }

    fn receive(&mut self, call: &mut Call, ends: Instant) -> Result<Vec<Change>, Error> {
        let Some(reply) = self.next_reply(call, ends)? else {
            return Ok(Vec::new());
        };
        let mut changes = Vec::new();
        // After a bad reply, a subscription's later ones would leave a gap.
        self.handle(&reply, &mut changes)
            .inspect_err(|_| self.link.connection = None)?;
        while let Some(connection) = self
            .link
            .connection
            .as_mut()
            .filter(|open| open.is_subscribed)
        {
            let Some(pushed) = connection.take_whole().transpose() else {
                self.reply_due = Some(self.next_reply_due());
                break;
            };
            // These changes come first. If the error lasts, the next connection gets it too.
            if pushed
                .and_then(|reply| self.handle(&reply, &mut changes))
                .is_err()
            {
                self.link.fail_over();
            }
        }
        if self.reply_due.is_none() {
            // While the caller is busy, only a subscription keeps up with other keys.
            self.subscribe(call);
        }
        Ok(changes)
    }

    /// Appends the changes in a reply to `all`.
    fn handle(&mut self, reply: &[u8], all: &mut Vec<Change>) -> Result<(), Error> {
        let changes: Vec<_>;
        (self.after, changes) = Words::parse(reply, |words| {
            let next = words.named("changes")?;
            let count = words.number::<u64>()?;
            let changes = (0..count).map(|_| change(words));
            Some((next, changes.collect::<Option<_>>()?))
        })?;
        let wait = if changes.is_empty() {
            self.wait
        } else {
            LONG_POLL
        };
        self.wait = (2 * wait).min(self.max_wait());
        all.extend(changes);
        Ok(())
    }

    fn max_wait(&self) -> Duration {
        (3 * self.link.config.timeout).clamp(LONG_POLL, MAX_WAIT)
    }

    fn next_reply_due(&self) -> Instant {
        Call::new(self.link.config.timeout, self.wait).attempt()
    }

    fn request(&self, head: &str) -> Vec<u8> {
        frame(&[&command(&format!("{head} {}", self.after), &[&self.prefix])])
    }

    /// Subscribes, if there is a connection.
    fn subscribe(&mut self, call: &mut Call) {
        self.wait = (2 * LONG_POLL).min(self.max_wait());
        let request = self.request(&format!("wait {} subscribe", self.max_wait().as_millis()));
        let Some(connection) = &mut self.link.connection else {
            return;
        };
        match connection.send(&request, call.attempt()) {
            Ok(()) => self.reply_due = Some(self.next_reply_due()),
            Err(_) => self.link.fail_over(),
        }
    }

    /// Returns the server's next reply to the watch, or `None` if the server still waits for a
    /// change at the time `ends`.
    fn next_reply(&mut self, call: &mut Call, ends: Instant) -> Result<Option<Vec<u8>>, Error> {
        if let Some(due) = self.reply_due.take()
            && let Some(connection) = &mut self.link.connection
        {
            connection.is_subscribed = false;
            connection.wait_until(ends);
            let received = connection.try_receive();
            match received.map(|reply| reply.map(accept)) {
                Ok(None) if Instant::now() < due => {
                    self.reply_due = Some(due);
                    return Ok(None);
                }
                Ok(Some(Ok(reply))) => {
                    connection.is_subscribed = true;
                    return Ok(Some(reply));
                }
                Ok(Some(Err(error))) if error.code == ErrorCode::Expired => return Err(error),
                _ => self.link.fail_over(),
            }
        }
        // A short wait finds a server that works within the timeout.
        let request = self.request(&format!("wait {} watch", LONG_POLL.as_millis()));
        self.link.ask(call, &request, Retry::Freely).map(Some)
    }

    /// Returns the latest revision up to which all changes have been returned. A new watch can
    /// resume after this revision. If the next revision was only partly returned, the new watch
    /// repeats those changes.
    #[must_use]
    pub fn revision(&self) -> u64 {
        let next = self.received.as_slice().first();
        next.map_or(self.after, |next| next.revision.saturating_sub(1))
    }
}

fn change(words: &mut Words<'_>) -> Option<Change> {
    let revision = words.number()?;
    let kind = words.word();
    let key = words.counted()?;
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
