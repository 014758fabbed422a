//! Messages that contain their identity, so that every entry of a log tells which broadcast it is.

use std::io::Write;

/// A broadcast: its server, the server's incarnation (from 0), and its number in that (from 1).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Identity {
    pub(crate) server: usize,
    pub(crate) incarnation: u32,
    pub(crate) number: u64,
}

/// Returns the byte at `at` of a message's padding, which depends on the message's identity.
fn padding_byte(identity: Identity, at: usize) -> u8 {
    let mix =
        identity.number * 31 + u64::from(identity.incarnation) * 17 + identity.server as u64 * 7;
    b'a' + ((mix + at as u64 * 3) % 26) as u8
}

/// Appends the payload of `identity` with `length` bytes of padding. It has no comma and no blank.
pub(crate) fn push(out: &mut Vec<u8>, identity: Identity, length: usize) {
    let Identity {
        server,
        incarnation,
        number,
    } = identity;
    // Writing to a vector never fails.
    let _ = write!(out, "{server}.{incarnation}.{number}.{length}:");
    out.extend((0..length).map(|at| padding_byte(identity, at)));
}

/// Returns the identity in a message, or `None` if the message is not exactly what [`push`] writes.
#[must_use]
pub(crate) fn parse(text: &[u8]) -> Option<Identity> {
    let colon = text.iter().position(|&byte| byte == b':')?;
    let mut fields = std::str::from_utf8(&text[..colon]).ok()?.split('.');
    let identity = Identity {
        server: fields.next()?.parse().ok()?,
        incarnation: fields.next()?.parse().ok()?,
        number: fields.next()?.parse().ok()?,
    };
    let length: usize = fields.next()?.parse().ok()?;
    let padding = &text[colon + 1..];
    let whole = fields.next().is_none()
        && padding.len() == length
        && padding
            .iter()
            .enumerate()
            .all(|(at, &byte)| byte == padding_byte(identity, at));
    whole.then_some(identity)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_round_trip_and_damaged_ones_do_not() {
        let identity = Identity {
            server: 3,
            incarnation: 2,
            number: 77,
        };
        let mut text = Vec::new();
        push(&mut text, identity, 40);
        assert_eq!(parse(&text), Some(identity));
        for end in 0..text.len() {
            assert_eq!(parse(&text[..end]), None);
        }
        for at in 0..text.len() {
            let mut other = text.clone();
            other[at] ^= 1;
            assert_ne!(parse(&other), Some(identity), "{at}");
        }
        assert_eq!(parse(&[&text[..], b"x"].concat()), None);
    }
}
