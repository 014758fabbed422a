//! `chatroom entity import`.
//!
//! The lines of an entity may be anywhere in the input, so the command first [sorts](sorter) them in
//! temporary files. Each entity can then be [sent](sender) whole, and a mistake in any
//! [line](lines), or a [loss](losses) of data, is found before anything has changed.

mod lines;
mod losses;
mod pending;
mod sender;
mod sorter;

use super::{REFUSED, UNCERTAIN, counted};
use crate::commands::client_options::ClientOptions;
use crate::people::escape::escape_untrusted;
use chatroom_client::entities::{Code, Entities, Error, Filter};
use chatroom_entity_protocol::limits::MAX_MAPS;
use chatroom_host::failure::Failure;
use chatroom_host::output::{print_error, print_line};
use clap::Args;
use lines::{End, Line, Row, is_cut, read_line};
use pending::Kinds;
use sender::{Sender, Totals};
use sorter::Sorter;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead, BufReader, IsTerminal};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// How many bad or lost lines are described. Further ones are only counted.
const MAX_DESCRIBED: u64 = 20;

/// Load states and map items from JSON Lines. With TLS, this needs the role `admin`.
///
/// The whole input is first validated, and sorted using temporary files in $TMPDIR. Each entity's
/// state and items are then written atomically, without running a handler. A key that already holds
/// different data is skipped, unless you pass --overwrite. If the import is interrupted, run it
/// again.
#[derive(Debug, Args)]
#[command(after_long_help = "\
EXAMPLE
    chatroom entity import all.jsonl
    chatroom entity export --from monday.backup Customer ann | chatroom entity import --overwrite

INPUT
    The input has the format of `chatroom entity export`. Lines may be in any order:

    {\"kind\":\"state\",\"type\":\"Customer\",\"key\":\"ann\",\"value\":{\"owed\":5}}
    {\"kind\":\"item\",\"type\":\"Customer\",\"key\":\"ann\",\"map\":\"invoices\",\"item\":\"march\",\"value\":5}

    An item may have a `version`, which is 1 by default. Values are stored as written, without
    white space. Keep the `marks` that an exported line has. For each entity that it mentions, the
    input must contain all of that entity's lines. An `end` line is optional, but if it says that
    the export is incomplete, nothing is imported.

    Events, timers, pending work and dead letters can't be imported. If the input has any that the
    grid lacks, nothing is imported unless you pass --drop-pending.

    An export of 0.1.6 has spaces before some colons instead of `marks`. Import it unchanged, since
    JSON tools drop those spaces.

SPACE
    $TMPDIR needs twice the input's size, and up to 64 MiB more. A shard keeps an entity's old data
    until the imported data is complete, so it needs room for both.

EXIT STATUS
    0  every entity in the input now has the given state and items
    1  the command failed, and nothing was imported
    2  the command line or the grid file is wrong
    3  keys that already hold different data were skipped; the rest were imported
    4  the import is incomplete: run it again")]
pub(super) struct Import {
    /// The file to read. If omitted or `-`, standard input is read.
    file: Option<PathBuf>,
    /// Replace the state and all maps of a key that already holds different data. The key's timers,
    /// events and pending work are kept. This deletes a state or an item that the input lacks only
    /// if an `end` line shows that the input is complete.
    #[arg(long)]
    overwrite: bool,
    /// Import the states and items even if the input also has events, timers, pending work or dead
    /// letters that the grid lacks, and leave those out.
    #[arg(long)]
    drop_pending: bool,
    #[command(flatten)]
    client: ClientOptions,
}

/// Why an import ends early.
enum Stop {
    /// The request for the named entity has failed.
    Request(String, Error),
    Other(Failure),
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Self {
        Self::Other(failure)
    }
}

impl Import {
    pub(super) fn run(&self) -> Result<ExitCode, Failure> {
        let client = Entities::new(self.client.config()?);
        let mut input = Input::default();
        input.read(&client, &mut self.open()?)?;
        let entities = input.check_entities()?;
        input.mistakes.check()?;
        let doubt = input.doubt()?;
        let left_out = if self.drop_pending {
            input.others.clone()
        } else {
            input.check_pending(&self.client)?
        };
        if let Some(doubt) = doubt {
            if self.overwrite {
                input.check_deletions(&client, &self.client, &doubt)?;
            }
            print_error(
                format!("note: {doubt}. If it is an export, it was filtered or cut short\n")
                    .as_bytes(),
            );
        }

        let mut sender = Sender::new(&client, self.overwrite);
        let sent = input.send(&mut sender, entities);
        let totals = sender.totals;
        if let Err(stop) = sent {
            return Ok(report_interruption(stop, totals, entities));
        }
        if entities == 0 {
            print_line("Found no states or items to import.")?;
        } else {
            print_line(format_args!("Entities: {totals}."))?;
        }
        if !left_out.is_empty() {
            print_line(format_args!("Not imported: {left_out}."))?;
        }
        if totals.skipped > 0 {
            let message = format!("skipped {} with other data", counted(totals.skipped, "key"));
            let _ = Failure::denied(message, "--overwrite replaces that data").report();
            return Ok(REFUSED.into());
        }
        Ok(ExitCode::SUCCESS)
    }

    fn open(&self) -> Result<Box<dyn BufRead>, Failure> {
        match &self.file {
            Some(path) if path.as_os_str() != "-" => match File::open(path) {
                Ok(file) => Ok(Box::new(BufReader::new(file))),
                Err(error) => Err(unreadable(error).at(path.display())),
            },
            None if io::stdin().is_terminal() => Err(Failure::usage(
                "there is no input",
                "name a file of JSON Lines, or pipe one into this command",
            )),
            Some(_) | None => Ok(Box::new(io::stdin().lock())),
        }
    }
}

/// What has been read.
#[derive(Default)]
struct Input {
    /// An encoded [`Row`] for each state and item.
    rows: Sorter,
    /// The number of lines of each kind that is not imported.
    others: Kinds,
    /// The identity of each such line.
    pending: Sorter,
    /// The number of lines, apart from blank ones and those of the kind `end`.
    lines: u64,
    /// The sum of all lines of the kind `end`, since exports may have been concatenated.
    end: Option<End>,
    mistakes: Mistakes,
}

impl Input {
    fn read(&mut self, client: &Entities, source: &mut dyn BufRead) -> Result<(), Failure> {
        let mut types = BTreeSet::new();
        let mut progress = Progress::new();
        let mut bytes = Vec::new();
        let mut number = 0;
        while read_line(source, &mut bytes).map_err(unreadable)? {
            number += 1;
            match Line::parse(&bytes, number) {
                Ok(Line::Blank) => {}
                Ok(Line::Data(row)) => {
                    let entity_type = Row::decode(&row).entity_type;
                    if !types.contains(entity_type) {
                        check_type(client, entity_type, number)?;
                        types.insert(entity_type.to_owned());
                    }
                    self.rows.push(row).map_err(unsortable)?;
                    self.lines += 1;
                }
                Ok(Line::Other { kind, identity }) => {
                    self.others.add(kind);
                    self.pending.push(identity).map_err(unsortable)?;
                    self.lines += 1;
                }
                Ok(Line::End(end)) => self.add_end(end),
                Err(_) if is_cut(&bytes) => {
                    return Err(Failure::denied(
                        format!(
                            "nothing was imported: the input ends in the middle of line {number}"
                        ),
                        "it was cut short; export it or copy it again",
                    ));
                }
                Err(reason) => self.mistakes.add(number, &reason),
            }
            progress.report(|| format!("read {number} lines"));
        }
        Ok(())
    }

    /// Finds the mistakes that no line shows by itself, and returns the number of entities.
    fn check_entities(&mut self) -> Result<u64, Failure> {
        let mut progress = Progress::new();
        let mut entities = 0;
        let mut maps = 0;
        let mut previous = String::new();
        for text in self.rows.sorted().map_err(unsortable)? {
            let text = text.map_err(unsortable)?;
            let row = Row::decode(&text);
            let before = Row::decode(&previous);
            if !row.has_entity_of(&before) {
                entities += 1;
                maps = usize::from(!row.is_state());
            } else if row.map != before.map {
                maps += 1;
                if maps == MAX_MAPS + 1 {
                    let reason = format!("its entity has more than {MAX_MAPS} maps");
                    self.mistakes.add(row.line, &reason);
                }
            } else if row.item == before.item && row.value != before.value {
                let what = if row.is_state() { "state" } else { "item" };
                let first = row.line.min(before.line);
                let reason = format!("line {first} has another value for the same {what}");
                self.mistakes.add(row.line.max(before.line), &reason);
            }
            previous = text;
            progress.report(|| format!("checked {entities} entities"));
        }
        Ok(entities)
    }

    fn send(&mut self, sender: &mut Sender<'_>, entities: u64) -> Result<(), Stop> {
        let mut progress = Progress::new();
        let mut previous = String::new();
        for text in self.rows.sorted().map_err(unsortable)? {
            let text = text.map_err(unsortable)?;
            let row = Row::decode(&text);
            let before = Row::decode(&previous);
            let is_repeated =
                row.has_entity_of(&before) && row.map == before.map && row.item == before.item;
            if !is_repeated {
                sender.add(&row)?;
            }
            previous = text;
            progress.report(|| format!("imported {} of {entities} entities", sender.totals.sum()));
        }
        sender.finish()
    }
}

/// Describes bad lines as they are found.
#[derive(Default)]
struct Mistakes(u64);

impl Mistakes {
    fn add(&mut self, line: u64, reason: &str) {
        self.0 += 1;
        if self.0 <= MAX_DESCRIBED {
            print_error(format!("line {line}: {}\n", escape_untrusted(reason)).as_bytes());
        }
    }

    fn check(&self) -> Result<(), Failure> {
        if self.0 == 0 {
            return Ok(());
        }
        let lines = counted(self.0, "bad line");
        Err(Failure::denied(
            format!("the input has {lines}, so nothing was imported"),
            "`chatroom entity import --help` describes the lines",
        ))
    }
}

/// Prints a line on standard error every few seconds.
struct Progress(Instant);

impl Progress {
    fn new() -> Self {
        Self(Instant::now())
    }

    fn report(&mut self, line: impl FnOnce() -> String) {
        if self.0.elapsed() >= PROGRESS_INTERVAL {
            self.0 = Instant::now();
            print_error((line() + "\n").as_bytes());
        }
    }
}

/// Asks for a list of keys, since a server that has just started may not know all types yet.
fn check_type(client: &Entities, entity_type: &str, line: u64) -> Result<(), Failure> {
    let listed = client.keys(entity_type, Filter::Stuck, "");
    listed.map(drop).map_err(|error| {
        let what = if error.code == Code::NotFound {
            format!("line {line}")
        } else {
            entity_type.into()
        };
        request_failure(&what, &error)
    })
}

fn report_interruption(stop: Stop, totals: Totals, entities: u64) -> ExitCode {
    let mut has_begun = totals.sum() > 0;
    let failure = match stop {
        Stop::Request(entity, error) => {
            has_begun |= error.code == Code::Uncertain;
            request_failure(&entity, &error)
        }
        Stop::Other(failure) => failure,
    };
    if !has_begun {
        return failure.report();
    }
    let place = format!(
        "the import stopped after {} of {entities} entities",
        totals.sum()
    );
    let _ = failure.at(place).report();
    UNCERTAIN.into()
}

fn request_failure(what: &str, error: &Error) -> Failure {
    let hints = [
        (
            Code::NotFound,
            "add the type first, with `chatroom run` or `chatroom grid apply`; nothing is imported into a type that the grid lacks",
        ),
        (
            Code::Forbidden,
            "set --tls-cert, --tls-key and --tls-ca to a certificate with the role admin",
        ),
        (
            Code::Full,
            "free some space if a disk is named, or else raise the type's attrs.quota or shards; then repeat the command",
        ),
    ];
    let hint = hints.iter().find(|(code, _)| *code == error.code).map_or(
        "repeat the command; `chatroom status` shows which servers are up",
        |(_, hint)| hint,
    );
    Failure::denied(escape_untrusted(&format!("{what}: {error}")), hint)
}

fn unreadable(error: io::Error) -> Failure {
    Failure::denied(
        format!("cannot read the input: {error}"),
        "name a file of JSON Lines, or pipe one into this command",
    )
}

fn unsortable(error: io::Error) -> Failure {
    let folder = std::env::temp_dir();
    Failure::denied(
        format!(
            "cannot use a temporary file in {}: {error}",
            folder.display()
        ),
        "set TMPDIR to a folder that has room for twice the input, and 64 MiB more",
    )
}
