//! `chatroom replay`.

use crate::recorded::{self, MAX_BYTES, MAX_RECORDINGS, Merged, Recording};
use chatroom_chat::Chat;
use chatroom_chat_world::chat::delivery;
use chatroom_cli::output_format::OutputFormat;
use chatroom_cli::sim::write_error;
use chatroom_host::failure::Failure;
use chatroom_host::output::{print, print_error};
use chatroom_sim::view::{Page, events};
use clap::Args;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Replay recorded server runs and check that the outputs are the same, or draw the runs.
///
/// `chatroom serve --record FILE` makes a recording. A replay repeats the recorded calls with their
/// original timestamps, but without waiting. All outputs must be the same, byte for byte; the first
/// difference is printed with the call that caused it.
///
/// With --format, the recordings are drawn instead, with one lane per server. Give the recordings
/// of several servers of a grid to see both ends of their links on one timeline. The lane of a
/// server without a recording shows what the others saw of it.
#[derive(Debug, Args)]
#[command(after_long_help = "\
EXAMPLE
    chatroom serve 0 1 10000 --record zero.chatrec
    chatroom replay zero.chatrec

    Draw a directory of recordings from three servers as an HTML page:

        chatroom replay folder/*.chatrec --format html --out grid.html

EXIT STATUS
    0  every server reproduced its recording; with --format, everything was drawn
    1  an output differs, or a file is not a valid recording or can't be written
    2  the command line is wrong")]
pub(crate) struct Replay {
    /// The recordings. To draw them, give one per server.
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    /// Write the events in this format instead of replaying them.
    #[arg(long, value_enum)]
    format: Option<OutputFormat>,
    /// The file to write to, instead of standard output.
    #[arg(
        long,
        visible_alias = "output",
        value_name = "FILE",
        requires = "format"
    )]
    out: Option<PathBuf>,
    /// The grid file, if the recorded servers had agents.
    #[arg(long, value_name = "GRID", conflicts_with = "format")]
    grid: Option<PathBuf>,
    /// The --zone of the recorded server, if it had one.
    #[arg(long, value_name = "NAME", requires = "grid")]
    zone: Option<String>,
}

impl Replay {
    pub(crate) fn run(&self) -> Result<ExitCode, Failure> {
        if let Some(format) = self.format {
            return self.draw(format);
        }
        if let Some(grid) = &self.grid {
            let zone = self.zone.clone();
            let types = chatroom_serve::agents::types();
            return chatroom_serve::agents::replay_agents(&self.files, grid, zone, &types);
        }
        chatroom_serve::replay::<Chat>(&self.files, |options| options)
    }
}

impl Replay {
    fn draw(&self, format: OutputFormat) -> Result<ExitCode, Failure> {
        if let Some(out) = &self.out {
            let there = fs::canonicalize(out).ok();
            let overwritten = self.files.iter().find(|path| {
                let path = fs::canonicalize(path).ok();
                path.is_some() && path == there
            });
            if let Some(path) = overwritten {
                return Err(Failure::denied(
                    format!("--out {} is one of the recordings", path.display()),
                    "a recording is never overwritten: give another file",
                ));
            }
        }
        let (recordings, merged) = merged(&self.files)?;
        let notes = notes(&recordings, &merged);
        // Servers without an observer do not report deliveries.
        let records = &merged.recorder.records;
        let log: &dyn Fn(&_) -> _ = if records.iter().any(|each| delivery(each).is_some()) {
            &delivery
        } else {
            &events
        };
        let page = Page {
            title: &title(&recordings),
            plan: None,
            recorder: &merged.recorder,
            violation: None,
            log,
            notes: &notes,
        };
        let drawn = format.write(&page);
        match &self.out {
            Some(out) => fs::write(out, drawn).map_err(|error| write_error(out, &error))?,
            None => print(drawn.as_bytes())?,
        }
        Ok(ExitCode::SUCCESS)
    }
}

/// Reads recordings of one grid's servers, and merges them into one run.
pub(super) fn merged(files: &[PathBuf]) -> Result<(Vec<Recording>, Merged), Failure> {
    let recordings = read(files)?;
    let merged = recorded::merge(&recordings);
    for line in unlinked(&recordings, &merged) {
        print_error(format!("warning: {line}\n").as_bytes());
    }
    Ok((recordings, merged))
}

/// Reads the recordings, ordered by server.
fn read(files: &[PathBuf]) -> Result<Vec<Recording>, Failure> {
    let count = files.len();
    if count > MAX_RECORDINGS {
        return Err(Failure::denied(
            format!("{count} recordings: expected at most {MAX_RECORDINGS}"),
            "draw only the relevant servers",
        ));
    }
    let mut recordings: Vec<(&Path, Recording)> = Vec::new();
    let mut room = MAX_BYTES;
    for path in files {
        let shown = path.display();
        let recording = load(path, &mut room)?;
        if recording.torn > 0 {
            let torn = recording.torn;
            let line = format!(
                "warning: {shown}: the last record is torn, and its {torn} bytes were ignored\n"
            );
            print_error(line.as_bytes());
        }
        for (other, before) in &recordings {
            let other = other.display();
            if before.servers != recording.servers {
                return Err(Failure::denied(
                    format!(
                        "{other} is of a grid of {} servers and {shown} of a grid of {}",
                        before.servers, recording.servers
                    ),
                    "draw each grid separately",
                ));
            }
            if before.id == recording.id {
                return Err(Failure::denied(
                    format!("{other} and {shown} are both of server {}", recording.id),
                    "use one recording per server, and draw each incarnation of a restarted server separately",
                ));
            }
        }
        recordings.push((path, recording));
    }
    recordings.sort_by_key(|(_, recording)| recording.id);
    Ok(recordings.into_iter().map(|(_, each)| each).collect())
}

/// Reads a recording of at most `room` bytes, and subtracts its length from `room`.
fn load(path: &Path, room: &mut u64) -> Result<Recording, Failure> {
    let shown = path.display();
    let hint = "`chatroom serve --record FILE` makes a recording";
    let unread =
        |reason: &dyn std::fmt::Display| Failure::denied(format!("{shown}: {reason}"), hint);
    let file = File::open(path).map_err(|error| unread(&error))?;
    let long = file.metadata().map_err(|error| unread(&error))?.len();
    let name = path.file_name().unwrap_or(path.as_os_str());
    let name = name.to_string_lossy().into_owned();
    // The length of a special file is not known in advance.
    let mut input = file.take(*room + 1);
    let read = (long <= *room).then(|| recorded::read(name, &mut input));
    match read {
        Some(recording) if input.limit() > 0 => {
            *room = input.limit() - 1;
            recording.map_err(|error| unread(&error))
        }
        Some(_) | None => Err(Failure::denied(
            format!(
                "{shown}: with this file, the recordings exceed the limit of {MAX_BYTES} bytes"
            ),
            "draw fewer recordings, or record for a shorter time",
        )),
    }
}

fn title(recordings: &[Recording]) -> String {
    let ids: Vec<String> = recordings.iter().map(|each| each.id.to_string()).collect();
    let all = recordings.first().map_or(0, |each| each.servers);
    match &ids[..] {
        [id] => format!("A recording of server {id} of {all}"),
        ids => format!("Recordings of servers {} of {all}", ids.join(", ")),
    }
}

/// Describes the recordings that no link connects with the first one: one sentence per group.
fn unlinked(recordings: &[Recording], merged: &Merged) -> Vec<String> {
    let mut groups: BTreeMap<usize, Vec<String>> = BTreeMap::new();
    for (recording, aligned) in recordings.iter().zip(&merged.aligned) {
        let name = format!("server {} ({})", recording.id, recording.name);
        groups.entry(aligned.group).or_default().push(name);
    }
    let mut groups = groups.into_values().map(|names| names.join(", "));
    let Some(first) = groups.next() else {
        return Vec::new();
    };
    let lines = groups.map(|names| {
        format!("no link connects {names} with {first}: their clocks cannot be compared, so both start at zero")
    });
    lines.collect()
}

/// Returns the notes on clocks, links and torn records that accompany the drawing.
fn notes(recordings: &[Recording], merged: &Merged) -> Vec<(&'static str, String)> {
    let mut clocks = String::new();
    for (recording, aligned) in recordings.iter().zip(&merged.aligned) {
        if !clocks.is_empty() {
            clocks.push_str("; ");
        }
        let sign = if aligned.zero < 0 { "-" } else { "" };
        let zero = seconds(aligned.zero.unsigned_abs());
        // Writing to a string cannot fail.
        let _ = write!(
            clocks,
            "server{} ({}) started its clock at {sign}{zero}",
            recording.id, recording.name
        );
        match aligned.error {
            Some(0) => {}
            Some(error) => drop(write!(clocks, " ± {}", seconds(error.unsigned_abs()))),
            None => clocks.push_str(" (bounded on one side only)"),
        }
    }
    let mut notes = Vec::new();
    let mut links = format!("{} found at both ends", merged.links);
    if merged.single > 0 {
        let _ = write!(links, ", {} at one end only", merged.single);
    }
    if recordings.len() > 1 {
        notes.push(("clocks", clocks));
        notes.push(("links", links));
    }
    if merged.moved > 0 {
        let most = seconds(merged.moved.into());
        notes.push((
            "delayed to follow their causes",
            format!("by at most {most}"),
        ));
    }
    let unlinked = unlinked(recordings, merged);
    if !unlinked.is_empty() {
        notes.push(("unrelated clocks", unlinked.join("; ")));
    }
    let torn = recordings.iter().filter(|each| each.torn > 0);
    let torn: Vec<&str> = torn.map(|each| each.name.as_str()).collect();
    if !torn.is_empty() {
        notes.push(("incomplete last record", torn.join(", ")));
    }
    notes
}

fn seconds(micros: u128) -> String {
    format!("{}.{:06} s", micros / 1_000_000, micros % 1_000_000)
}
