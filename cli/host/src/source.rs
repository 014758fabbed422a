//! The text of a grid's file, and errors that point into it.

use crate::failure::Failure;
use clap::Command;
use std::fmt::Display;
use std::ops::Range;
use toml::de::DeValue;

const HINT: &str =
    "`chatroom grid example 3` prints a valid file, `chatroom serve --help` describes each option";

/// The text of a file, for errors with a line number.
pub struct Source<'a> {
    pub(crate) path: String,
    pub(crate) text: &'a str,
    /// The offsets of the line breaks.
    breaks: Vec<usize>,
    pub(crate) command: Command,
    /// The options that the program has added to `command`, but that a file cannot set.
    pub(crate) not_in_file: &'static [&'static str],
    /// Whether to validate each value separately, which is slow but finds the invalid one.
    pub(crate) checks_each: bool,
}

impl<'a> Source<'a> {
    /// Prepares to parse `text`, whose keys are the options of `command` except `not_in_file`.
    /// Errors name `path` as the file.
    #[must_use]
    pub fn new(
        path: &str,
        text: &'a str,
        command: Command,
        not_in_file: &'static [&'static str],
    ) -> Self {
        Self {
            path: path.to_owned(),
            text,
            breaks: text.match_indices('\n').map(|(at, _)| at).collect(),
            command,
            not_in_file,
            checks_each: false,
        }
    }

    /// Returns the number of the line on which `span` begins.
    #[must_use]
    pub fn line(&self, span: &Range<usize>) -> usize {
        1 + self.breaks.partition_point(|&at| at < span.start)
    }

    /// Returns an error on a line.
    pub fn at(&self, line: usize, what: impl Display) -> Failure {
        Failure::usage(format!("{}:{line}: {what}", self.path), HINT)
    }

    /// Returns an error at the beginning of `span`.
    pub fn error(&self, span: &Range<usize>, what: impl Display) -> Failure {
        self.at(self.line(span), what)
    }

    /// Returns the error for an unexpected value.
    pub fn invalid_value(
        &self,
        key: &str,
        value: &toml::Spanned<DeValue<'_>>,
        expected: impl Display,
    ) -> Failure {
        let span = value.span();
        let written = self.text.get(span.clone()).unwrap_or_default();
        let shown = written.lines().next().unwrap_or_default();
        self.error(&span, format!("{key} = {shown}: {expected}"))
    }
}

/// Returns a string, integer or boolean as it would be written on the command line.
#[must_use]
pub fn scalar(value: &DeValue<'_>) -> Option<String> {
    match value {
        DeValue::String(text) => Some(text.to_string()),
        DeValue::Integer(number) => i64::from_str_radix(number.as_str(), number.radix())
            .ok()
            .map(|number| number.to_string()),
        DeValue::Boolean(value) => Some(value.to_string()),
        DeValue::Float(_) | DeValue::Datetime(_) | DeValue::Array(_) | DeValue::Table(_) => None,
    }
}
