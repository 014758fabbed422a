//! A key-value store: its state, the commands for single keys, and its `StateMachine` interface.
//!
//! The store's *rules* are the versioned meaning of its commands: a log that began under
//! `Rules::V0` switches to `Rules::V1` at one position. A *frame* is a length-prefixed request or
//! reply, the binary alternative to a line.

mod apply;
mod history;
mod host;
mod leases;
mod merged_scan;
mod query;
mod refusal;
mod restoration;
mod rules;
mod snapshot;
mod snapshot_v0;
mod update;
mod write_size;

use crate::pairs::{Pair, Pairs};
use crate::replica::budget::WriteSize;
use crate::replica::escape::{
    HYPHEN, last_word, next_word, push_word, split_word, to_text, unescape,
};
use crate::replica::state_machine::{Answer, Consistency, Origin, Reply, Request, StateMachine};
use crate::replica::usage::Usage;
use crate::replica::watches::{ChangeLog, MAX_WAIT_MILLIS, Watch};
use alloc::borrow::Cow;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use chatroom_core::ErrorCode;
use chatroom_machine::{Duration, Role};
use history::History;
pub use host::Host;
use leases::Leases;
pub use merged_scan::{Scan, ScanPage};
use query::{Query, ReplyBuffer};
use refusal::Refusal;
use rules::Rules;
use update::Update;

/// The quota in bytes when the store runs as a `StateMachine`, since its snapshot must then fit
/// into one storage record.
const MAX_SIZE: usize = 40 << 20;
/// The part of an error that lists the valid commands.
const EXPECTED: &str = "expected put K V, get K, cas K OLD NEW, delete K, scan PREFIX, cad K OLD, txn STEPS, \
                        lease MS, hold LEASE K V, renew LEASE, revoke LEASE, ttl MS K V, stat K, commit STEPS, \
                        revision or watch REVISION PREFIX";
/// How many bytes a `restore` command may exceed the usual command limit by, so that even the
/// largest pair of a backup fits.
const RESTORE_SLACK: usize = 96;

/// A key-value store. Keys and values are arbitrary bytes. As a `StateMachine` it holds up to
/// 40 MiB; as an agent it has that agent's quota.
///
/// A key is a word. In keys and values, `%XX` stands for any byte; a value may contain spaces.
/// Clients that send frames write both unescaped, after their lengths. `cas KEY OLD NEW` replaces a
/// key's value by `NEW` if it equals `OLD`, where `-` means that there is none, and `%2d` is the
/// value `-`.
///
/// The store also has transactions, leases whose keys are deleted on expiry, and watches that start
/// from a revision. docs/reference/store-commands.md lists the commands.
#[derive(Clone, Debug, Default, Hash)]
pub struct KeyValue {
    rules: Rules,
    /// Each pair's tag, the number that is stored with it, is the revision of its last write, less
    /// `base_revision`.
    pairs: Pairs,
    /// Keeps the tags short, and lets a restore raise the revisions of all keys at once.
    base_revision: u64,
    /// The [size](Rules::pair_size) of all pairs, in bytes.
    size: usize,
    /// Whether a transaction, lease, revision or restore command was ever applied, or the store has
    /// switched to `Rules::V1`. Until then, the state and its snapshots consist only of pairs.
    is_upgraded: bool,
    history: History,
    leases: Leases,
    /// The id of the restore from backup that is in progress, if any.
    restoration: Option<u64>,
    /// The number from which lease ids and revisions count; 0 if the log began without one.
    /// See [`StateMachine::set_first_id`].
    first_id: u64,
}

/// A parsed command that changes the store.
enum Change<'a> {
    Put(Cow<'a, [u8]>, Cow<'a, [u8]>),
    /// The key, the expected value, and the new value.
    Cas(Cow<'a, [u8]>, Option<Cow<'a, [u8]>>, Cow<'a, [u8]>),
    Delete(Cow<'a, [u8]>),
}

impl<'a> Change<'a> {
    fn parse(command: &'a [u8]) -> Option<Self> {
        if let Some(mut rest) = command.strip_prefix(b"put ") {
            let key = next_word(&mut rest)?;
            let value = last_word(rest)?;
            return if key.is_empty() {
                None
            } else {
                Some(Self::Put(key, value))
            };
        }
        let (name, mut rest) = split_word(command)?;
        let rest = &mut rest;
        match name {
            b"cas" => {
                let key = next_word(rest).filter(|key| !key.is_empty())?;
                let old = match rest.strip_prefix(b"- ") {
                    Some(new) => {
                        *rest = new;
                        None
                    }
                    None => Some(next_word(rest)?),
                };
                Some(Self::Cas(key, old, last_word(rest)?))
            }
            b"delete" => Some(Self::Delete(last_key(rest)?)),
            _ => None,
        }
    }

    /// Returns the command's arguments. `None` is an unused position or an absent expected value.
    const fn words(&self) -> [Option<&Cow<'a, [u8]>>; 3] {
        match self {
            Self::Put(key, value) => [Some(key), Some(value), None],
            Self::Cas(key, old, new) => [Some(key), old.as_ref(), Some(new)],
            Self::Delete(key) => [Some(key), None, None],
        }
    }

    /// Returns whether any argument contained a `%XX` escape, which made the parser copy it.
    fn has_escapes(&self) -> bool {
        let mut words = self.words().into_iter().flatten();
        words.any(|word| matches!(word, Cow::Owned(_)))
    }

    /// Encodes a command for the log.
    fn encode(&self) -> Vec<u8> {
        let (mut command, count) = match self {
            Self::Put(..) => (b"put".to_vec(), 2),
            Self::Cas(..) => (b"cas".to_vec(), 3),
            Self::Delete(_) => (b"delete".to_vec(), 1),
        };
        for word in &self.words()[..count] {
            command.push(b' ');
            match word {
                None => command.push(b'-'),
                Some(word) if ***word == *b"-" => command.extend_from_slice(HYPHEN),
                Some(word) => push_word(word, &mut command),
            }
        }
        command
    }
}

/// Parses a key at the end of a command.
fn last_key(rest: &[u8]) -> Option<Cow<'_, [u8]>> {
    let is_word = !rest.is_empty() && (rest.starts_with(b"\n") || !rest.contains(&b' '));
    last_word(rest).filter(|_| is_word)
}

/// Returns the error for a line that is neither a command nor a query.
fn unknown_command(line: &[u8]) -> String {
    if line.starts_with(b"wait ") {
        let start: String = to_text(line).chars().take(40).collect();
        return format!(
            "{start:?}: expected wait MS watch REVISION [PREFIX], with an MS of at most {MAX_WAIT_MILLIS}"
        );
    }
    let line = to_text(line);
    let echo: String = line.chars().take(40).collect();
    let hint = if line.contains('%') {
        "; a % must be followed by two hexadecimal digits, and %25 is a literal %"
    } else {
        ""
    };
    format!("{echo:?}: {EXPECTED}{hint}")
}

impl KeyValue {
    /// Returns the value of a key.
    #[must_use]
    pub fn get(&self, key: &[u8]) -> Option<&[u8]> {
        self.pairs.get(key).map(|pair| pair.value)
    }

    /// Returns the revision of a pair's last write, or 1 if that was under [`Rules::V0`].
    fn revision_of(&self, pair: Pair<'_>) -> u64 {
        (self.base_revision + pair.tag).max(1)
    }

    fn read_into<B: ReplyBuffer>(&self, query: &str) -> B {
        match Query::parse(query) {
            // The next write might leave the key's revision as it is.
            Some(Query::Stat(_)) if self.rules == Rules::V0 => {
                format!("error {}", Refusal::OldRules.reason()).into()
            }
            Some(query) => self.answer(&query),
            None => String::from("none").into(),
        }
    }
}

impl StateMachine for KeyValue {
    const WORD: &'static str = "kv";
    const FRAMES: bool = true;
    const REPLIES_FIRST: bool = true;
    const FULL: &'static str = Refusal::Full.tag();
    const BACKUPS: bool = true;
    const WATCH_ARGUMENTS: bool = true;
    const SUBSCRIPTIONS: bool = true;
    const ISSUES_IDS: bool = true;
    const LATEST_RULES: u32 = 1;

    fn set_first_id(&mut self, first_id: u64) {
        self.first_id = first_id;
        self.history.revision = self.history.revision.max(first_id);
        self.leases.last = self.leases.last.max(first_id);
    }

    fn error_code(reason: &str) -> ErrorCode {
        refusal::code_of(reason)
    }

    /// `revision` goes through the log, but read-only clients may send it: they need it to start a
    /// watch.
    fn needed_role(command: &[u8]) -> Role {
        match command.strip_prefix(update::MARK) {
            Some(b"revision ") => Role::Read,
            Some(_) | None => Role::Speak,
        }
    }

    /// Writes each key and value as `LENGTH-BYTES`: its length in decimal, a hyphen, and its raw
    /// bytes.
    fn frame(line: &str) -> Cow<'_, [u8]> {
        // How many words are copied unchanged at first, and how many words there are at most: a
        // value may contain spaces.
        let (mut plain, most, is_changes) = match line.split_once(' ') {
            Some(("value", _)) => (1, 2, false),
            Some(("stat", _)) => (2, 3, false),
            Some(("pairs", _)) => (4, usize::MAX, false),
            Some(("changes", _)) => (5, usize::MAX, true),
            _ => return line.as_bytes().into(),
        };
        let mut frame = Vec::with_capacity(line.len());
        let mut framed = 0;
        for (at, word) in line.splitn(most, ' ').enumerate() {
            if at > 0 {
                frame.push(b' ');
            }
            if at < plain {
                frame.extend_from_slice(word.as_bytes());
                framed = if word == "put" { 2 } else { 1 };
                continue;
            }
            let bytes = unescape(word.as_bytes()).unwrap_or_default();
            frame.extend_from_slice(format!("{}-", bytes.len()).as_bytes());
            frame.extend_from_slice(&bytes);
            if is_changes && at + 1 == plain + framed {
                // The next change begins with its revision and its kind.
                plain = at + 3;
            }
        }
        frame.into()
    }

    fn parse(line: &[u8], max_len: usize) -> Result<Request<'_>, String> {
        let change = Change::parse(line);
        let mut command = match &change {
            // Replace the client's %XX escapes with raw bytes for the log.
            Some(change) if change.has_escapes() => Some(change.encode().into()),
            Some(_) => Some(Cow::Borrowed(line)),
            None => match update::words_of(line) {
                Some(words) => {
                    Update::parse_request(line, &words)?;
                    Some(update::encode(&words).into())
                }
                None => None,
            },
        };
        if change.is_some()
            && command
                .as_ref()
                .is_some_and(|command| command.len() > max_len)
        {
            // A length prefix can be longer than the few escapes that it replaces.
            let text = to_text(line).into_owned().into_bytes();
            command = command
                .filter(|_| text.len() > max_len)
                .or(Some(text.into()));
        }
        let length = command.as_deref().unwrap_or(line).len();
        if length > max_len && !(line.starts_with(b"restore ") && length <= max_len + RESTORE_SLACK)
        {
            return Err(format!(
                "a command of {length} bytes: expected at most {max_len}"
            ));
        }
        if let Some(command) = command {
            return Ok(Request::Command(command));
        }
        let query = to_text(line).into_owned();
        if Query::parse(&query).is_none() {
            return Err(unknown_command(line));
        }
        Ok(Request::Read(Consistency::Linearizable, query))
    }

    fn apply(&mut self, origin: Origin, command: &[u8]) -> Reply {
        let reply = self.apply_command(&Host::of_state_machine(origin.index), command);
        reply.map_or(Reply::None, Reply::Client)
    }

    fn rules_version(&self) -> u32 {
        self.rules as u32
    }

    fn set_rules_version(&mut self, version: u32) {
        if version >= 1 {
            self.adopt_v1();
        }
    }

    fn query_as_command(&self, query: &str) -> Option<Vec<u8>> {
        let key = query
            .strip_prefix("stat ")
            .filter(|_| self.rules == Rules::V0)?;
        Some(update::encode(&[&b"stat"[..], &*unescape(key.as_bytes())?]))
    }

    fn usage(&self) -> Option<Usage> {
        Some(Usage {
            used: self.used(),
            quota: MAX_SIZE,
        })
    }

    fn is_lookup(&self, query: &str) -> bool {
        Query::parse_lookup(query.as_bytes()).is_some()
    }

    fn history_size(&self) -> usize {
        self.history.size
    }

    fn shorten_history(&mut self, size: usize) {
        self.history.shorten(self.rules, size);
    }

    fn write_size(&self, command: &[u8]) -> WriteSize {
        self.size_of_command(command)
    }

    fn timer_lookup(&self) -> impl Fn(u64) -> bool {
        |timer| self.leases.of_timer(timer).is_some()
    }

    fn has_no_news(&self, query: &mut String) -> bool {
        let Some((mut watch, _)) = Watch::parse(query) else {
            return false;
        };
        let is_quiet = self.is_quiet(&watch);
        if is_quiet && watch.after < self.history.revision {
            watch.after = self.history.revision;
            *query = watch.to_query();
        }
        is_quiet
    }

    fn change_log(&self) -> Option<&dyn ChangeLog> {
        Some(self)
    }

    fn timers(&self) -> impl DoubleEndedIterator<Item = (u64, Duration)> {
        let running = self.restoration.is_none().then(|| self.leases.by_timer());
        running
            .into_iter()
            .flatten()
            .map(|lease| (lease.timer, Duration::from_millis(lease.millis)))
    }

    fn timer_command(timer: u64) -> Vec<u8> {
        update::encode(&["expire", &timer.to_string()])
    }

    fn read(&self, query: &str) -> Answer {
        Answer::text(self.read_into(query))
    }

    fn read_frame(&self, query: &str) -> Vec<u8> {
        self.read_into(query)
    }

    fn write_snapshot(&self, from: &mut Vec<u8>, end: usize, out: &mut Vec<u8>) -> bool {
        self.write_chunk(from, end, out)
    }

    fn restore(snapshot: &[u8]) -> Option<Self> {
        Self::read_snapshot(snapshot)
    }

    fn restore_part(&mut self, snapshot: &[u8], at: usize, size: usize) -> Option<usize> {
        self.read_chunk(snapshot, at, size)
    }

    fn size(&self) -> (u64, u64) {
        (self.pairs.len() as u64, self.size as u64)
    }
}

#[cfg(test)]
mod tests {
    mod revisions;
    mod updates;

    use super::*;
    use crate::pairs::STEPS;
    use crate::replica::state_machine::snapshot_of;

    const ORIGIN: Origin = Origin {
        index: 0,
        server: 0,
    };

    fn execute(store: &mut KeyValue, line: &str) -> String {
        match KeyValue::parse(line.as_bytes(), 100) {
            Ok(Request::Command(command)) => match store.apply(ORIGIN, &command) {
                Reply::Client(line) => line.into_owned(),
                Reply::None | Reply::AllClients(_) | Reply::Delivered => panic!("{line}"),
            },
            Ok(Request::Read(_, query)) => store.read(&query).head,
            Err(error) => error,
        }
    }

    #[test]
    fn commands_return_their_replies() {
        let mut store = KeyValue::default();
        for (line, reply) in [
            ("get a", "none"),
            ("put a one two", "ok"),
            ("get a", "value one two"),
            ("cas a one 2", "differs"),
            ("cas a one%20two 2", "ok"),
            ("cas a - 3", "differs"),
            ("cas b - -", "ok"),
            ("get b", "value -"),
            ("put %00%ff %0a", "ok"),
            ("get %00%FF", "value %0a"),
            ("put ab x y", "ok"),
            ("scan a", "pairs 2 of 2 a 2 ab x%20y"),
            ("scan a a", "pairs 1 of 1 ab x%20y"),
            ("scan", "pairs 4 of 4 %00%ff %0a a 2 ab x%20y b -"),
            ("delete a", "ok"),
            ("delete a", "none"),
            ("scan c", "pairs 0 of 0"),
            ("scan %00%ff", "pairs 1 of 1 %00%ff %0a"),
            ("put %ff%ff 1", "ok"),
            ("scan %ff", "pairs 1 of 1 %ff%ff 1"),
            ("scan a b", "pairs 0 of 0"),
            ("scan b a", "pairs 1 of 1 b -"),
        ] {
            assert_eq!(execute(&mut store, line), reply, "{line}");
        }
        let snapshot = snapshot_of(&store);
        let restored = KeyValue::restore(snapshot.as_bytes()).expect("it is one");
        assert_eq!(snapshot_of(&restored), snapshot);
        assert_eq!(restored.size(), store.size());
        assert!(KeyValue::restore(&snapshot.as_bytes()[..snapshot.len() - 1]).is_none());
    }

    #[test]
    fn snapshot_is_written_in_parts_while_the_store_changes() {
        let mut store = KeyValue::default();
        for i in 0..300 {
            store.apply(ORIGIN, format!("put k{i} {i}").as_bytes());
        }
        store.apply(ORIGIN, b"put k7 %00%ff and more than a few letters");
        let whole = snapshot_of(&store);
        let before = store.clone();
        let mut from = Vec::new();
        let mut parts = Vec::new();
        let mut count = 1;
        while !before.write_snapshot(&mut from, parts.len() + 100, &mut parts) {
            store.apply(ORIGIN, format!("put k{count} changed").as_bytes());
            store.apply(ORIGIN, format!("delete k{}", 2 * count).as_bytes());
            count += 1;
        }
        assert!(count > 20, "{count}");
        let restored = KeyValue::restore(&parts).expect("it is one");
        assert_eq!(snapshot_of(&restored), whole);
        assert_eq!(restored.size(), before.size());
        assert_eq!(
            KeyValue::restore(whole.as_bytes()).map(|store| store.size),
            Some(before.size)
        );
    }

    #[test]
    fn log_has_bytes_instead_of_escapes() {
        let bytes = "%00".repeat(20);
        for (line, command) in [
            ("put a%41 b c", &b"put aA \n3 b c"[..]),
            ("put a %25 b", b"put a \n3 % b"),
            ("cas a %2d %2d", b"cas a \n1 - \n1 -"),
            ("cas a - %2d", b"cas a - \n1 -"),
            (
                &format!("delete {bytes}"),
                b"delete \n20 \0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0",
            ),
        ] {
            let parsed = KeyValue::parse(line.as_bytes(), 40).expect("it is valid");
            assert_eq!(parsed, Request::Command(command.into()), "{line}");
        }
    }

    #[test]
    fn command_fits_if_its_line_does() {
        let line = format!("put a %00{}", "x".repeat(20));
        let parse = |most| KeyValue::parse(line.as_bytes(), most);
        assert!(parse(line.len() - 1).is_err());
        assert_eq!(
            parse(line.len()),
            Ok(Request::Command(line.as_bytes().into()))
        );
        let bytes = format!("put a \n21 \0{}", "x".repeat(20)).into_bytes();
        assert_eq!(parse(bytes.len()), Ok(Request::Command(bytes.into())));
    }

    #[test]
    fn hyphen_stays_a_value_in_escaped_text() {
        let Ok(Request::Command(command)) = KeyValue::parse(b"cas a %2d %00", 40) else {
            panic!("it is a command");
        };
        assert_eq!(to_text(&command), "cas a %2d %00");
    }

    /// Reads all pairs page by page, as clients do, and counts the work instead of the time.
    #[test]
    fn page_costs_what_it_returns() {
        let mut store = KeyValue::default();
        let count = 300_000;
        for i in 0..count {
            store.apply(ORIGIN, format!("put k{i:07} v").as_bytes());
        }
        let mut after = String::new();
        let mut seen = 0;
        let mut pages = 0;
        STEPS.set(0);
        while seen < count {
            let before = STEPS.get();
            let page = store.read(&format!("scan k {after}")).head;
            let words: Vec<_> = page.split(' ').collect();
            let returned: usize = words[1].parse().expect("a number");
            let of: usize = words[3].parse().expect("a number");
            assert_eq!(of, count - seen, "all keys that remain");
            let steps = STEPS.get() - before;
            assert!(
                steps < returned + returned / 8 + 20,
                "{steps} for {returned}"
            );
            seen += returned;
            pages += 1;
            after = words[words.len() - 2].into();
        }
        assert_eq!(after, format!("k{:07}", count - 1));
        assert!(pages > 40, "{pages}");
    }

    #[test]
    fn frames_contain_unescaped_bytes() {
        for (line, frame) in [
            ("ok", &b"ok"[..]),
            ("none", b"none"),
            ("value ", b"value 0-"),
            ("value a  b%0a%ff", b"value 6-a  b\n\xff"),
            ("pairs 0 of 0", b"pairs 0 of 0"),
            ("pairs 2 of 3 a%20 x b ", b"pairs 2 of 3 2-a  1-x 1-b 0-"),
            ("error value %", b"error value %"),
        ] {
            assert_eq!(KeyValue::frame(line), frame, "{line}");
        }
    }

    #[test]
    fn invalid_commands_list_the_valid_ones() {
        for line in [
            "",
            "put",
            "put a",
            "get",
            "get a b",
            "cas a b",
            "delete",
            "scan a b c",
            "incr a",
            "get %",
        ] {
            assert!(
                KeyValue::parse(line.as_bytes(), 100).is_err_and(|e| e.contains(EXPECTED)),
                "{line:?}"
            );
        }
        assert!(KeyValue::parse(b"put a 123456789", 10).is_err());
    }
}
