//! Subscriptions: watches that the server repeats by itself, from the revision of each reply.
//!
//! A subscription holds only a revision. Its next reply is built from the replicated history once
//! its client has room for it, so a client that does not read makes nothing pile up.
//!
//! An empty reply is a keepalive, which a majority confirms. Its interval doubles with each one,
//! and is reset by a change. While only other keys change, a subscriber also gets an unconfirmed
//! empty reply after each MiB of those changes, so that it can still resume from its revision.

use crate::replica::watches::{MAX_WAIT_MILLIS, Watch};
use alloc::format;
use alloc::string::String;
use chatroom_machine::Duration;

/// The error that ends a subscription because of its client.
pub const ENDED: &str = "the subscription has ended: its client sent more, or closed its side";
/// How long a subscription waits at first, and after a change.
const FIRST_WAIT: Duration = Duration::from_millis(2_000);
/// The shortest wait that a client may ask for, since each empty reply costs a read index.
const MIN_WAIT_MILLIS: u64 = 100;

/// When a subscription gets an empty reply, which shows its client that the server still works.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Subscription {
    wait: Duration,
    max_wait: Duration,
}

impl Subscription {
    /// Parses `wait MS subscribe REVISION [PREFIX]`. Returns `None` for any other command, and the
    /// text of an error if the arguments are wrong.
    #[must_use]
    pub fn parse(query: &str) -> Option<Result<(Watch, Self), String>> {
        let (millis, command) = query.strip_prefix("wait ")?.split_once(' ')?;
        let (name, arguments) = command.split_once(' ').unwrap_or((command, ""));
        if name != "subscribe" {
            return None;
        }
        let millis = millis.parse().ok();
        let millis = millis.filter(|millis| (MIN_WAIT_MILLIS..=MAX_WAIT_MILLIS).contains(millis));
        let (Some(millis), Some(watch)) = (millis, Watch::parse_arguments(arguments)) else {
            let start: String = query.chars().take(40).collect();
            return Some(Err(format!(
                "{start:?}: expected wait MS subscribe REVISION [PREFIX], with an MS from \
                 {MIN_WAIT_MILLIS} to {MAX_WAIT_MILLIS}"
            )));
        };
        let max_wait = Duration::from_millis(millis);
        let wait = FIRST_WAIT.min(max_wait);
        Some(Ok((watch, Self { wait, max_wait })))
    }

    /// Returns how long the next reply may wait for a change.
    #[must_use]
    pub const fn wait(self) -> Duration {
        self.wait
    }

    /// Moves `watch` past its `reply`, a line or the body of a frame. Returns `false` if the reply
    /// is an error, which ends the subscription.
    pub fn advance(&mut self, watch: &mut Watch, reply: &[u8]) -> bool {
        let Some(page) = reply.strip_prefix(b"changes ") else {
            return false;
        };
        let mut numbers = page
            .split(|byte| *byte == b' ')
            .map(|word| str::from_utf8(word).ok()?.parse::<u64>().ok());
        let (Some(next), Some(count)) = (numbers.next().flatten(), numbers.next().flatten()) else {
            return false;
        };
        watch.after = next;
        let wait = if count == 0 {
            self.wait.times(2)
        } else {
            FIRST_WAIT
        };
        self.wait = wait.min(self.max_wait);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_doubles_while_nothing_changes() {
        let parsed = Subscription::parse("wait 5000 subscribe 1 a%20").expect("it is one");
        let (mut watch, mut subscription) = parsed.expect("it is valid");
        assert_eq!(watch.prefix, b"a ");
        for (reply, after, millis) in [
            (&b"changes 2 0"[..], 2, 4_000),
            (b"changes 3 0", 3, 5_000),
            (b"changes 9 1 4 delete 3-a \xff", 9, 2_000),
        ] {
            assert!(subscription.advance(&mut watch, reply));
            assert_eq!(watch.after, after);
            assert_eq!(subscription.wait(), Duration::from_millis(millis));
        }
        assert!(!subscription.advance(&mut watch, b"error no revision 9"));
    }

    #[test]
    fn wrong_arguments_are_refused() {
        for wrong in [
            "wait 99 subscribe 1",
            "wait 600001 subscribe 1",
            "wait 100 subscribe",
            "wait 100 subscribe 1 a b",
        ] {
            assert!(
                matches!(Subscription::parse(wrong), Some(Err(_))),
                "{wrong}"
            );
        }
        assert_eq!(Subscription::parse("wait 100 watch 1 subscribe"), None);
    }
}
