//! Writes errors to standard error, without revealing private keys or blocking the exit.

use std::io::{self, Write};

/// How many bytes a pipe takes at once if it takes any.
const PIECE: usize = 512;

/// Writes `bytes` to standard error and ignores errors.
pub fn print_error(bytes: &[u8]) {
    let _ = io::stderr().write_all(bytes);
}

/// Replaces the contents of PEM files. People pass them in place of a file's name, and errors quote
/// the argument, which may be a private key.
pub(crate) fn without_keys(text: &str) -> String {
    let (mut kept, mut rest) = (String::new(), text);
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

/// Writes the last words of a program to standard error, unless that is a pipe that nobody reads: the
/// program would never end.
pub(crate) fn print_last_error(text: &str) {
    for piece in without_keys(text).as_bytes().chunks(PIECE) {
        if !takes_errors() {
            return;
        }
        print_error(piece);
    }
}

/// Waits at most two seconds until standard error takes a [`PIECE`].
#[cfg(unix)]
fn takes_errors() -> bool {
    use rustix::event::{PollFd, PollFlags, Timespec, poll};
    let limit = Timespec {
        tv_sec: 2,
        tv_nsec: 0,
    };
    let stderr = io::stderr();
    // If there is nothing to wait for, the write reports why.
    poll(&mut [PollFd::new(&stderr, PollFlags::OUT)], Some(&limit)) != Ok(0)
}

#[cfg(not(unix))]
const fn takes_errors() -> bool {
    true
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
