//! The spaces by which Python's workers and clients mark JSON: those before a colon, and those at
//! the start of a call's arguments. They must reach other workers, but not people or their scripts.

use alloc::borrow::Cow;
use alloc::string::String;

/// Removes the marks from JSON. Everything else keeps its spelling, so no number is rounded.
#[must_use]
pub fn without_marks(json: &str) -> Cow<'_, str> {
    let json = json.trim_start_matches(' ');
    if !json.contains(" :") {
        return json.into();
    }
    let mut plain = String::with_capacity(json.len());
    let mut in_string = false;
    let mut is_escaped = false;
    for character in json.chars() {
        match character {
            _ if is_escaped => is_escaped = false,
            '\\' => is_escaped = true,
            '"' => in_string = !in_string,
            ':' if !in_string => plain.truncate(plain.trim_end_matches(' ').len()),
            _ => {}
        }
        plain.push(character);
    }
    plain.into()
}
