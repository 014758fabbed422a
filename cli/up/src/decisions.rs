//! Reconstructs each server's replicated log from the decisions in a recorded run.

use crate::settings::Protocol;
use chatroom_paxos::{Streams, Value};
use std::collections::{BTreeMap, BTreeSet};

/// An entry of a log: the server whose client sent it, and its message.
pub(crate) type LogEntry = (usize, String);

/// What a run decided so far.
pub(crate) struct Decisions {
    /// The first value that was reported for each slot (log position). A server that installs a
    /// snapshot reports none of the slots in it.
    slots: BTreeMap<u64, Value>,
    /// The log of each server.
    logs: Vec<Log>,
}

#[derive(Clone)]
struct Log {
    /// The next slot to apply.
    next: u64,
    streams: Streams,
    /// The ids that clients gave their messages, with `--protocol paxos`. A second message with the
    /// same id has no effect.
    ids: BTreeSet<String>,
    entries: Vec<LogEntry>,
}

impl Decisions {
    /// Creates the empty logs of a grid.
    pub(crate) fn new(servers: usize) -> Self {
        let log = Log {
            next: 0,
            streams: Streams::new(servers),
            ids: BTreeSet::new(),
            entries: Vec::new(),
        };
        Self {
            slots: BTreeMap::new(),
            logs: vec![log; servers],
        }
    }

    /// Returns a server's log, which outlives its process.
    pub(crate) fn log(&self, server: usize) -> &[LogEntry] {
        &self.logs[server].entries
    }

    /// Handles an event of a server. Returns the entries that its log gains.
    pub(crate) fn handle(&mut self, server: usize, event: &str, protocol: Protocol) -> &[LogEntry] {
        let log = &mut self.logs[server];
        let before = log.entries.len();
        let (slot, decided) = parse(event);
        if let (Some(slot), Some(value)) = (slot, &decided) {
            self.slots.entry(slot).or_insert_with(|| value.clone());
        }
        while slot.is_some_and(|slot| log.next < slot) {
            if let Some(value) = self.slots.get(&log.next) {
                log.apply(value, protocol);
            }
            log.next += 1;
        }
        if let (Some(slot), Some(value)) = (slot, &decided) {
            // A server that has restarted may repeat what it knew. A different value is an error of
            // the protocol, which the log must show.
            if slot == log.next || self.slots.get(&slot) != Some(value) {
                log.apply(value, protocol);
                log.next = log.next.max(slot + 1);
            }
        }
        &log.entries[before..]
    }
}

/// Parses an event: the slot that it is about, and the value that was decided there.
fn parse(event: &str) -> (Option<u64>, Option<Value>) {
    if let Some(slot) = event.strip_prefix("installed a peer's snapshot at slot ") {
        return (slot.parse().ok(), None);
    }
    let decided = event.strip_prefix("decided ").and_then(|rest| {
        let (slot, value) = rest.split_once(' ')?;
        Some((slot.parse().ok()?, Value::parse(value)?))
    });
    decided.map_or((None, None), |(slot, value)| (Some(slot), Some(value)))
}

/// Returns a command of the key-value store as its client sent it: without the prefix, which is `@`
/// and two numbers for a command in a client session, and `=` otherwise.
fn without_session(command: &str) -> &str {
    let in_session = || command.strip_prefix('@')?.splitn(3, ' ').nth(2);
    let alone = command.strip_prefix('=');
    alone.or_else(in_session).unwrap_or(command)
}

impl Log {
    fn apply(&mut self, value: &Value, protocol: Protocol) {
        for entry in value.entries() {
            if !self.streams.admit(&entry) {
                continue;
            }
            let text = match (protocol, entry.command.split_once(' ')) {
                (Protocol::Paxos, Some((id, word))) if self.ids.insert(id.to_owned()) => word,
                (Protocol::Paxos, _) => continue,
                (Protocol::Kv, _) => without_session(entry.command),
                _ => entry.command,
            };
            self.entries.push((entry.server as usize, text.to_owned()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_are_those_of_the_servers() {
        let mut decisions = Decisions::new(2);
        let mut handle = |server, event: &str| {
            let gained = decisions.handle(server, event, Protocol::Paxos);
            gained
                .iter()
                .map(|(from, text)| format!("{from} {text}"))
                .collect::<Vec<_>>()
        };
        assert!(handle(0, "decided 0 +0 0:1,1:1").is_empty());
        assert!(handle(0, "decided 1 -").is_empty());
        assert_eq!(
            handle(0, "decided 2 5 1 1 1 0 7 one5 =8 two"),
            ["1 one", "1 two"]
        );
        // The same command in another slot, and another message with the same id.
        assert!(handle(0, "decided 3 5 1 1 2 1 8 two5 0 1 1 0 7 six").is_empty());
        assert_eq!(handle(0, "decided 4 5 0 1 2 1 9 one"), ["0 one"]);
        // Server 1 gets the beginning as a snapshot, and repeats the last slot after a restart.
        assert_eq!(
            handle(1, "installed a peer's snapshot at slot 4"),
            ["1 one", "1 two"]
        );
        assert_eq!(handle(1, "decided 4 5 0 1 2 1 9 one"), ["0 one"]);
        assert!(handle(1, "decided 4 5 0 1 2 1 9 one").is_empty());
        assert!(handle(1, "leading with ballot 1.1").is_empty());
        assert_eq!(decisions.log(1), decisions.log(0));
    }
}
