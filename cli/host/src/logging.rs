//! The log on standard error.

use crate::journal::{EntryFormat, Journal};
use clap::ValueEnum;
use std::io::{self, Write};
use tracing::Level;
use tracing_appender::non_blocking::{NonBlocking, NonBlockingBuilder, WorkerGuard};

/// The number of lines that are buffered for a slow standard error; further lines are dropped.
const BUFFERED_LINES: usize = 1024;

/// The verbosity of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Verbosity {
    /// Nothing.
    Off,
    /// Hangs, and recordings that stopped while the server was still running. Fatal errors are
    /// printed at every level.
    Error,
    /// Conditions that an operator should look into.
    Warn,
    /// Listening addresses, peers that come up or go down, and closed connections with the reason.
    Info,
    /// Everything.
    Debug,
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// Plain text, or structured fields if standard error goes to the systemd journal.
    Text,
    /// One JSON object per line.
    Json,
}

/// Starts logging. Dropping the guard writes out buffered lines.
///
/// If standard error is not read, lines are dropped; logging never blocks.
#[must_use]
pub fn start(verbosity: Verbosity, format: LogFormat) -> Option<WorkerGuard> {
    let level = match verbosity {
        Verbosity::Off => return None,
        Verbosity::Error => Level::ERROR,
        Verbosity::Warn => Level::WARN,
        Verbosity::Info => Level::INFO,
        Verbosity::Debug => Level::DEBUG,
    };
    if format == LogFormat::Text
        && let Some(journal) = Journal::behind_stderr()
    {
        let (writer, guard) = buffered(journal);
        tracing_subscriber::fmt()
            .with_max_level(level)
            .with_writer(writer)
            .event_format(EntryFormat)
            .init();
        return Some(guard);
    }
    let (writer, guard) = buffered(Escaping(io::stderr()));
    let log = tracing_subscriber::fmt()
        .with_max_level(level)
        .with_writer(writer)
        .with_ansi(false)
        .with_target(false);
    match format {
        LogFormat::Text => log.init(),
        LogFormat::Json => log.json().flatten_event(true).init(),
    }
    Some(guard)
}

fn buffered(writer: impl Write + Send + 'static) -> (NonBlocking, WorkerGuard) {
    NonBlockingBuilder::default()
        .lossy(true)
        .buffered_lines_limit(BUFFERED_LINES)
        .thread_name("log")
        .finish(writer)
}

/// Returns whether a terminal or a reader of lines would act on a character, and not show it.
pub(crate) fn is_unprintable(character: char) -> bool {
    character.is_control() && character != '\t' || matches!(character, '\u{2028}' | '\u{2029}')
}

/// Keeps a user's text in a record from passing for another record. Each write is one record.
struct Escaping<W>(W);

impl<W: Write> Write for Escaping<W> {
    fn write(&mut self, record: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(record);
        let mut escaped = String::with_capacity(text.len());
        for character in text.trim_end_matches('\n').chars() {
            if character == '\n' {
                escaped.push_str("\n  | ");
            } else if is_unprintable(character) {
                // In a string of JSON, this stands for the same character.
                escaped.push_str(&format!("\\u{:04x}", u32::from(character)));
            } else {
                escaped.push(character);
            }
        }
        escaped.push('\n');
        self.0.write_all(escaped.as_bytes())?;
        Ok(record.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

#[test]
fn no_character_begins_another_record() {
    for character in ('\0'..='\u{9f}').chain(['\u{2028}', '\u{2029}']) {
        let mut log = Escaping(Vec::new());
        log.write_all(format!("a{character}b\n").as_bytes())
            .unwrap();
        let text = String::from_utf8(log.0).unwrap().replace("\n  | ", "");
        let line = text.strip_suffix("b\n").unwrap();
        assert!(
            line.bytes().all(|byte| matches!(byte, b'\t' | b' '..=b'~')),
            "{line:?}"
        );
    }
}
