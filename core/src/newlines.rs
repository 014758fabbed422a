//! Checks for newlines. For texts of usual length this takes a third of the instructions of `memchr`.

/// A few vector instructions, since it has a fixed length and no early exit.
#[inline(always)]
fn any<const N: usize>(piece: &[u8; N]) -> bool {
    piece.iter().fold(false, |any, byte| any | (*byte == b'\n'))
}

/// Returns whether there is a newline.
#[inline(always)]
pub(crate) fn has_newline(bytes: &[u8]) -> bool {
    /// The last piece may overlap the one before.
    #[inline(always)]
    fn in_pieces<const N: usize>(bytes: &[u8]) -> bool {
        let (pieces, rest) = bytes.as_chunks::<N>();
        for piece in pieces {
            if any(piece) {
                return true;
            }
        }
        !rest.is_empty() && bytes.last_chunk::<N>().is_some_and(any)
    }
    match bytes.len() {
        64.. => in_pieces::<64>(bytes),
        16.. => in_pieces::<16>(bytes),
        _ => bytes.contains(&b'\n'),
    }
}

/// Copies the first and the last `N` bytes, which are all of up to twice as many. Returns whether no newline
/// is among them.
#[inline(always)]
pub(crate) fn copy_ends<const N: usize>(from: &[u8], to: &mut [u8]) -> bool {
    let (Some(&first), Some(&last)) = (from.first_chunk::<N>(), from.last_chunk::<N>()) else {
        return false;
    };
    to[..N].copy_from_slice(&first);
    to[from.len() - N..][..N].copy_from_slice(&last);
    !(any(&first) | any(&last))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newline_is_found_at_every_position() {
        for length in 0..200 {
            let mut text = std::vec![b'x'; length];
            assert!(!has_newline(&text));
            for at in 0..length {
                text[at] = b'\n';
                assert!(has_newline(&text), "{at} of {length}");
                text[at] = b'x';
            }
        }
    }
}
