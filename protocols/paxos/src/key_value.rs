//! A key-value store: `put`, `get`, `cas`, `delete` and `scan`.

use crate::escape::{
    escape, escaped_len, last_word, next_word, push_word, split_word, to_text, unescape,
};
use crate::pairs::Pairs;
use crate::state_machine::{Answer, Consistency, Origin, Reply, Request, StateMachine, write_text};
use crate::value::{number, push_number};
use alloc::borrow::Cow;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::ControlFlow;

/// The maximum size of the store, in bytes of text. Beyond it the store is full, on all servers at the
/// same slot.
const MAX_SIZE: usize = 40 << 20;
/// The size at which the answer to a `scan` ends, in bytes.
const PAGE: usize = 64 << 10;
/// The part of an error that lists the valid commands.
const EXPECTED: &str = "expected put K V, get K, cas K OLD NEW, delete K or scan PREFIX";

/// Values by key, both arbitrary bytes: at most 40 MiB in escaped form.
///
/// A key is a word. In keys and values, `%XX` stands for any byte; a value may contain spaces.
/// Clients that send frames write both unescaped, after their lengths. `cas` replaces a value if it
/// equals OLD, where `-` means that there is none, and `%2d` is the value `-`.
#[derive(Clone, Debug, Default, Hash)]
pub struct KeyValue {
    pairs: Pairs,
    /// The size of all pairs in a snapshot that is text, in bytes.
    size: usize,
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
        let (name, mut rest) = split_word(command)?;
        let rest = &mut rest;
        let is_key = |key: &Cow<'_, [u8]>| !key.is_empty();
        match name {
            b"put" => Some(Self::Put(next_word(rest).filter(is_key)?, last_word(rest)?)),
            b"cas" => {
                let key = next_word(rest).filter(is_key)?;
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

    /// Returns its words, in which `None` stands for a missing value.
    const fn words(&self) -> [Option<&Cow<'a, [u8]>>; 3] {
        match self {
            Self::Put(key, value) => [Some(key), Some(value), None],
            Self::Cas(key, old, new) => [Some(key), old.as_ref(), Some(new)],
            Self::Delete(key) => [Some(key), None, None],
        }
    }

    /// Returns whether a word has `%XX`, so that it was copied.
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
                Some(word) if ***word == *b"-" => command.extend_from_slice(b"%2d"),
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

/// Returns the size of a pair in a snapshot that is text, including a space after each part.
fn size(key: &[u8], value: &[u8]) -> usize {
    escaped_len(key) + escaped_len(value) + 2
}

impl KeyValue {
    /// Returns the value of a key.
    #[must_use]
    pub fn get(&self, key: &[u8]) -> Option<&[u8]> {
        self.pairs.get(key).map(|value| &**value)
    }

    fn put(&mut self, key: &[u8], value: &[u8]) -> Reply {
        // Most puts fit whatever they replace, and search the store once.
        let more = size(key, value);
        if self.size + more > MAX_SIZE {
            let freed = self.get(key).map_or(0, |before| size(key, before));
            if self.size + more - freed > MAX_SIZE {
                return Reply::Client(format!("error {}", Self::FULL).into());
            }
        }
        self.size += more;
        if let Some(before) = self.pairs.insert(key, value.into()) {
            self.size -= size(key, &before);
        }
        Reply::Client("ok".into())
    }

    /// Returns `pairs COUNT of ALL K V K V …`: the pairs after the key `after` whose keys begin
    /// with `prefix`, as many as fit. Costs what it returns: the others are not visited.
    fn scan(&self, prefix: &[u8], after: Option<&[u8]>) -> String {
        let from = match after {
            // The next possible key.
            Some(after) if after >= prefix => [after, &[0]].concat(),
            Some(_) | None => prefix.to_vec(),
        };
        let end = match end_of(prefix) {
            Some(end) => self.pairs.rank(&end),
            None => self.pairs.len(),
        };
        let of = end.saturating_sub(self.pairs.rank(&from));
        let (mut text, mut count) = (String::new(), 0);
        self.pairs.visit(&from, |key, value| {
            if count == of || text.len() >= PAGE {
                return ControlFlow::Break(());
            }
            count += 1;
            for word in [key, value] {
                text.push(' ');
                escape(word, false, &mut text);
            }
            ControlFlow::Continue(())
        });
        format!("pairs {count} of {of}{text}")
    }
}

/// Returns the least key that is greater than all keys with this prefix, if there is one.
fn end_of(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte < u8::MAX)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end)
}

impl StateMachine for KeyValue {
    const WORD: &'static str = "kv";
    const FRAMES: bool = true;
    const REPLIES_FIRST: bool = true;
    const FULL: &'static str = "the store is full: delete some keys first";

    /// Writes each key and value as `LENGTH-BYTES`.
    fn frame(line: &str) -> Cow<'_, [u8]> {
        // How many words are copied unchanged, and how many words there are at most: a value may
        // contain spaces.
        let (plain, most) = match line.split_once(' ') {
            Some(("value", _)) => (1, 2),
            Some(("pairs", _)) => (4, usize::MAX),
            _ => return line.as_bytes().into(),
        };
        let mut frame = Vec::with_capacity(line.len());
        for (at, word) in line.splitn(most, ' ').enumerate() {
            if at > 0 {
                frame.push(b' ');
            }
            if at < plain {
                frame.extend_from_slice(word.as_bytes());
            } else {
                let bytes = unescape(word.as_bytes()).unwrap_or_default();
                frame.extend_from_slice(format!("{}-", bytes.len()).as_bytes());
                frame.extend_from_slice(&bytes);
            }
        }
        frame.into()
    }

    fn parse(line: &str, max_len: usize) -> Result<Request<'_>, String> {
        Self::parse_bytes(line.as_bytes(), max_len).map(Request::into_text)
    }

    fn parse_bytes(line: &[u8], max_len: usize) -> Result<Request<'_, [u8]>, String> {
        let change = Change::parse(line);
        // A line has %XX where the log has bytes.
        let command = match &change {
            Some(change) if change.has_escapes() => change.encode().into(),
            _ => Cow::Borrowed(line),
        };
        if command.len() > max_len {
            let length = command.len();
            return Err(format!(
                "a command of {length} bytes: expected at most {max_len}"
            ));
        }
        if change.is_some() {
            return Ok(Request::Command(command));
        }
        let line = to_text(line);
        let (word, rest) = line.split_once(' ').unwrap_or((&line, ""));
        let is_valid = match word {
            "get" => last_key(rest.as_bytes()).is_some(),
            "scan" => {
                let mut words = rest.split(' ');
                rest.split(' ').count() <= 2 && words.all(|w| unescape(w.as_bytes()).is_some())
            }
            _ => false,
        };
        if is_valid {
            return Ok(Request::Read(Consistency::Linearizable, line.into_owned()));
        }
        let echo: String = line.chars().take(40).collect();
        let hint = match line.contains('%') {
            true => "; a % must be followed by two hexadecimal digits, and %25 is a literal %",
            false => "",
        };
        Err(format!("{echo:?}: {EXPECTED}{hint}"))
    }

    fn apply(&mut self, origin: Origin, command: &str) -> Reply {
        self.apply_bytes(origin, command.as_bytes())
    }

    fn apply_bytes(&mut self, _: Origin, command: &[u8]) -> Reply {
        match Change::parse(command) {
            None => Reply::None,
            Some(Change::Put(key, value)) => self.put(&key, &value),
            Some(Change::Cas(key, old, new)) => match self.get(&key) == old.as_deref() {
                true => self.put(&key, &new),
                false => Reply::Client("differs".into()),
            },
            Some(Change::Delete(key)) => match self.pairs.remove(&key) {
                Some(value) => {
                    self.size -= size(&key, &value);
                    Reply::Client("ok".into())
                }
                None => Reply::Client("none".into()),
            },
        }
    }

    fn read(&self, query: &str) -> Answer {
        let (word, rest) = query.split_once(' ').unwrap_or((query, ""));
        if word == "scan" {
            let (prefix, after) = rest.split_once(' ').unwrap_or((rest, ""));
            let after = unescape(after.as_bytes()).filter(|after| !after.is_empty());
            let prefix = unescape(prefix.as_bytes()).unwrap_or_default();
            return Answer::text(self.scan(&prefix, after.as_deref()));
        }
        let value = unescape(rest.as_bytes()).and_then(|key| self.get(&key));
        let mut text = String::from(if value.is_some() { "value " } else { "none" });
        escape(value.unwrap_or_default(), true, &mut text);
        Answer::text(text)
    }

    fn snapshot(&self, text: &mut String) {
        write_text(self, text);
    }

    fn write_snapshot(&self, from: &mut Vec<u8>, end: usize, out: &mut Vec<u8>) -> bool {
        if from.is_empty() {
            push_number(out, self.pairs.len() as u64);
        }
        let first = core::mem::take(from);
        self.pairs.visit(&first, |key, value| {
            if out.len() >= end {
                *from = key.to_vec();
                return ControlFlow::Break(());
            }
            for word in [key, value] {
                push_word(word, out);
                out.push(b' ');
            }
            ControlFlow::Continue(())
        });
        from.is_empty()
    }

    fn restore(snapshot: &str) -> Option<Self> {
        Self::restore_bytes(snapshot.as_bytes())
    }

    fn restore_bytes(mut snapshot: &[u8]) -> Option<Self> {
        let (mut store, rest) = (Self::default(), &mut snapshot);
        for _ in 0..number(rest)? {
            let (key, value) = (next_word(rest)?, next_word(rest)?);
            if store.pairs.insert(&key, (*value).into()).is_some() {
                return None;
            }
            store.size += size(&key, &value);
        }
        rest.is_empty().then_some(store)
    }

    fn size(&self) -> (u64, u64) {
        (self.pairs.len() as u64, self.size as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pairs::STEPS;
    use crate::state_machine::snapshot_of;

    const ORIGIN: Origin = Origin {
        index: 0,
        server: 0,
    };

    fn execute(store: &mut KeyValue, line: &str) -> String {
        match KeyValue::parse(line, 100) {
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
        let restored = KeyValue::restore(&snapshot).expect("it is one");
        assert_eq!(snapshot_of(&restored), snapshot);
        assert_eq!(restored.size(), store.size());
        assert!(KeyValue::restore(&snapshot[..snapshot.len() - 1]).is_none());
    }

    #[test]
    fn snapshot_is_written_in_parts_while_the_store_changes() {
        let mut store = KeyValue::default();
        for i in 0..300 {
            store.apply(ORIGIN, &format!("put k{i} {i}"));
        }
        store.apply(ORIGIN, "put k7 %00%ff and more than a few letters");
        let (whole, before) = (snapshot_of(&store), store.clone());
        let (mut from, mut parts, mut count) = (Vec::new(), Vec::new(), 1);
        while !before.write_snapshot(&mut from, parts.len() + 100, &mut parts) {
            store.apply(ORIGIN, &format!("put k{count} changed"));
            store.apply(ORIGIN, &format!("delete k{}", 2 * count));
            count += 1;
        }
        assert!(count > 20, "{count}");
        let restored = KeyValue::restore_bytes(&parts).expect("it is one");
        assert_eq!(snapshot_of(&restored), whole);
        assert_eq!(restored.size(), before.size());
        assert_eq!(
            KeyValue::restore(&whole).map(|it| it.size),
            Some(before.size)
        );
    }

    #[test]
    fn log_has_bytes_instead_of_escapes() {
        let bytes = "%00".repeat(20);
        for (line, command) in [
            ("put a%41 b c", &b"put aA b%20c"[..]),
            ("put a %25 b", b"put a %25%20b"),
            ("cas a %2d %2d", b"cas a %2d %2d"),
            ("cas a - %2d", b"cas a - %2d"),
            (
                &format!("delete {bytes}"),
                b"delete \n20 \0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0",
            ),
        ] {
            let parsed = KeyValue::parse_bytes(line.as_bytes(), 40).expect("it is valid");
            assert_eq!(parsed, Request::Command(command.into()), "{line}");
        }
    }

    /// Reads all pairs page by page, as clients do, and counts the work instead of the time.
    #[test]
    fn page_costs_what_it_returns() {
        let mut store = KeyValue::default();
        let count = 300_000;
        for i in 0..count {
            store.apply(ORIGIN, &format!("put k{i:07} v"));
        }
        let (mut after, mut seen, mut pages) = (String::new(), 0, 0);
        STEPS.set(0);
        while seen < count {
            let before = STEPS.get();
            let page = store.read(&format!("scan k {after}")).head;
            let words: Vec<_> = page.split(' ').collect();
            let (returned, of): (usize, usize) = (
                words[1].parse().expect("a number"),
                words[3].parse().expect("a number"),
            );
            assert_eq!(of, count - seen, "all keys that remain");
            let steps = STEPS.get() - before;
            assert!(
                steps < returned + returned / 8 + 20,
                "{steps} for {returned}"
            );
            (seen, pages) = (seen + returned, pages + 1);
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
                KeyValue::parse(line, 100).is_err_and(|e| e.contains(EXPECTED)),
                "{line:?}"
            );
        }
        assert!(KeyValue::parse("put a 123456789", 10).is_err());
    }
}
