//! Splits a stream into lines, and truncates each to the part that is inspected.

use smol::io::{AsyncBufReadExt, AsyncReadExt};
use std::io;

/// How many bytes at the start of each line are kept. The rest is dropped.
pub(crate) const KEPT: usize = 240;
/// The maximum length of a line, in bytes; `next_line` splits a longer one. Only the complete log
/// of a replicated chat room is longer than a few messages.
const MAX_LINE: u64 = 16 << 20;

/// The incomplete line at the end of a stream.
#[derive(Debug, Default)]
pub(crate) struct Lines {
    begun: Vec<u8>,
}

impl Lines {
    /// Calls `each` with the beginning of every line that is completed by `bytes`.
    pub(crate) fn read(&mut self, mut bytes: &[u8], mut each: impl FnMut(&[u8])) {
        while let Some(end) = memchr::memchr(b'\n', bytes) {
            let line = &bytes[..end];
            bytes = &bytes[end + 1..];
            if self.begun.is_empty() {
                each(&line[..line.len().min(KEPT)]);
            } else {
                self.keep(line);
                each(&self.begun);
                self.begun.clear();
            }
        }
        self.keep(bytes);
    }

    fn keep(&mut self, bytes: &[u8]) {
        let room = KEPT - self.begun.len();
        self.begun
            .extend_from_slice(&bytes[..bytes.len().min(room)]);
    }
}

/// Returns at most `most` bytes from the beginning of a text, with an ellipsis if there is more.
pub(crate) fn excerpt(text: &str, most: usize) -> String {
    if text.len() <= most {
        return text.to_owned();
    }
    let mut end = most;
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    format!("{}…", &text[..end])
}

/// Reads a line without its newline. Returns false at the end of the stream.
pub(crate) async fn next_line(
    from: &mut (impl AsyncBufReadExt + Unpin),
    line: &mut Vec<u8>,
) -> io::Result<bool> {
    line.clear();
    let count = (&mut *from).take(MAX_LINE).read_until(b'\n', line).await?;
    line.pop_if(|last| *last == b'\n');
    Ok(count > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_assembled_from_any_pieces() {
        let text = format!("one\n\n{}\nrest", "x".repeat(KEPT + 9));
        let whole = vec!["one".to_owned(), String::new(), "x".repeat(KEPT)];
        for size in [1, 2, 3, 7, 1000] {
            let mut lines = Lines::default();
            let mut found = Vec::new();
            for chunk in text.as_bytes().chunks(size) {
                lines.read(chunk, |line| {
                    found.push(String::from_utf8_lossy(line).into_owned())
                });
            }
            assert_eq!(found, whole, "{size}");
            assert_eq!(lines.begun, b"rest");
        }
    }

    #[test]
    fn an_excerpt_ends_between_characters() {
        assert_eq!(excerpt("äöü", 6), "äöü");
        assert_eq!(excerpt("äöü", 5), "äö…");
    }
}
