//! An agent's settings as one line, for operators' commands and for the cluster metadata: `stock
//! type=kv voters=3 shards=4 without=scan`.

use crate::composition::AgentSpec;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt::{self, Write};
use core::str::FromStr;

/// Percent-encodes a string, so that it contains no space, `=` or `,`.
pub(crate) fn escape(text: &str) -> String {
    let mut word = String::new();
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"-_.".contains(&byte) {
            word.push(byte.into());
        } else {
            // Writing to a string never fails.
            let _ = write!(word, "%{byte:02X}");
        }
    }
    word
}

pub(crate) fn unescape(word: &str) -> Option<String> {
    let mut parts = word.split('%');
    let mut bytes = Vec::from(parts.next()?);
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend(rest.bytes());
    }
    String::from_utf8(bytes).ok()
}

fn list(words: impl Iterator<Item = String>) -> String {
    words.collect::<Vec<_>>().join(",")
}

fn items<T, C: FromIterator<T>>(list: &str, read: impl Fn(&str) -> Option<T>) -> Option<C> {
    list.split_terminator(',').map(read).collect()
}

/// Prints the configuration as one line, which [`from_str`](FromStr) parses.
impl fmt::Display for AgentSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = escape(&self.name);
        let kind = escape(&self.kind);
        write!(f, "{name} type={kind} voters={}", self.voters)?;
        if let Some(shards) = self.shards {
            write!(f, " shards={shards}")?;
        }
        if !self.servers.is_empty() {
            let servers = list(self.servers.iter().map(u32::to_string));
            write!(f, " servers={servers}")?;
        }
        if !self.without.is_empty() {
            let without = list(self.without.iter().map(|word| escape(word)));
            write!(f, " without={without}")?;
        }
        if self.local_reads {
            f.write_str(" reads=local")?;
        }
        if !self.durable {
            f.write_str(" durable=false")?;
        }
        if self.by_chain {
            f.write_str(" by=chain")?;
        }
        for (name, value) in &self.attributes {
            write!(f, " attrs.{}={}", escape(name), escape(value))?;
        }
        for (name, targets) in &self.routes {
            let targets = list(targets.iter().map(|target| escape(target)));
            write!(f, " routes.{}={targets}", escape(name))?;
        }
        Ok(())
    }
}

impl AgentSpec {
    fn set(&mut self, word: &str) -> Option<()> {
        let (key, value) = word.split_once('=')?;
        match (key.split_once('.').unwrap_or((key, "")), value) {
            (("type", ""), _) => self.kind = unescape(value)?,
            (("voters", ""), _) => self.voters = value.parse().ok()?,
            (("shards", ""), _) => self.shards = Some(value.parse().ok()?),
            (("servers", ""), _) => self.servers = items(value, |id| id.parse().ok())?,
            (("without", ""), _) => self.without = items(value, unescape)?,
            (("reads", ""), "local") => self.local_reads = true,
            (("durable", ""), "false") => self.durable = false,
            (("by", ""), "chain") => self.by_chain = true,
            (("attrs", name), _) => drop(self.attributes.insert(unescape(name)?, unescape(value)?)),
            (("routes", name), _) => {
                self.routes.insert(unescape(name)?, items(value, unescape)?);
            }
            _ => return None,
        }
        Some(())
    }
}

impl FromStr for AgentSpec {
    type Err = String;

    fn from_str(line: &str) -> Result<Self, String> {
        let wrong = |word: &str| {
            let word = crate::agent::echo(word.as_bytes());
            format!("{word}: expected a name and settings, as in stock type=kv voters=3")
        };
        let (name, settings) = line.split_once(' ').ok_or_else(|| wrong(line))?;
        let mut spec = Self::new(&unescape(name).ok_or_else(|| wrong(name))?, "");
        for word in settings.split(' ') {
            spec.set(word).ok_or_else(|| wrong(word))?;
        }
        Ok(spec)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::{btree_map, btree_set, vec};
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn what_was_written_is_read(
            (name, kind, voters, shards) in any::<(String, String, u32, Option<u32>)>(),
            attributes in btree_map(".*", ".*", 0..3),
            routes in btree_map(".*", vec(".+", 0..3), 0..3),
            without in btree_set(".+", 0..3),
            servers in btree_set(any::<u32>(), 0..3),
            (local_reads, durable, by_chain) in any::<(bool, bool, bool)>(),
        ) {
            let spec = AgentSpec {
                name, kind, attributes, routes, voters, shards, without, servers, local_reads, durable,
                by_chain,
            };
            prop_assert_eq!(spec.to_string().parse(), Ok(spec));
        }

        #[test]
        fn reading_never_panics(line in "[a-z%=., 0-9é]*") {
            let _ = line.parse::<AgentSpec>();
        }
    }
}
