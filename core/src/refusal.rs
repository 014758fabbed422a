//! Why a server can't run with its stored records.

use crate::config::MAX_SERVERS;
use alloc::format;
use alloc::string::String;

/// Holds the reason, if any, why a protocol [refuses to start](crate::Protocol::refusal) with its
/// recovered records. The reason never quotes stored data.
///
/// A release may store records that earlier releases can't read and must not skip. Such records
/// begin with `@`, the release and a space, as in `@0.3.0 …`, so that an earlier release can tell
/// the operator which release is required.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Refusal {
    reason: Option<String>,
    /// The smallest grid in which all records can be read, if that is the reason.
    servers: u32,
}

impl Refusal {
    /// Returns the reason.
    #[must_use]
    pub fn reason(&self) -> Option<&str> {
        self.reason.as_deref()
    }

    /// Records a reason not to start, unless one is already recorded.
    pub fn refuse(&mut self, reason: impl Into<String>) {
        self.reason.get_or_insert_with(|| reason.into());
    }

    /// Refuses to start because a record can't be read in a grid of `servers` servers. `reads`
    /// returns whether a grid of a given size could read the record, so that the reason can name
    /// the size required.
    pub fn refuse_record(&mut self, record: &[u8], servers: u32, reads: impl Fn(u32) -> bool) {
        if let Some(release) = release_of(record) {
            let own = env!("CARGO_PKG_VERSION");
            self.reason = Some(format!(
                "the files need chatroom {release} or later, and this is {own}: start that release"
            ));
        } else if reads(MAX_SERVERS) {
            let known = self.servers.max(servers);
            if self.reason.is_none() || self.servers > 0 && !reads(known) {
                self.servers = (known..=MAX_SERVERS).find(|n| reads(*n)).unwrap_or(known);
                self.reason = Some(format!(
                    "the files are from a grid of {} or more servers, and this grid has {servers}: \
                     start the server with the N that it had before",
                    self.servers
                ));
            }
        } else {
            self.refuse(
                "the files have a record that this release cannot read: start the server with the \
                 program that wrote them",
            );
        }
    }
}

/// Returns the release that a record needs, if it names one.
fn release_of(record: &[u8]) -> Option<&str> {
    let release = record
        .strip_prefix(b"@")?
        .split(|byte| *byte == b' ')
        .next();
    let release = core::str::from_utf8(release?).ok()?;
    let is_release = |byte: u8| byte.is_ascii_digit() || byte == b'.';
    let valid = (1..=32).contains(&release.len()) && release.bytes().all(is_release);
    valid.then_some(release)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_say_what_is_needed() {
        let mut refusal = Refusal::default();
        refusal.refuse_record(b"a 1", 1, |n| n >= 2);
        refusal.refuse_record(b"a 4", 1, |n| n >= 5);
        refusal.refuse_record(b"a 2", 1, |n| n >= 3);
        let reason = refusal.reason().unwrap_or_default();
        assert!(
            reason.contains("a grid of 5 or more servers, and this grid has 1"),
            "{reason}"
        );
        refusal.refuse_record(b"@0.3.0 x", 1, |_| false);
        let reason = refusal.reason().unwrap_or_default();
        assert!(
            reason.starts_with("the files need chatroom 0.3.0 or later"),
            "{reason}"
        );
        for record in [&b"@secret x"[..], b"@ x", b"x", b"\xff"] {
            let mut refusal = Refusal::default();
            refusal.refuse_record(record, 1, |_| false);
            let reason = refusal.reason().unwrap_or_default();
            assert!(reason.starts_with("the files have a record"), "{reason}");
        }
    }
}
