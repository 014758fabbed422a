//! Locks that expire.

use crate::agent::{Agent, Key, Turn};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_machine::Duration;

/// Locks with leases: `lock NAME MILLISECONDS` is answered with `token N`, or `held` while anyone,
/// even the same client, has the lock; `unlock NAME N` with `ok` or `stale`. Expired locks are
/// freed.
///
/// `N` is a fencing token, which increases each time the lock is acquired. The holder passes it to
/// the protected resource, which can then refuse an earlier holder whose lease has expired. Tokens
/// count from the time at which the agent was created, so they need 64 bits.
#[derive(Clone, Debug, Default, Hash)]
pub struct Locks {
    held: BTreeMap<Arc<str>, Lease>,
    by_expiry: BTreeSet<(Duration, Arc<str>)>,
}

#[derive(Clone, Copy, Debug, Hash)]
struct Lease {
    token: u64,
    expiry: Duration,
}

impl Locks {
    pub(crate) fn next_expiry(&self) -> Option<Duration> {
        self.by_expiry.first().map(|(expiry, _)| *expiry)
    }

    pub(crate) fn expire(&mut self, now: Duration) {
        while self.next_expiry().is_some_and(|expiry| expiry <= now)
            && let Some((_, name)) = self.by_expiry.pop_first()
        {
            self.held.remove(&name);
        }
    }

    fn insert(&mut self, name: Arc<str>, lease: Lease) {
        self.by_expiry.insert((lease.expiry, Arc::clone(&name)));
        self.held.insert(name, lease);
    }

    fn remove(&mut self, name: &str) {
        if let Some((name, lease)) = self.held.remove_entry(name) {
            self.by_expiry.remove(&(lease.expiry, name));
        }
    }
}

impl Agent for Locks {
    const MESSAGES: &'static [&'static str] = &["lock NAME 1..2000", "unlock NAME REPLY"];

    fn handle(&mut self, turn: &mut Turn<'_>, message: &[u8]) {
        self.expire(turn.now());
        let text = String::from_utf8_lossy(message);
        let words: Vec<_> = text.splitn(4, ' ').collect();
        let held = words.get(1).and_then(|name| self.held.get(*name));
        match (
            &*words,
            held,
            words.get(2).and_then(|word| word.parse().ok()),
        ) {
            (["lock", _, _], Some(_), Some(_)) => turn.reply("held"),
            (["lock", name, _], None, Some(millis)) => {
                let token = turn.first_id() + turn.index();
                if millis > 0 {
                    let expiry = turn.now() + Duration::from_millis(millis);
                    self.insert((*name).into(), Lease { token, expiry });
                }
                turn.reply(format!("token {token}"));
            }
            (["unlock", name, token], Some(lease), _) if *token == lease.token.to_string() => {
                self.remove(name);
                turn.reply("ok");
            }
            (["unlock", _, _], ..) => turn.reply("stale"),
            _ => turn.reply("error expected lock NAME MILLISECONDS or unlock NAME TOKEN"),
        }
    }

    fn snapshot(&self, out: &mut Vec<u8>) {
        for (name, Lease { token, expiry }) in &self.held {
            out.extend(format!("{name} {token} {}\n", expiry.as_micros()).bytes());
        }
    }

    fn restore(snapshot: &[u8]) -> Option<Self> {
        let mut locks = Self::default();
        let mut unread = str::from_utf8(snapshot).ok()?;
        while !unread.is_empty() {
            // Not line by line: a name has no spaces, but may have newlines.
            let (name, rest) = unread.split_once(' ')?;
            let (token, rest) = rest.split_once(' ')?;
            let (expiry, rest) = rest.split_once('\n')?;
            let token = token.parse().ok()?;
            let expiry = Duration::from_micros(expiry.parse().ok()?);
            locks.insert(name.into(), Lease { token, expiry });
            unread = rest;
        }
        Some(locks)
    }

    fn key(message: &[u8]) -> Key<'_> {
        Key::One(
            message
                .split(|byte| *byte == b' ')
                .nth(1)
                .unwrap_or_default(),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::Alone;

    #[test]
    fn any_name_and_duration_survive_a_snapshot() {
        let names = ["", "\n", "a\nb", "a\r\n", "\n7", "\0", "é"];
        let mut locks = Alone::<Locks>::default();
        locks.wait(Duration::from_millis(5));
        for name in names {
            locks.tell("", &format!("lock {name} {}", u64::MAX));
        }
        let mut snapshot = Vec::new();
        locks.agent.snapshot(&mut snapshot);
        locks.agent = Locks::restore(&snapshot).expect("its own snapshot");
        locks.wait(Duration::from_millis(1 << 50));
        for (token, name) in names.iter().enumerate() {
            assert_eq!(locks.tell("", &format!("unlock {name} {token}")), ["ok"]);
        }
        assert_eq!(locks.agent.next_expiry(), None);
    }

    #[test]
    fn a_released_lease_does_not_expire_its_successor() {
        let mut locks = Alone::<Locks>::default();
        for message in ["lock a 10", "unlock a 0", "lock a 30", "lock b 20"] {
            locks.ask(message);
        }
        locks.wait(Duration::from_millis(20));
        assert_eq!(locks.ask("lock a 1"), ["held"]);
        assert_eq!(
            (locks.agent.held.len(), locks.agent.by_expiry.len()),
            (1, 1)
        );
    }
}
