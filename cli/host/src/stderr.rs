//! Writes errors to standard error, without revealing private keys or blocking the exit.

use std::io::{self, Write};

/// The number of bytes that a writable pipe accepts without blocking: POSIX's minimum `PIPE_BUF`.
const CHUNK: usize = 512;

/// Writes `bytes` to standard error and ignores errors.
pub fn print_error(bytes: &[u8]) {
    let _ = io::stderr().write_all(bytes);
}

/// Redacts PEM blocks in `text`. Users sometimes pass a file's contents instead of its name, and
/// errors quote the argument, which may be a private key.
pub(crate) fn without_keys(text: &str) -> String {
    let mut kept = String::new();
    let mut rest = text;
    while let Some((before, key)) = rest.split_once("-----BEGIN ") {
        kept += before;
        kept += "(the contents of a file)";
        let end = key.split_once("-----END ");
        rest = end
            .and_then(|(_, end)| end.split_once("-----"))
            .map_or("\n", |(_, rest)| rest);
    }
    kept + rest
}

/// Writes a program's final error to standard error, with PEM blocks redacted. Gives up if standard
/// error is a full pipe that nobody reads, because the program would otherwise never exit.
pub(crate) fn print_last_error(text: &str) {
    for chunk in without_keys(text).as_bytes().chunks(CHUNK) {
        if !is_writable() {
            return;
        }
        print_error(chunk);
    }
}

/// Waits up to two seconds for standard error to accept a [`CHUNK`]. Returns `false` on a timeout.
fn is_writable() -> bool {
    use rustix::event::{PollFd, PollFlags, Timespec, poll};
    let limit = Timespec {
        tv_sec: 2,
        tv_nsec: 0,
    };
    let stderr = io::stderr();
    // If the poll itself fails, let the caller try the write.
    poll(&mut [PollFd::new(&stderr, PollFlags::OUT)], Some(&limit)) != Ok(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_contain_no_keys() {
        let key = "-----BEGIN PRIVATE KEY-----\nsecret\n-----END PRIVATE KEY-----";
        for (text, expected) in [
            ("error: no key\n".to_owned(), "error: no key\n"),
            (
                format!("'{key}' found\n"),
                "'(the contents of a file)' found\n",
            ),
            (
                format!("{key}{key}"),
                "(the contents of a file)(the contents of a file)",
            ),
            (format!("'{}", &key[..30]), "'(the contents of a file)\n"),
        ] {
            assert_eq!(without_keys(&text), expected);
        }
    }
}
