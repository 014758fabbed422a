//! The log on standard error.

#[cfg(unix)]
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
    /// Hangs, and recordings that ended before their server. Fatal errors are printed at every
    /// level.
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
    /// Plain text, or fields if standard error goes to the journal of systemd.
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
    #[cfg(unix)]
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
    let (writer, guard) = buffered(io::stderr());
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
