//! A line of a story, such as `CALL -> OUTCOME; OUTCOME`, which gives up its least telling details
//! until it fits.

use crate::message::excerpt;
use crate::user::columns::{elide, width};
use std::fmt;

/// How telling a detail is, in ascending order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rank {
    /// A field that the run has not changed.
    Unchanged,
    /// What the story probably has in another place too.
    Echo,
    Field,
    Argument,
    Effect,
    /// It may be shortened, but is never left out.
    Essential,
}

/// A value, perhaps with a name.
#[derive(Clone, Debug)]
pub(super) struct Detail {
    label: String,
    value: String,
    pub(super) rank: Rank,
}

impl Detail {
    pub(super) fn new(label: impl Into<String>, value: &str, rank: Rank) -> Self {
        Self {
            label: label.into(),
            value: excerpt(&shorten_strings(value, 80)),
            rank,
        }
    }

    pub(super) fn width(&self) -> usize {
        width(&self.label) + width(&self.value)
    }
}

/// Fixed words around a list of details.
#[derive(Clone, Debug)]
pub(super) struct Part {
    open: String,
    details: Vec<Detail>,
    separator: &'static str,
    close: &'static str,
    is_partial: bool,
}

impl Part {
    pub(super) fn list(
        open: impl Into<String>,
        details: Vec<Detail>,
        separator: &'static str,
        close: &'static str,
    ) -> Self {
        Self {
            open: open.into(),
            details,
            separator,
            close,
            is_partial: false,
        }
    }

    pub(super) fn words(words: impl Into<String>) -> Self {
        Self::list(words, Vec::new(), "", "")
    }

    pub(super) fn value(words: impl Into<String>, value: &str, rank: Rank) -> Self {
        Self::list(words, vec![Detail::new("", value, rank)], "", "")
    }

    /// Leaves out all details of this rank.
    pub(super) fn omit(&mut self, rank: Rank) {
        let count = self.details.len();
        self.details.retain(|detail| detail.rank != rank);
        self.is_partial |= self.details.len() < count;
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let details = self.details.iter();
        let details = details.map(|detail| format!("{}{}", detail.label, detail.value));
        let details: Vec<_> = details.chain(self.is_partial.then(|| "…".into())).collect();
        let details = details.join(self.separator);
        write!(f, "{}{details}{}", self.open, self.close)
    }
}

#[derive(Clone, Debug)]
pub(super) struct Phrase {
    subject: Vec<Part>,
    /// What precedes the first outcome.
    link: &'static str,
    outcomes: Vec<(Rank, Part)>,
    is_partial: bool,
}

impl Phrase {
    pub(super) fn new(subject: Vec<Part>) -> Self {
        Self {
            subject,
            link: " -> ",
            outcomes: Vec::new(),
            is_partial: false,
        }
    }

    /// A phrase such as `SUBJECT has THIS; THAT`.
    pub(super) fn having(subject: Vec<Part>) -> Self {
        Self {
            link: " has ",
            ..Self::new(subject)
        }
    }

    /// A sentence that can only lose its middle, since its end says what has happened.
    pub(super) fn text(text: &str) -> Self {
        Self::new(vec![Part::words(text)])
    }

    pub(super) fn push(&mut self, rank: Rank, outcome: Part) {
        /// No line has room for more, and a handler may have thousands of effects.
        const MAX_OUTCOMES: usize = 20;
        let last = self.outcomes.last();
        if rank < Rank::Essential && self.outcomes.len() >= MAX_OUTCOMES {
            self.is_partial = true;
        } else if last.is_none_or(|(_, last)| last.to_string() != outcome.to_string()) {
            self.outcomes.push((rank, outcome));
        }
    }

    /// Returns as much of the phrase as fits.
    pub(super) fn fit(mut self, columns: usize) -> String {
        /// Each makes the phrase a little shorter, given the excess, and returns whether it could.
        const CUTS: [fn(&mut Phrase, usize) -> bool; 10] = [
            |phrase, _| phrase.omit_all(Rank::Unchanged),
            |phrase, _| phrase.shorten_id(),
            |phrase, _| phrase.omit_longest(Rank::Echo),
            |phrase, excess| phrase.clip(Rank::Effect, 24, excess),
            |phrase, excess| phrase.clip(Rank::Essential, 48, excess),
            |phrase, _| phrase.omit_longest(Rank::Field),
            |phrase, _| phrase.omit_longest(Rank::Argument),
            |phrase, _| phrase.omit_effect(),
            |phrase, _| phrase.omit_longest(Rank::Effect),
            |phrase, excess| phrase.clip(Rank::Essential, 12, excess),
        ];
        for cut in CUTS {
            loop {
                let excess = width(&self.to_string()).saturating_sub(columns);
                if excess == 0 || !cut(&mut self, excess) {
                    break;
                }
            }
        }
        let mut text = self.to_string();
        if width(&text) > columns {
            text = shorten_strings(&text, ID);
        }
        elide(&text, columns / 2, columns.saturating_sub(1) / 2)
    }

    fn parts(&mut self) -> impl Iterator<Item = &mut Part> {
        let outcomes = self.outcomes.iter_mut().map(|(_, part)| part);
        self.subject.iter_mut().chain(outcomes)
    }

    fn details(&mut self) -> impl Iterator<Item = &mut Detail> {
        self.parts().flat_map(|part| &mut part.details)
    }

    fn omit_all(&mut self, rank: Rank) -> bool {
        self.parts().for_each(|part| part.omit(rank));
        false
    }

    fn omit_longest(&mut self, rank: Rank) -> bool {
        let candidates = self.parts().filter_map(|part| {
            let details = part.details.iter().enumerate();
            let ranked = details.filter(|(_, detail)| detail.rank == rank);
            let longest = ranked
                .map(|(index, detail)| (detail.width(), index))
                .max()?;
            Some((longest, part))
        });
        let Some(((_, index), part)) = candidates.max_by_key(|((width, _), _)| *width) else {
            return false;
        };
        part.details.remove(index);
        part.is_partial = true;
        true
    }

    /// Leaves out the last of the least telling outcomes, unless it is the only one.
    fn omit_effect(&mut self) -> bool {
        let ranks = self.outcomes.iter().map(|(rank, _)| *rank);
        match ranks.enumerate().rev().min_by_key(|(_, rank)| *rank) {
            Some((index, rank)) if rank < Rank::Essential && self.outcomes.len() > 1 => {
                self.outcomes.remove(index);
                self.is_partial = true;
                true
            }
            Some(_) | None => false,
        }
    }

    fn shorten_id(&mut self) -> bool {
        let shortened = self.details().filter_map(|detail| {
            let short = shorten_strings(&detail.value, ID);
            (short != detail.value).then_some((detail, short))
        });
        let least = shortened.min_by_key(|(detail, _)| detail.rank);
        least.map(|(detail, short)| detail.value = short).is_some()
    }

    /// Shortens the longest value up to this rank, but leaves it `columns`.
    fn clip(&mut self, rank: Rank, columns: usize, excess: usize) -> bool {
        let ranked = self.details().filter(|detail| detail.rank <= rank);
        let longest = ranked.max_by_key(|detail| width(&detail.value));
        let Some(detail) = longest.filter(|detail| width(&detail.value) > columns) else {
            return false;
        };
        let columns = columns.max(width(&detail.value).saturating_sub(excess));
        // Keys may differ only at their end.
        let last = if detail.value.starts_with('"') { 5 } else { 0 };
        detail.value = elide(&detail.value, columns - 1 - last, last);
        true
    }
}

impl fmt::Display for Phrase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.subject.iter().try_for_each(|part| part.fmt(f))?;
        for (index, (_, outcome)) in self.outcomes.iter().enumerate() {
            write!(f, "{}{outcome}", if index == 0 { self.link } else { "; " })?;
        }
        f.write_str(if self.is_partial { "; …" } else { "" })
    }
}

/// A wider string is probably an id, or prose.
const ID: usize = 20;

/// Shortens the quoted strings that are wider than `columns`. Both ends stay, since ids may differ
/// in either.
fn shorten_strings(text: &str, columns: usize) -> String {
    let mut is_escaped = false;
    let is_quote = |character| {
        let is_quote = character == '"' && !is_escaped;
        is_escaped = character == '\\' && !is_escaped;
        is_quote
    };
    let pieces = text.split(is_quote).enumerate().map(|(index, piece)| {
        if index % 2 == 1 && width(piece) > columns {
            elide(piece, columns / 3, columns / 4)
        } else {
            piece.into()
        }
    });
    pieces.collect::<Vec<_>>().join("\"")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn payment() -> Phrase {
        let arguments = vec![
            Detail::new("amount=", "9", Rank::Argument),
            Detail::new("id=", r#""0123456789abcdef0123456789""#, Rank::Argument),
        ];
        let fields = vec![
            Detail::new("paid:", "true", Rank::Essential),
            Detail::new("amount:", "9", Rank::Echo),
            Detail::new("owner:", "1", Rank::Unchanged),
        ];
        let mut phrase = Phrase::new(vec![Part::list("pay(", arguments, ", ", ")")]);
        phrase.push(Rank::Effect, Part::words("schedules remind"));
        phrase.push(Rank::Essential, Part::list("{", fields, ",", "}"));
        phrase
    }

    #[test]
    fn the_least_telling_detail_goes_first() {
        for expected in [
            r#"pay(amount=9, id="0123456789abcdef0123456789") -> schedules remind; {paid:true,amount:9,owner:1}"#,
            r#"pay(amount=9, id="0123456789abcdef0123456789") -> schedules remind; {paid:true,amount:9,…}"#,
            r#"pay(amount=9, id="012345…56789") -> schedules remind; {paid:true,amount:9,…}"#,
            r#"pay(amount=9, id="012345…56789") -> schedules remind; {paid:true,…}"#,
            "pay(amount=9, …) -> schedules remind; {paid:true,…}",
            "pay(…) -> {paid:true,…}; …",
        ] {
            assert_eq!(payment().fit(width(expected)), expected);
        }
    }

    #[test]
    fn a_phrase_fits_any_width() {
        for columns in 1..100 {
            assert!(width(&payment().fit(columns)) <= columns, "{columns}");
        }
    }
}
