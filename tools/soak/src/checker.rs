//! Checks the log of one incarnation (one run of a server), entry by entry and in bounded memory,
//! for those of the chat's guarantees (docs/reference/guarantees.md) that a single log can break.
//!
//! The simulator's checker cannot be used: it follows every link from both ends, which only the
//! simulator can see, and remembers each broadcast of a run. Here each message identifies its
//! broadcast, so that one position for each peer is enough.

use crate::payload::{self, Identity};
use std::hash::{DefaultHasher, Hasher};

/// The state of the checks on one incarnation's log.
#[derive(Clone, Debug)]
pub(crate) struct Checker {
    own: usize,
    incarnation: u32,
    peers: Vec<Peer>,
    digest: Digest,
    /// The number of gaps between the messages of the first `get`. They arrived before the watch
    /// began, so it is unknown whether a new session explains them.
    pub(crate) unwatched_gaps: u64,
}

/// The state kept for the entries of one server.
#[derive(Clone, Debug)]
struct Peer {
    /// The last broadcast that the server had accepted when this incarnation began: only later ones
    /// may arrive.
    baseline: (u32, u64),
    last: Option<(u32, u64)>,
    /// Whether a session began after the last entry.
    new_session: bool,
}

/// A digest of a log.
#[derive(Clone, Debug, Default)]
pub(crate) struct Digest {
    hasher: DefaultHasher,
    /// The number of entries.
    pub(crate) texts: u64,
    /// The size in bytes, with one separator for each entry.
    pub(crate) bytes: u64,
}

impl Digest {
    pub(crate) fn add(&mut self, text: &[u8]) {
        self.hasher.write(text);
        self.hasher.write_u8(b',');
        self.texts += 1;
        self.bytes += text.len() as u64 + 1;
    }

    /// Returns the hash of all entries.
    #[must_use]
    pub(crate) fn finish(&self) -> u64 {
        self.hasher.finish()
    }
}

impl Checker {
    /// Creates a checker for the log of one incarnation of server `own`. For every server,
    /// `baselines` has its incarnation and the number of its last accepted broadcast at the time
    /// when `own` started.
    #[must_use]
    pub(crate) fn new(own: usize, incarnation: u32, baselines: &[(u32, u64)]) -> Self {
        let peer = |&baseline: &(u32, u64)| Peer {
            baseline,
            last: None,
            new_session: false,
        };
        Self {
            own,
            incarnation,
            peers: baselines.iter().map(peer).collect(),
            digest: Digest::default(),
            unwatched_gaps: 0,
        }
    }

    pub(crate) fn up(&mut self, peer: usize) {
        if let Some(peer) = self.peers.get_mut(peer) {
            peer.new_session = true;
        }
    }

    #[must_use]
    pub(crate) fn digest(&self) -> &Digest {
        &self.digest
    }

    /// Returns the incarnation and number of a server's last entry.
    #[must_use]
    pub(crate) fn last(&self, server: usize) -> Option<(u32, u64)> {
        self.peers[server].last
    }

    /// Checks the next entry. `watched` is whether earlier starts of sessions were reported.
    /// `issued` returns how many broadcasts an incarnation was asked for so far, or `None` if there
    /// is no such incarnation.
    ///
    /// # Errors
    /// The property that the entry breaks, and how.
    pub(crate) fn check_entry(
        &mut self,
        text: &[u8],
        watched: bool,
        issued: impl Fn(usize, u32) -> Option<u64>,
    ) -> Result<Identity, String> {
        self.digest.add(text);
        let Some(entry) = payload::parse(text).filter(|entry| entry.server < self.peers.len())
        else {
            let shown = String::from_utf8_lossy(&text[..text.len().min(80)]).into_owned();
            return Err(format!("1 no creation: {shown:?} was never broadcast"));
        };
        let Identity {
            server,
            incarnation,
            number,
        } = entry;
        if number == 0 || issued(server, incarnation).is_none_or(|most| number > most) {
            return Err(format!("1 no creation: {entry:?} was never broadcast"));
        }
        let peer = &mut self.peers[server];
        let now = (incarnation, number);
        let before = peer.last.replace(now);
        let new_session = std::mem::take(&mut peer.new_session);
        if server == self.own {
            let next = before.map_or(1, |(_, last)| last + 1);
            if now != (self.incarnation, next) {
                return Err(format!("5 own messages: {entry:?} instead of {next}"));
            }
            return Ok(entry);
        }
        if now <= peer.baseline {
            return Err(format!(
                "8 empty log: {entry:?} was sent before this incarnation"
            ));
        }
        let Some(before) = before else {
            return Ok(entry);
        };
        if now == before {
            return Err(format!("2 no duplication: {entry:?} twice"));
        }
        if now < before {
            let rule = if incarnation < before.0 {
                "4 incarnations"
            } else {
                "3 FIFO"
            };
            return Err(format!("{rule} in order: {entry:?} after {before:?}"));
        }
        if now != (before.0, before.1 + 1) && !new_session {
            if watched {
                return Err(format!(
                    "3 FIFO, 6 validity: {entry:?} after {before:?} in one session"
                ));
            }
            self.unwatched_gaps += 1;
        }
        Ok(entry)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BASELINES: [(u32, u64); 3] = [(0, 0), (0, 0), (4, 10)];

    /// Checks a log of (server, incarnation, number) as that of incarnation 0 of server 0. A new
    /// session begins before entry `up_before`.
    fn check_log(log: &[(usize, u32, u64)], up_before: Option<usize>) -> Result<(), String> {
        let mut checker = Checker::new(0, 0, &BASELINES);
        for (i, &(server, incarnation, number)) in log.iter().enumerate() {
            if up_before == Some(i) {
                checker.up(server);
            }
            let identity = Identity {
                server,
                incarnation,
                number,
            };
            let mut text = Vec::new();
            payload::push(&mut text, identity, 5);
            checker.check_entry(&text, true, |_, incarnation| {
                (incarnation <= 5).then_some(100)
            })?;
        }
        Ok(())
    }

    #[test]
    fn correct_log_passes() {
        let log = [(0, 0, 1), (1, 0, 4), (2, 4, 11), (1, 0, 5), (0, 0, 2)];
        assert_eq!(check_log(&log, None), Ok(()));
        assert_eq!(check_log(&[(1, 0, 4), (1, 0, 9)], Some(1)), Ok(()));
        assert_eq!(check_log(&[(1, 0, 4), (1, 1, 3)], Some(1)), Ok(()));
    }

    #[test]
    fn wrong_logs_break_their_properties() {
        for (log, property) in [
            (&[(1, 0, 101)][..], "1 "),
            (&[(1, 6, 1)], "1 "),
            (&[(7, 0, 1)], "1 "),
            (&[(1, 0, 1), (1, 0, 1)], "2 "),
            (&[(1, 0, 2), (1, 0, 1)], "3 FIFO in"),
            (&[(1, 0, 1), (1, 0, 3)], "3 FIFO, 6"),
            (&[(1, 0, 1), (1, 1, 1)], "3 FIFO, 6"),
            (&[(1, 1, 1), (1, 0, 9)], "4 "),
            (&[(0, 0, 2)], "5 "),
            (&[(0, 0, 1), (0, 0, 3)], "5 "),
            (&[(2, 4, 10)], "8 "),
            (&[(2, 3, 50)], "8 "),
        ] {
            let error = check_log(log, None).unwrap_err();
            assert!(error.starts_with(property), "{log:?}: {error}");
        }
        let mut checker = Checker::new(0, 0, &BASELINES);
        let result = checker.check_entry(b"1.0.1.3:ab", true, |_, _| Some(9));
        assert!(result.unwrap_err().starts_with("1 "));
    }

    #[test]
    fn different_logs_have_different_digests() {
        let digest = |texts: &[&str]| {
            let mut digest = Digest::default();
            texts.iter().for_each(|text| digest.add(text.as_bytes()));
            digest.finish()
        };
        assert_eq!(digest(&["a", "b"]), digest(&["a", "b"]));
        for other in [&["b", "a"][..], &["a"], &["a", "b", "b"], &["ab"]] {
            assert_ne!(digest(&["a", "b"]), digest(other));
        }
    }
}
