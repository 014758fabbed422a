//! Injects bugs into a chat server by altering the bytes that it reads from its peers.

use super::Defect;
use chatroom_machine::Conn;
use std::collections::BTreeMap;

/// The connections to other servers, and for each whether the last read ended within a line.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Links(BTreeMap<Conn, bool>);

impl Links {
    pub(super) fn insert(&mut self, conn: Conn) {
        self.0.insert(conn, false);
    }

    pub(super) fn remove(&mut self, conn: Conn) {
        self.0.remove(&conn);
    }

    pub(super) fn has(&self, conn: Conn) -> bool {
        self.0.contains_key(&conn)
    }

    /// Returns the bytes to pass to the server instead of `bytes`, or `None` to pass them
    /// unchanged.
    pub(super) fn read(&mut self, bug: Defect, conn: Conn, bytes: &[u8]) -> Option<Vec<u8>> {
        let within = self.0.get_mut(&conn)?;
        match bug {
            Defect::CutShort => {
                let mut altered = bytes.to_vec();
                if !altered.ends_with(b"\n") {
                    altered.push(b'\n');
                }
                Some(altered)
            }
            Defect::Twice => {
                let whole = !*within;
                *within = !bytes.ends_with(b"\n");
                let before = bytes.strip_suffix(b"\n")?;
                let start = before.iter().rposition(|byte| *byte == b'\n');
                let start = start.map(|at| at + 1).or(whole.then_some(0))?;
                let last = &bytes[start..];
                last.starts_with(b"msg ").then(|| [bytes, last].concat())
            }
            Defect::Gap => {
                let mut rest = bytes;
                if *within {
                    let end = rest.iter().position(|byte| *byte == b'\n');
                    let Some(end) = end else {
                        return Some(Vec::new());
                    };
                    rest = &rest[end + 1..];
                }
                let end = rest.iter().rposition(|byte| *byte == b'\n');
                let end = end.map_or(0, |end| end + 1);
                *within = end < rest.len();
                Some(rest[..end].to_vec())
            }
            Defect::LostWakeup | Defect::NeverSuspects => None,
        }
    }
}
