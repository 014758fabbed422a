//! `chatroom entity export`.
//!
//! A running grid is first backed up to a temporary file. Printed lines can't be taken back, so
//! only in that way can the command start over if a server fails. And servers abandon a backup whose
//! client pauses, as this one would for a slow reader of its output.

mod lines;
pub(super) mod marks;
mod object;

pub(super) use lines::ITEM_MARK;
pub(super) use object::depth;

use super::counted;
use crate::commands::backup::EntityBackup;
use crate::commands::client_options::ClientOptions;
use crate::people::escape::{escape_json, escape_untrusted};
use chatroom_agents::backup::Manifest;
use chatroom_agents::backup::saved::{Entry, SavedEntities};
use chatroom_host::failure::Failure;
use chatroom_host::output::print_error;
use clap::Args;
use object::Object;
use std::cell::Cell;
use std::fs::File;
use std::io::{self, BufWriter, ErrorKind, IsTerminal, Write};
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// Print states, items, events, pending work and dead letters as JSON Lines.
///
/// The export is a consistent point-in-time snapshot. Without --from, the command first takes a
/// backup of the whole grid into a temporary file in $TMPDIR. With TLS, the backup needs the role
/// `admin`.
#[derive(Debug, Args)]
#[command(after_long_help = "\
EXAMPLE
    chatroom entity export > all.jsonl
    chatroom entity export --from monday.backup Customer ann

OUTPUT
    Each line has a `kind`, and all but the last have the `type` and `key` of an entity.

    state        value
    item         map, item, version, value
    event        number, value
    call         id, origin, handler, arguments, name, date, caller, result or error, reply_to;
                 the oldest call of a mailbox also has status and reason
    timer        name, handler, arguments, caller, due_in_ms or date, schedule, zone
    send         name, to, handler, arguments, caller, due_in_ms, timeout_ms, then
    task         id, name, handler, arguments, caller, due_in_ms, failures, stuck, then
    ask          route, message, then
    deferred     id, reply_to
    dead_letter  number, age_ms, origin, handler and arguments or route and message, error
    end          complete, lines (not counting this one), date, format

    Fields that do not apply are omitted. Values and arguments are the stored JSON. Data that is not
    JSON appears as a string in a field such as `arguments_text`. Once a send has left the sender,
    it appears as a call of the receiver, with the sender and its callback (`then`) in `reply_to`. A
    `schedule` is a cron expression, or an interval in milliseconds.

    `marks`, `arguments_marks` and `result_marks` tell Python workers how to read a value, such as
    which fields of a model were never set. Keep them with their line. For example,
    {\"exact\":true,\"/cards\":{\"/0-9\":{\"/note\":{\"unset\":\"147e9acc\"}}}} says that the value is read
    without validators, and that `note` was never set in the first ten cards. The string is a
    checksum of the field's value, so a field that you edit counts as set.

    An entity's events and calls are in order, but its lines need not be adjacent. Results that are
    kept for retries are not exported.

EXIT STATUS
    0  the export is complete, even if it is empty
    1  the export is incomplete, or nothing was printed
    2  the command line or the grid file is wrong")]
pub(super) struct Export {
    /// The type to export. If omitted, all types are exported.
    #[arg(value_name = "TYPE")]
    entity_type: Option<String>,
    /// The key to export. If omitted, all keys are exported.
    #[arg(allow_negative_numbers = true)]
    key: Option<String>,
    /// Read from a file written by `chatroom backup`, without contacting any server.
    #[arg(long, value_name = "BACKUP")]
    from: Option<PathBuf>,
    #[command(flatten)]
    client: ClientOptions,
}

/// Why an export ends early.
enum Stop {
    /// Continues a sentence that begins with the name of the source.
    Source(String),
    Output(io::Error),
}

impl From<String> for Stop {
    fn from(why: String) -> Self {
        Self::Source(why)
    }
}

impl Export {
    pub(super) fn run(&self) -> Result<ExitCode, Failure> {
        let mut backup = match &self.from {
            Some(path) => EntityBackup::open(path)?,
            None => EntityBackup::take(&self.client)?,
        };
        self.check_type(&backup.manifest)?;
        for note in &backup.manifest.notes {
            print_error(format!("warning: {}\n", escape_untrusted(note)).as_bytes());
        }
        let mut output = Output::new().map_err(unprintable)?;
        let date = self.print_entries(&mut backup, &mut output)?;
        let lines = output.lines;
        let is_complete = !backup.manifest.has_gaps;
        output
            .finish(lines::end(is_complete, lines, date))
            .map_err(unprintable)?;
        if !is_complete {
            return Err(Failure::denied(
                "the export is incomplete: the backup lacks shards of which no replica was up",
                "an older backup may have them",
            ));
        }
        print_error(format!("{}\n", escape_untrusted(&self.summary(lines))).as_bytes());
        Ok(ExitCode::SUCCESS)
    }

    /// A misspelt key must not look like a successful export.
    fn summary(&self, lines: u64) -> String {
        if lines > 0 {
            return format!("the export is complete: {}", counted(lines, "line"));
        }
        let missing = match (&self.entity_type, &self.key) {
            (Some(entity_type), Some(key)) => format!("{entity_type} {key}"),
            (Some(entity_type), None) => format!("entity of the type {entity_type}"),
            (None, _) => "entity".into(),
        };
        format!("warning: the export is empty: found no {missing}")
    }

    /// A misspelt name, or that of a store, must not look like a type without data.
    fn check_type(&self, manifest: &Manifest) -> Result<(), Failure> {
        let names = SavedEntities::type_names(manifest).map_err(|why| self.unusable(&why))?;
        if let Some(name) = &self.entity_type
            && !names.contains(name)
        {
            return Err(self.unusable(&format!("has no entity type {name:?}, but only {names:?}")));
        }
        Ok(())
    }

    fn selects(&self, entity_type: &str, key: &str) -> bool {
        self.entity_type
            .as_ref()
            .is_none_or(|wanted| wanted == entity_type)
            && self.key.as_ref().is_none_or(|wanted| wanted == key)
    }

    /// Returns the date of the backup.
    fn print_entries(
        &self,
        backup: &mut EntityBackup,
        output: &mut Output,
    ) -> Result<Option<u64>, Failure> {
        let size = backup.size();
        let read = Cell::new(0);
        let mut reported_at = Instant::now();
        let exported = backup.read(|manifest, parts| {
            let parts = parts.inspect(|part| read.set(read.get() + part.len() as u64));
            SavedEntities::export(manifest, parts, |entity_type, key, entry| {
                if reported_at.elapsed() >= PROGRESS_INTERVAL {
                    reported_at = Instant::now();
                    report_progress(output.lines, read.get(), size);
                }
                if !self.selects(entity_type, key) {
                    return Ok(());
                }
                lines::describe(entity_type, key, entry, |line| output.print(line))
                    .map_err(Stop::Output)
            })
        })?;
        exported.map_err(|stop| match stop {
            Stop::Source(why) => self.unusable(&why),
            Stop::Output(error) => unprintable(error),
        })
    }

    fn unusable(&self, why: &str) -> Failure {
        let why = escape_untrusted(why);
        match &self.from {
            Some(path) => Failure::denied(
                format!("{} {why}", path.display()),
                "check that this is the right backup",
            ),
            None => Failure::denied(
                format!("the grid's backup {why}"),
                "`chatroom status` shows what the servers run",
            ),
        }
    }
}

/// Passes the lines that an export has for an entry to `take`.
pub(super) fn for_each_line(
    entity_type: &str,
    key: &str,
    entry: Entry<'_>,
    mut take: impl FnMut(&str) -> io::Result<()>,
) -> io::Result<()> {
    lines::describe(entity_type, key, entry, |line| take(&line.finish()))
}

fn report_progress(lines: u64, read: u64, size: u64) {
    let line = match (100 * read).checked_div(size) {
        Some(percent) => format!("exported {lines} lines from {percent}% of the backup\n"),
        None => format!("exported {lines} lines\n"),
    };
    print_error(line.as_bytes());
}

fn unprintable(error: io::Error) -> Failure {
    let hint = if error.kind() == ErrorKind::BrokenPipe {
        "the program that reads the output has ended early"
    } else {
        "check the free space where standard output is written"
    };
    Failure::denied(
        format!("the export is incomplete: cannot print: {error}"),
        hint,
    )
}

/// Standard output as a file, which can be synced and hides no error.
///
/// A line's closing brace is written together with the next line. An export that fails or is killed
/// thus ends in the middle of a line, and no reader takes it for one that was filtered on purpose.
struct Output {
    file: BufWriter<File>,
    is_terminal: bool,
    lines: u64,
}

impl Output {
    fn new() -> io::Result<Self> {
        let file = File::from(io::stdout().as_fd().try_clone_to_owned()?);
        Ok(Self {
            is_terminal: file.is_terminal(),
            file: BufWriter::new(file),
            lines: 0,
        })
    }

    fn print(&mut self, object: Object) -> io::Result<()> {
        let mut line = object.finish();
        if self.is_terminal {
            line = escape_json(&line);
        }
        line.pop();
        if self.lines > 0 {
            line.insert_str(0, "}\n");
        }
        self.lines += 1;
        self.file.write_all(line.as_bytes())
    }

    fn finish(mut self, last: Object) -> io::Result<()> {
        self.print(last)?;
        self.file.write_all(b"}\n")?;
        let file = self.file.into_inner()?;
        // Some file systems report a full disk only now.
        if file.metadata()?.is_file() {
            file.sync_data()?;
        }
        Ok(())
    }
}
