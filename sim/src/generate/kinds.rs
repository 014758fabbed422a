//! Finds the kind of a line or a message from its first words. This runs for every message, so it
//! reads and formats no more than those words.

use crate::engine::panics;
use crate::random::{Choice, Label};
use crate::wire;
use std::fmt;

/// See [`World::describe_to`](crate::engine::World::describe_to).
pub(super) type DescribeTo<'a> = &'a dyn Fn(&[u8], &mut dyn fmt::Write) -> bool;

/// Hashes the first word of a reply or an event, or the first two of a message, which begins with its protocol's
/// name. Numbers and ids do not count as words, but a name such as `p1a` does.
pub(super) fn of_line(line: &[u8], is_message: bool) -> Option<u64> {
    if is_message && wire::is_upkeep(line) {
        return None;
    }
    let mut rest = line;
    let first = next_word(&mut rest)?;
    let second = is_message.then(|| next_word(&mut rest)).flatten();
    Some(hash(first, second.unwrap_or(Label::EMPTY)))
}

fn next_word(rest: &mut &[u8]) -> Option<Label> {
    while let [first, ..] = **rest {
        let mut word = Label::EMPTY;
        let mut digits = 0;
        while let [byte, others @ ..] = *rest {
            *rest = others;
            match byte {
                b'0'..=b'9' => digits += 1,
                b'a'..=b'z' | b'A'..=b'Z' | b'-' | b'_' => {}
                _ => break,
            }
            word = word.and(*byte);
        }
        if first.is_ascii_alphabetic() && digits <= 1 {
            return Some(word);
        }
    }
    None
}

fn hash(first: Label, second: Label) -> u64 {
    Choice::seed(0).on_label(first).on_label(second).bits()
}

/// Hashes the first two capitalised words of a message's description, which in a derived `Debug` name
/// the type and its variant, or else the first word. `None` if the message has no description.
pub(super) fn of_message(body: &[u8], describe: DescribeTo<'_>) -> Option<u64> {
    let mut names = Names::default();
    // A decoder may panic on corrupted bytes, and a `Debug` when the sink has had enough.
    let outcome = panics::catch(|| describe(body, &mut names));
    let is_described = outcome.unwrap_or(names.second.is_some());
    names.end_word();
    let first = names.first.or(names.any).unwrap_or(Label::EMPTY);
    is_described.then(|| hash(first, names.second.unwrap_or(Label::EMPTY)))
}

/// A sink that refuses more text once it has seen two capitalised words.
#[derive(Default)]
struct Names {
    first: Option<Label>,
    second: Option<Label>,
    /// The first word that begins with a letter.
    any: Option<Label>,
    /// The current word's first byte, and its hash.
    word: Option<(u8, Label)>,
}

impl Names {
    fn end_word(&mut self) {
        match self.word.take() {
            Some((b'A'..=b'Z', word)) if self.first.is_none() => self.first = Some(word),
            Some((b'A'..=b'Z', word)) => _ = self.second.get_or_insert(word),
            Some((b'a'..=b'z' | 0x80.., word)) => _ = self.any.get_or_insert(word),
            Some(_) | None => {}
        }
    }
}

impl fmt::Write for Names {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let mut rest = text.as_bytes();
        while let [byte, others @ ..] = rest {
            rest = others;
            if let b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'_' | 0x80.. = byte {
                let (_, word) = self.word.get_or_insert((*byte, Label::EMPTY));
                *word = word.and(*byte);
            } else if self.word.is_some() {
                self.end_word();
            }
        }
        if self.second.is_some() {
            Err(fmt::Error)
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn of_words<'a>(mut words: impl Iterator<Item = &'a str>) -> Option<u64> {
        let first = Choice::seed(0).on(words.next()?);
        Some(first.on(words.next().unwrap_or_default()).bits())
    }

    #[test]
    fn a_description_may_unwrap_its_writes() {
        let describe = |_: &[u8], out: &mut dyn fmt::Write| {
            out.write_str("Message(Vote { term: 1 })").unwrap();
            true
        };
        assert_eq!(
            of_message(&[], &describe),
            of_words(["Message", "Vote"].into_iter())
        );
    }

    proptest! {
        #[test]
        fn a_line_has_the_kind_of_its_first_words(line in "[xY12 ,_-]{0,20}", is_message: bool) {
            let words = line.split([' ', ',']).filter(|word| {
                word.starts_with(char::is_alphabetic) && word.matches(char::is_numeric).count() <= 1
            });
            let expected = of_words(words.take(1 + usize::from(is_message)));
            prop_assert_eq!(of_line(line.as_bytes(), is_message), expected);
        }

        #[test]
        fn a_description_is_formatted_up_to_its_second_name(text in "x[xY1 (_]{0,30}") {
            let written = std::cell::Cell::new(0);
            let describe = |_: &[u8], out: &mut dyn fmt::Write| {
                written.set(text.chars().take_while(|each| out.write_char(*each).is_ok()).count());
                true
            };
            let words = text.split([' ', '(']);
            let names = words.clone().filter(|word| word.starts_with('Y'));
            let expected = of_words(names.clone()).or(of_words(words.take(1)));
            prop_assert_eq!(of_message(&[], &describe), expected);
            prop_assert!(names.count() < 3 || written.get() < text.len());
        }
    }
}
