//! Adapts implementations of `StateMachine`, such as the key-value store, to run as agents.
//!
//! A sharded store hashes its keys to buckets, each with its own instance of the store.

use crate::agent::{Agent, Key, Output, Turn};
use crate::keys::bucket_of;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_core::units::parse_size;
use chatroom_store::replica::escape::{escape, escaped_len};
use chatroom_store::replica::{Origin, Reply, Request, StateMachine};
use chatroom_store::{Host, KeyValue};
use core::borrow::Borrow;
use core::fmt;

/// The maximum length of a [`Machine`]'s command in bytes.
const MAX_COMMAND: usize = 64 << 10;
/// The maximum length of a [`Store`]'s value in bytes.
const MAX_VALUE: usize = 1 << 20;
/// The quota of each shard in bytes, unless the grid's file sets one.
const DEFAULT_QUOTA: usize = 2 << 30;
/// The payload of the timer at which a store ends leases.
const ALARM: &[u8] = b"alarm";
/// The first byte of a request to a store whose reply must be the body of a length-prefixed frame
/// instead of a line. No line begins with it, since it is not UTF-8.
pub(crate) const FRAMED: u8 = 0xff;

/// Runs a [`StateMachine`] as an agent, with the same commands. Replies go only to the sender, and
/// a command without a reply gets `ok`.
#[derive(Clone, Debug, Default, Hash)]
pub struct Machine<S>(pub S);

impl<S: StateMachine> Machine<S> {
    /// Executes a command and returns its reply. `index` is the current [`Turn::index`].
    pub fn execute(&mut self, index: u64, command: &[u8]) -> String {
        let answer = execute(&mut self.0, index, command);
        answer.unwrap_or_else(|why| ["error ", &*why].concat())
    }

    /// Tells the state machine the number from which its ids count. Snapshots don't store it, so
    /// every turn sets it.
    fn set_first_id(&mut self, turn: &Turn<'_>) {
        if S::ISSUES_IDS {
            self.0.set_first_id(turn.first_id());
        }
    }
}

fn execute<S: StateMachine>(service: &mut S, index: u64, line: &[u8]) -> Result<String, String> {
    core::str::from_utf8(line).map_err(|_| "the command is not UTF-8")?;
    match S::parse(line, MAX_COMMAND)? {
        Request::Command(command) => {
            let origin = Origin { index, server: 0 };
            Ok(match service.apply(origin, &command) {
                Reply::Client(text) => text.into_owned(),
                Reply::AllClients(text) => text,
                Reply::None | Reply::Delivered => "ok".into(),
            })
        }
        Request::Read(_, query) => {
            let mut answer = service.read(&query);
            let mut from = answer.from;
            while from < answer.to {
                let chunk = service.shared(from, answer.to);
                answer.head.push_str(&String::from_utf8_lossy(chunk));
                from += chunk.len().max(1) as u64;
            }
            Ok(answer.head)
        }
    }
}

impl<S: StateMachine + Send + Sync + fmt::Debug + 'static> Agent for Machine<S> {
    const MESSAGES: &'static [&'static str] = &[];

    fn handle(&mut self, turn: &mut Turn<'_>, message: &[u8]) {
        self.set_first_id(turn);
        // A read may run on one replica only, so it must not switch the state machine to a later
        // version of its rules.
        let version = if turn.rules.has_whole_trims() { 2 } else { 1 };
        if turn.rules.has_extended_store()
            && self.0.rules_version() < S::LATEST_RULES.min(version)
            && Self::changes(message)
        {
            self.0.set_rules_version(version);
        }
        let index = turn.index();
        let last = self.0.timers().next_back();
        if turn.port() == Turn::TIMER {
            self.0.apply(Origin { index, server: 0 }, message);
        } else {
            turn.reply(self.execute(index, message));
        }
        let is_new = |(timer, _): &(u64, _)| last.is_none_or(|(last, _)| *timer > last);
        for (timer, after) in self.0.timers().rev().take_while(is_new) {
            turn.wake(after, S::timer_command(timer));
        }
    }

    fn snapshot(&self, out: &mut Vec<u8>) {
        let mut from = Vec::new();
        while !self.snapshot_part(&mut from, usize::MAX, out) {}
    }

    fn snapshot_part(&self, from: &mut Vec<u8>, size: usize, out: &mut Vec<u8>) -> bool {
        self.0
            .write_snapshot(from, out.len().saturating_add(size), out)
    }

    fn restore(snapshot: &[u8]) -> Option<Self> {
        S::restore(snapshot).map(Self)
    }

    fn restore_part(&mut self, snapshot: &[u8], at: usize, size: usize) -> Option<usize> {
        self.0.restore_part(snapshot, at, size)
    }

    fn changes(message: &[u8]) -> bool {
        let line = core::str::from_utf8(message).unwrap_or_default();
        !matches!(
            S::parse(line.as_bytes(), MAX_COMMAND),
            Ok(Request::Read(..))
        )
    }
}

/// The key-value store, with the commands of [`KeyValue`]. It can be sharded by its keys, without
/// the commands that may concern several: `watch`, those of leases, and transactions of
/// several keys. The attribute `quota` limits the size of each shard, to 2 GiB by default.
///
/// All spellings of a key, such as `a/b` and `a%2fb`, reach one shard. That holds for this type
/// only: [`key`](Agent::key) returns the key as it is written, so the clients of a sharded type
/// that wraps a store must spell keys as `scan` prints them.
#[derive(Clone, Debug, Default, Hash)]
pub struct Store(Machine<KeyValue>);

/// Removes [`FRAMED`] from a request, and returns whether it was there.
pub(crate) const fn unframe(message: &[u8]) -> (&[u8], bool) {
    match message {
        [FRAMED, request @ ..] => (request, true),
        request => (request, false),
    }
}

/// Returns the bucket of a key, which is that of its [canonical spelling](super::spelling).
pub(crate) fn canonical_bucket(key: &[u8]) -> u16 {
    if escaped_len(key) == key.len() {
        return bucket_of(key);
    }
    let mut word = String::new();
    escape(key, false, &mut word);
    bucket_of(word.as_bytes())
}

impl Store {
    /// The name of the attribute that sets the quota.
    pub(crate) const QUOTA: &'static str = "quota";

    pub(crate) fn quota<T: Borrow<str> + Ord>(attributes: &BTreeMap<T, T>) -> usize {
        attributes
            .get(Self::QUOTA)
            .and_then(|size| parse_size(size.borrow()))
            .unwrap_or(DEFAULT_QUOTA)
    }

    /// Wraps a store whose clock is at 0. Also returns the timer that its leases need, if any, as
    /// (microseconds, payload).
    pub(crate) fn adopting(mut store: KeyValue) -> (Self, Option<(u64, Vec<u8>)>) {
        let alarm = store.next_alarm(chatroom_machine::Duration::ZERO);
        (
            Self(Machine(store)),
            alarm.map(|after| (after.as_micros(), ALARM.into())),
        )
    }

    pub(crate) const fn key_value(&self) -> &KeyValue {
        &self.0.0
    }

    pub(crate) const fn key_value_mut(&mut self) -> &mut KeyValue {
        &mut self.0.0
    }

    /// Returns a request's bucket from version 2 of the rules on, or `None` if it may concern several.
    pub(crate) fn bucket(message: &[u8]) -> Option<u16> {
        KeyValue::only_key(unframe(message).0).map(|key| canonical_bucket(&key))
    }

    /// Answers a query by the latest rules. Returns `None` for any other request.
    pub(crate) fn query(&self, message: &[u8]) -> Option<Vec<u8>> {
        let (request, is_framed) = unframe(message);
        KeyValue::is_query(request).then(|| self.key_value().query(request, is_framed))
    }

    /// Handles a command or a timer.
    fn update(&mut self, turn: &mut Turn<'_>, message: &[u8]) {
        let host = Host {
            index: turn.index(),
            now: Some(turn.now()),
            quota: Self::quota(turn.attributes),
            used_by_others: turn.used_by_others,
            max_value: MAX_VALUE,
            advice: "raise the agent's `attrs.quota` with `chatroom grid apply`",
        };
        let store = self.key_value_mut();
        if turn.port() != Turn::TIMER {
            turn.reply(store.execute(&host, unframe(message).0).into_owned());
        } else if message == ALARM {
            store.handle_alarm(&host);
        } else {
            // Each lease from earlier rules has a timer of its own.
            store.apply_command(&host, message);
        }
        if let Some(after) = store.next_alarm(turn.now()) {
            turn.wake(after, ALARM);
        }
    }
}

/// Operations for migrating each key to the bucket of its canonical spelling. Keys and values are
/// spelled as `scan` prints them.
impl Store {
    /// Returns the pairs that belong to other buckets.
    pub(crate) fn misplaced(&self, bucket: u16) -> Vec<(String, String)> {
        let mut misplaced = Vec::new();
        let mut after = String::new();
        loop {
            let page = self.0.0.read(&format!("scan  {after}")).head;
            // `pairs COUNT of ALL KEY VALUE …`
            let words: Vec<_> = page
                .strip_prefix("pairs ")
                .unwrap_or_default()
                .split(' ')
                .skip(3)
                .collect();
            let (pairs, _) = words.as_chunks();
            let Some([last, _]) = pairs.last() else {
                return misplaced;
            };
            after = (*last).into();
            let others = pairs
                .iter()
                .filter(|[key, _]| bucket_of(key.as_bytes()) != bucket);
            misplaced.extend(others.map(|&[key, value]| (key.into(), value.into())));
        }
    }

    pub(crate) fn take_misplaced(&mut self, bucket: u16) -> Vec<(String, String)> {
        let pairs = self.misplaced(bucket);
        for (key, _) in &pairs {
            self.apply(&format!("delete {key}"));
        }
        pairs
    }

    /// Stores a migrated pair. Returns `false` if the key has a different value, or the store is
    /// full.
    pub(crate) fn adopt(&mut self, key: &str, value: &str) -> bool {
        let same = if value == "-" { "%2d" } else { value };
        ["-", same]
            .iter()
            .any(|old| self.apply(&format!("cas {key} {old} {value}")))
    }

    /// Adds 1 to the number at a key, and returns the sum; `None` if the key holds something else.
    pub(crate) fn increment(&mut self, key: &str) -> Option<u64> {
        let before = self.0.0.get(key.as_bytes()).unwrap_or(b"0");
        let sum = str::from_utf8(before)
            .ok()?
            .parse::<u64>()
            .ok()?
            .checked_add(1)?;
        self.apply(&format!("put {key} {sum}")).then_some(sum)
    }

    /// Applies a command of any length, and returns whether it succeeded.
    fn apply(&mut self, command: &str) -> bool {
        let reply = self.0.0.apply(
            Origin {
                index: 0,
                server: 0,
            },
            command.as_bytes(),
        );
        matches!(reply, Reply::Client(text) if text == "ok")
    }
}

impl Agent for Store {
    const MESSAGES: &'static [&'static str] = &[
        "put NAME 1..9",
        "get NAME",
        "cas NAME 1..9 1..9",
        "delete NAME",
        "scan",
    ];
    const ATTRIBUTES: &'static [&'static str] = &[Self::QUOTA];

    fn handle(&mut self, turn: &mut Turn<'_>, message: &[u8]) {
        if !turn.rules.has_extended_store() {
            return self.0.handle(turn, message);
        }
        self.0.set_first_id(turn);
        if let Some(reply) = self.query(message) {
            // The reply with the largest value is longer than `Turn::reply` allows.
            turn.outputs
                .push(Output::Answer(turn.sender.clone(), reply));
        } else {
            self.update(turn, message);
        }
    }

    fn snapshot(&self, out: &mut Vec<u8>) {
        Agent::snapshot(&self.0, out);
    }

    fn snapshot_part(&self, from: &mut Vec<u8>, size: usize, out: &mut Vec<u8>) -> bool {
        self.0.snapshot_part(from, size, out)
    }

    fn restore(snapshot: &[u8]) -> Option<Self> {
        Machine::restore(snapshot).map(Self)
    }

    fn restore_part(&mut self, snapshot: &[u8], at: usize, size: usize) -> Option<usize> {
        self.0.restore_part(snapshot, at, size)
    }

    fn changes(message: &[u8]) -> bool {
        !KeyValue::is_query(unframe(message).0)
    }

    fn key(message: &[u8]) -> Key<'_> {
        let mut words = message.split(|byte| *byte == b' ');
        match words.next() {
            Some(b"put" | b"get" | b"cas" | b"cad" | b"delete") => {
                Key::One(words.next().unwrap_or_default())
            }
            Some(_) | None => Key::All,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::{Alone, check};

    #[test]
    fn store_has_its_commands() {
        check::<Store>(2_000);
        let mut store = Alone::<Store>::default();
        assert_eq!(store.ask("put a 1"), ["ok"]);
        assert_eq!(store.ask("get a"), ["value 1"]);
        assert_eq!(store.ask("scan"), ["pairs 1 of 1 a 1"]);
        assert!(store.ask("incr a")[0].starts_with("error \"incr a\": expected put"));
    }

    #[test]
    fn lease_ends_unless_it_is_renewed() {
        let mut store = Alone::<Store>::default();
        let millis = chatroom_machine::Duration::from_millis;
        assert_eq!(store.ask("lease 1000"), ["lease 1"]);
        assert_eq!(store.ask("hold 1 lock mine"), ["ok"]);
        store.wait(millis(999));
        assert_eq!(store.ask("renew 1"), ["ok"]);
        store.wait(millis(999));
        assert_eq!(store.ask("get lock"), ["value mine"]);
        store.wait(millis(2));
        assert_eq!(store.ask("get lock"), ["none"]);
    }
}
