//! Locks that end by themselves.

use crate::agent::{Agent, Key, Turn};
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use chatroom_machine::Duration;

/// Locks with leases: `lock NAME MILLISECONDS` is answered with `token N`, or `held` while somebody else
/// has the lock; `unlock NAME N` with `ok` or `stale`.
///
/// Tokens increase. Whoever uses what the lock protects passes the token on, so that this can refuse those
/// whose lease ended long ago.
#[derive(Clone, Debug, Default, Hash)]
pub struct Locks(BTreeMap<String, (u64, Duration)>);

impl Agent for Locks {
    const MESSAGES: &'static [&'static str] = &["lock NAME 1..2000", "unlock NAME REPLY"];

    fn handle(&mut self, turn: &mut Turn<'_>, message: &[u8]) {
        let text = String::from_utf8_lossy(message);
        let words: Vec<_> = text.split(' ').collect();
        let held = words.get(1).and_then(|name| self.0.get(*name));
        let held = held.filter(|(_, end)| *end > turn.now());
        match (&*words, held, words.get(2).and_then(|it| it.parse().ok())) {
            (["lock", _, _], Some(_), Some(_)) => turn.reply("held"),
            (["lock", name, _], None, Some(time)) => {
                let lease = (turn.index(), turn.now() + Duration::from_millis(time));
                self.0.insert(name.to_string(), lease);
                turn.reply(format!("token {}", lease.0));
            }
            (["unlock", name, token], Some((held, _)), _) if *token == held.to_string() => {
                self.0.remove(*name);
                turn.reply("ok");
            }
            (["unlock", _, _], ..) => turn.reply("stale"),
            _ => turn.reply("error expected lock NAME MILLISECONDS or unlock NAME TOKEN"),
        }
    }

    fn snapshot(&self, out: &mut Vec<u8>) {
        for (name, (token, end)) in &self.0 {
            out.extend(format!("{name} {token} {}\n", end.as_micros()).bytes());
        }
    }

    fn restore(snapshot: &[u8]) -> Option<Self> {
        let line = |line: &str| {
            let [name, token, end] = Vec::from_iter(line.split(' ')).try_into().ok()?;
            let end = Duration::from_micros(end.parse().ok()?);
            Some((name.to_string(), (token.parse().ok()?, end)))
        };
        let lines = core::str::from_utf8(snapshot).ok()?.lines();
        Some(Self(lines.map(line).collect::<Option<_>>()?))
    }

    fn key(message: &[u8]) -> Key<'_> {
        Key::One(message.split(|it| *it == b' ').nth(1).unwrap_or_default())
    }
}
