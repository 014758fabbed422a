//! Messages that contain their sender and number, and the check of a log of such messages.

use crate::Res;

/// The minimum length of a message.
pub(crate) const SHORTEST: usize = 12;

/// Returns the length of the message with this number. Lengths vary by up to half of their `mean`,
/// as real ones do: equal lengths would make every branch in a server predictable.
pub(crate) fn length(number: usize, mean: usize) -> usize {
    let spread = (mean / 2).min(mean - SHORTEST);
    fastrand::Rng::with_seed(number as u64).usize(mean - spread..=mean + spread)
}

/// Returns `count` broadcasts of `speaker`, numbered from `first`, with `bytes` on average.
pub(crate) fn broadcasts(speaker: usize, first: usize, count: usize, bytes: usize) -> Vec<u8> {
    let mut lines = Vec::with_capacity(count * (bytes + 11));
    for number in first..first + count {
        lines.extend_from_slice(b"broadcast ");
        let begin = lines.len();
        lines.extend_from_slice(format!("{speaker:03}.{number:08}").as_bytes());
        lines.resize(begin + length(number, bytes), b'x');
        lines.push(b'\n');
    }
    lines
}

/// Checks that a reply to `get` has exactly `per[speaker]` messages of each sender, whole and in
/// order.
pub(crate) fn check(reply: &[u8], per: &[usize], bytes: usize) -> Res<()> {
    let mut next = vec![0; per.len()];
    let padding = vec![b'x'; 2 * bytes];
    let mut rest = reply.strip_prefix(b"messages ").ok_or("no answer to get")?;
    while !rest.is_empty() {
        let end = memchr::memchr(b',', rest).unwrap_or(rest.len());
        let text = &rest[..end];
        rest = rest.get(end + 1..).unwrap_or(&[]);
        let head = std::str::from_utf8(text.get(..SHORTEST).ok_or("a truncated text")?)?;
        let (speaker, number) = head
            .split_once('.')
            .ok_or("a text without a valid sender")?;
        let speaker: usize = speaker.parse()?;
        let number: usize = number.parse()?;
        let expected = length(number, bytes);
        if text[SHORTEST..] != padding[SHORTEST..expected] {
            return Err(format!(
                "a text of {} bytes instead of {expected}, or with other content",
                text.len()
            )
            .into());
        }
        let due = next
            .get_mut(speaker)
            .ok_or("a text without a valid sender")?;
        if *due != number {
            return Err(format!("text {number} of {speaker} instead of {due}").into());
        }
        *due += 1;
    }
    if next != per {
        return Err(format!("{next:?} texts instead of {per:?}").into());
    }
    Ok(())
}
