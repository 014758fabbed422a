//! Escapes untrusted text for a terminal, so that it cannot affect anything around it.

use std::fmt::Write;

/// Returns `text` with tabs as spaces, and the characters that `needs_escape` selects as escapes.
pub(crate) fn escape_untrusted(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '\t' => shown.push(' '),
            _ if needs_escape(character) => {
                let _ = write!(shown, "{}", character.escape_unicode());
            }
            _ => shown.push(character),
        }
    }
    shown
}

/// Like [`escape_untrusted`], for a line of JSON, which keeps its meaning.
pub(crate) fn escape_json(line: &str) -> String {
    let mut shown = String::with_capacity(line.len());
    for character in line.chars() {
        // Only a tab can be outside a string.
        if character != '\t' && needs_escape(character) {
            for unit in character.encode_utf16(&mut [0; 2]) {
                let _ = write!(shown, "\\u{unit:04x}");
            }
        } else {
            shown.push(character);
        }
    }
    shown
}

/// Returns whether a character controls a terminal, changes the text direction, or is one of the
/// invisible ones listed here. Zero-width joiners and emoji variation selectors are allowed.
fn needs_escape(character: char) -> bool {
    character.is_control()
        || matches!(character,
            '\u{ad}' | '\u{61c}' | '\u{115f}'..='\u{1160}' | '\u{180b}'..='\u{180f}'
            | '\u{200b}' | '\u{200e}'..='\u{200f}' | '\u{2028}'..='\u{202e}'
            | '\u{2060}'..='\u{206f}' | '\u{3164}' | '\u{feff}' | '\u{ffa0}'
            | '\u{fff9}'..='\u{fffb}' | '\u{e0000}'..='\u{e0fff}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped_and_text_is_kept() {
        assert_eq!(
            escape_untrusted("a\x1b[31m\u{202e}b\u{9b}\tc"),
            "a\\u{1b}[31m\\u{202e}b\\u{9b} c"
        );
        // Joined emoji, Hebrew and accents stay unchanged.
        let text = "👩\u{200d}💻 שלום e\u{301} <b>&amp;";
        assert_eq!(escape_untrusted(text), text);
    }
}
