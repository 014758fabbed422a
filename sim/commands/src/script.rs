//! `chatroom sim script`: runs the lab's scripts on a simulated network.

use chatroom_cli::failure::Failure;
use chatroom_cli::input;
use chatroom_cli::output::{print, print_error, print_line, shell_path};
use chatroom_cli::output_format::OutputFormat;
use chatroom_cli::sim::{range, write_error};
use chatroom_sim::plan::MAX_TEXT;
use chatroom_sim::view::Page;
use chatroom_worlds::chat::script::{ErrorKind, Printed, ScriptError};
use chatroom_worlds::chat::{delivery, script};
use clap::Args;
use std::fs;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Run scripts for `chatroom master`, in simulated time.
#[derive(Debug, Args)]
#[command(after_long_help = "\
EXAMPLE
    Run every lab script with a hundred network seeds each:

        chatroom lab course
        chatroom sim script --seeds 0..100 course/tests/*.input

    Draw one script's run, and save it as a plan to edit and replay:

        chatroom sim script course/tests/message.input --format html --output run.plan > run.html

EXIT STATUS
    0  every output was as expected; with --print, --output or --format, no error was reported
    1  a script failed, or a file could not be read
    2  the command line is wrong")]
pub(super) struct Script {
    /// The scripts. The output of NAME.input is compared with NAME.output in the same directory.
    #[arg(required = true)]
    files: Vec<PathBuf>,
    /// The seeds for the simulated network: the first N, or from A up to but not including B.
    #[arg(long, value_parser = range, value_name = "N|A..B", default_value = "0..1")]
    seeds: Range<u64>,
    /// Print the scripts' output instead of comparing it.
    #[arg(long)]
    print: bool,
    /// Save the run of one script with one seed as a plan, instead of comparing its output.
    #[arg(long = "save", visible_alias = "output", value_name = "FILE")]
    output: Option<PathBuf>,
    /// Print the events of one script with one seed in this format, instead of comparing its
    /// output.
    #[arg(long, value_enum, conflicts_with = "print")]
    format: Option<OutputFormat>,
}

/// The commands for a server, and what follows each.
const USAGE: [(&str, &str); 5] = [
    ("start", " N PORT"),
    ("get", ""),
    ("alive", ""),
    ("broadcast", " TEXT"),
    ("crash", ""),
];

/// Returns what may have been meant by an invalid command, for an error.
fn suggestion(line: &str) -> Option<String> {
    let mut words = line.split_ascii_whitespace();
    let id = words.next()?;
    let verb = words.next()?;
    let (_, arguments) = USAGE.iter().find(|(known, _)| *known == verb)?;
    Some(format!(": did you mean `{id} {verb}{arguments}`?"))
}

/// Reads a script or its output.
fn read(path: &Path) -> io::Result<Vec<u8>> {
    input::read(path, MAX_TEXT).map(input::utf8)
}

/// Returns the lines of an output. Line ends, and blanks before them, depend on the editor.
fn lines(output: &[u8]) -> impl Iterator<Item = &[u8]> {
    let lines = output.trim_ascii().split(|byte| *byte == b'\n');
    lines.map(<[u8]>::trim_ascii_end)
}

/// Prints the errors in a script, each with its line.
fn print_errors(script: &[u8], printed: &Printed, errors: &[ScriptError]) {
    for (text, error) in printed
        .errors
        .split_inclusive(|byte| *byte == b'\n')
        .zip(errors)
    {
        print_error(text);
        let number = error.line;
        let line = script.split(|byte| *byte == b'\n').nth(number - 1);
        let line = String::from_utf8_lossy(line.unwrap_or_default());
        let hint = if error.kind == ErrorKind::InvalidResponse {
            String::new()
        } else {
            input::odd_character(&line)
        };
        let is_command = error.kind == ErrorKind::InvalidCommand && hint.is_empty();
        let meant = is_command.then(|| suggestion(&line)).flatten();
        let hint = meant.unwrap_or(hint);
        print_error(format!("  line {number}{hint}\n").as_bytes());
    }
}

impl Script {
    /// Runs one script under one seed, to save it or draw it.
    fn draw(&self) -> Result<ExitCode, Failure> {
        let one = self.seeds.end - self.seeds.start == 1;
        let [path] = &self.files[..] else {
            let found = format!(
                "{} scripts can't be saved or drawn at once",
                self.files.len()
            );
            return Err(Failure::denied(found, "give one script"));
        };
        if !one {
            let Range { start, end } = self.seeds;
            let found = format!("the seeds {start}..{end} can't be saved or drawn at once");
            let hint = format!("give one seed, as in --seeds {start}..{}", start + 1);
            return Err(Failure::denied(found, &hint));
        }
        let shown = path.display();
        let text = read(path).map_err(|e| {
            Failure::denied(
                format!("cannot read {shown}: {e}"),
                "give a file NAME.input",
            )
        })?;
        let drawn = script::record(&text, self.seeds.start);
        let printed = &drawn.printed;
        print_errors(&text, printed, &script::diagnose(&text, self.seeds.start).1);
        if let Some(output) = &self.output {
            if let [least, .., most] = drawn.sizes[..] {
                return Err(Failure::denied(
                    format!("{shown} starts servers of grids of {least} and of {most}"),
                    "a plan has one grid: give all starts the same number of servers",
                ));
            }
            fs::write(output, drawn.plan.to_string()).map_err(|e| write_error(output, &e))?;
            if self.format.is_none() {
                print(&printed.output)?;
            }
            print_error(format!("replay: chatroom sim replay {}\n", shell_path(output)).as_bytes());
        }
        if let Some(format) = self.format {
            let seed = self.seeds.start;
            let again = format!(
                "chatroom sim script --print --seeds {seed}..{} {}",
                seed + 1,
                shell_path(path)
            );
            let page = Page {
                title: &format!("A run of {shown}"),
                plan: Some(&drawn.plan),
                recorder: &drawn.recorder,
                violation: printed.violation.as_ref(),
                log: &delivery,
                notes: &[("again", again)],
            };
            print(format.write(&page).as_bytes())?;
        }
        if printed.errors.is_empty() && printed.violation.is_none() {
            Ok(ExitCode::SUCCESS)
        } else {
            Ok(ExitCode::FAILURE)
        }
    }

    pub(super) fn run(&self) -> Result<ExitCode, Failure> {
        if self.output.is_some() || self.format.is_some() {
            return self.draw();
        }
        let mut status = ExitCode::SUCCESS;
        let mut passed = 0_u64;
        let mut failed = 0_u64;
        for path in &self.files {
            let unread = |path: &Path, hint: &str, e| {
                Failure::denied(format!("cannot read {}: {e}", path.display()), hint)
            };
            let hint = "give files NAME.input; `chatroom lab DIR` writes some to DIR/tests";
            let text = read(path).map_err(|e| unread(path, hint, e))?;
            let name = path.file_stem().unwrap_or_default().to_string_lossy();
            let beside = path.with_extension("output");
            let expected = if self.print {
                None
            } else {
                let hint = "with --print the script needs no expected output";
                Some(read(&beside).map_err(|e| unread(&beside, hint, e))?)
            };
            for seed in self.seeds.clone() {
                let (printed, errors) = script::diagnose(&text, seed);
                let Some(expected) = &expected else {
                    print(&printed.output)?;
                    print_errors(&text, &printed, &errors);
                    if !printed.errors.is_empty() || printed.violation.is_some() {
                        status = ExitCode::FAILURE;
                    }
                    continue;
                };
                let same = lines(&printed.output).eq(lines(expected));
                if same && printed.violation.is_none() {
                    passed += 1;
                    continue;
                }
                failed += 1;
                status = ExitCode::FAILURE;
                print_line(format_args!("{name} wrong under seed {seed}"))?;
                if let Some(violation) = &printed.violation {
                    print_line(format_args!("  {}: {}", violation.property, violation.text))?;
                }
                print_line(format_args!(
                    "  chatroom sim script --print --seeds {seed}..{} {}",
                    seed + 1,
                    shell_path(path)
                ))?;
            }
        }
        if !self.print {
            print_line(format_args!("{passed} passed, {failed} failed"))?;
        }
        Ok(status)
    }
}
