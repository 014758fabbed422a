//! Fits text into the columns of a terminal.

use unicode_width::UnicodeWidthChar;

/// The width of a report, unless its format has one.
pub(super) const DEFAULT_WIDTH: usize = 100;

pub(super) fn width(text: &str) -> usize {
    text.chars().map(char_width).sum()
}

fn char_width(character: char) -> usize {
    character.width().unwrap_or(1)
}

/// Returns the length in bytes of as many of the characters as fit.
fn fitting(characters: impl Iterator<Item = char>, columns: usize) -> usize {
    let mut used = 0;
    let fits = |character: &char| {
        used += char_width(*character);
        used <= columns
    };
    characters.take_while(fits).map(char::len_utf8).sum()
}

/// Replaces all but the `first` and the `last` columns by `…`, if that saves any.
pub(super) fn elide(text: &str, first: usize, last: usize) -> String {
    if width(text) <= first + 1 + last {
        return text.into();
    }
    let head = &text[..fitting(text.chars(), first)];
    let tail = &text[text.len() - fitting(text.chars().rev(), last)..];
    format!("{head}…{tail}")
}

/// Returns `label` and `text`, which begins on the label's line and continues on indented ones.
pub(super) fn wrap(label: &str, mut text: &str, columns: usize) -> String {
    const INDENT: &str = "    ";
    /// Even a line that its label fills gets this much of the text.
    const MIN_ROOM: usize = 8;
    let mut lines = label.to_owned();
    let mut room = columns.saturating_sub(width(label));
    loop {
        let end = fitting(text.chars(), room.max(MIN_ROOM));
        if end == text.len() {
            return lines + text;
        }
        let space = text.as_bytes()[..=end]
            .iter()
            .rposition(|byte| *byte == b' ');
        let (line, rest) = text.split_at(space.filter(|space| *space > 0).unwrap_or(end));
        lines.extend([line, "\n", INDENT]);
        text = rest.trim_start();
        room = columns.saturating_sub(INDENT.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_wraps_at_spaces_and_else_at_the_margin() {
        assert_eq!(wrap("a: ", "one two six", 14), "a: one two six");
        assert_eq!(
            wrap("a: ", "one two six ten", 14),
            "a: one two six\n    ten"
        );
        assert_eq!(wrap("a: ", "一二三四五六七", 14), "a: 一二三四五\n    六七");
    }

    #[test]
    fn the_middle_is_elided_by_its_width() {
        assert_eq!(elide("abcde", 2, 2), "abcde");
        assert_eq!(elide("一二三四五", 3, 2), "一…五");
    }
}
