//! Reads messages from standard input line by line, for `say` and the plain chat.

use std::io::{self, BufRead, stdin};

/// The error for a line of standard input that can't be sent, with its line number.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct InvalidLine(String);

impl InvalidLine {
    pub(crate) fn new(number: usize, why: impl std::fmt::Display) -> Self {
        Self(format!("standard input, line {number}: {why}"))
    }

    /// Prints the error. The other lines are sent all the same.
    pub(crate) fn report(&self) {
        chatroom_host::output::print_error(format!("error: {}\n", self.0).as_bytes());
    }
}

/// Returns the lines of standard input, without their endings.
pub(crate) fn lines() -> impl Iterator<Item = io::Result<Result<String, InvalidLine>>> {
    let lines = stdin().lock().split(b'\n');
    (1..)
        .zip(lines)
        .map(|(number, line)| Ok(text(number, line?)))
}

fn text(number: usize, mut line: Vec<u8>) -> Result<String, InvalidLine> {
    line.pop_if(|last| *last == b'\r');
    // A byte order mark, as some editors write at the beginning of a file.
    let has_mark = number == 1 && line.starts_with("\u{feff}".as_bytes());
    let line = line.split_off(if has_mark { 3 } else { 0 });
    String::from_utf8(line).map_err(|error| {
        let at = error.utf8_error().valid_up_to();
        let byte = error.as_bytes()[at];
        let why = format!(
            "not sent, because its byte {} (0x{byte:02x}) is not UTF-8",
            at + 1
        );
        InvalidLine::new(number, why)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn odd_bytes_are_named() {
        let read = |number, line: &[u8]| text(number, line.to_vec()).map_err(|invalid| invalid.0);
        assert_eq!(read(1, b"\xef\xbb\xbfone\r"), Ok("one".to_owned()));
        assert_eq!(
            read(2, b"caf\xe9"),
            Err(
                "standard input, line 2: not sent, because its byte 4 (0xe9) is not UTF-8"
                    .to_owned()
            )
        );
    }
}
