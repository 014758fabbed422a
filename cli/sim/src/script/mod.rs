//! `chatroom sim script`: runs the lab's scripts on a simulated network.

mod labs;
#[cfg(test)]
mod tests;
mod verdict;

use crate::chat::script::{Printed, ScriptError};
use crate::chat::{delivery, script};
use chatroom_cli::output_format::OutputFormat;
use chatroom_cli::sim::{range, write_error};
use chatroom_host::failure::Failure;
use chatroom_host::input;
use chatroom_host::output::{print, print_error, print_line, shell_path};
use chatroom_sim::plan::MAX_TEXT;
use chatroom_sim::view::Page;
use clap::Args;
use std::fs;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use verdict::Expected;

/// Run scripts for `chatroom master`, in simulated time.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Scripts of the chat lab can use every command of the master, including faults such as `cut`, `pause`, `kill` and \
`hold`. A line that cannot be run fails its script, unless NAME.errors lists the error.

EXAMPLE
    Run every lab script with a hundred network seeds each:

        chatroom lab course
        chatroom sim script --seeds 0..100 course/tests/*.input course/tests/failures/*.input

    Draw one script's run, and save it as a plan to edit and replay:

        chatroom sim script course/tests/message.input --format html --output run.plan > run.html

EXIT STATUS
    0  every output was as expected; with --print, --output or --format, no error was reported
    1  a script failed or belongs to another lab, or a file could not be read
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
    #[arg(long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Print the events of one script with one seed in this format, instead of comparing its
    /// output.
    #[arg(long, value_enum, conflicts_with = "print")]
    format: Option<OutputFormat>,
}

/// Reads a script or its output. As for the master, lines end with CR in a text without LF.
fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut text = input::utf8(input::read(path, MAX_TEXT)?);
    if !text.contains(&b'\n') {
        let ends = text.iter_mut().filter(|byte| **byte == b'\r');
        ends.for_each(|byte| *byte = b'\n');
    }
    Ok(text)
}

fn unreadable(path: &Path, error: &io::Error, hint: &str) -> Failure {
    Failure::denied(format!("cannot read {}: {error}", path.display()), hint)
}

/// Reads a script, which must be of the chat lab.
fn read_script(path: &Path) -> Result<Vec<u8>, Failure> {
    let hint = "give files NAME.input; `chatroom lab DIR` writes some to DIR/tests";
    let text = read(path).map_err(|e| unreadable(path, &e, hint))?;
    match labs::lab_of(&String::from_utf8_lossy(&text)) {
        "chat" => Ok(text),
        lab => Err(Failure::denied(
            format!(
                "{} is a script of the {lab} lab: expected one of the chat lab",
                path.display()
            ),
            format!(
                "`chatroom grade {}` runs it on real servers",
                shell_path(path)
            ),
        )),
    }
}

/// Reads the files beside a script that say what it should print.
fn read_expected(script: &Path) -> Result<Expected, Failure> {
    let hint = "with --print the script needs no expected output";
    let [output, errors] = ["output", "errors"].map(|ending| script.with_extension(ending));
    Ok(Expected {
        output: read(&output).map_err(|e| unreadable(&output, &e, hint))?,
        errors: match read(&errors) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Vec::new(),
            read => read.map_err(|e| unreadable(&errors, &e, hint))?,
        },
    })
}

/// Returns the errors in a script, each with its line, and then the violation that ended the run.
fn complaints(path: &Path, script: &[u8], printed: &Printed, errors: &[ScriptError]) -> Vec<u8> {
    let mut text = Vec::new();
    for (message, error) in printed.errors.split(|byte| *byte == b'\n').zip(errors) {
        let place = verdict::explain(path, script, error);
        text.extend([message, b"\n  ", place.as_bytes(), b"\n"].concat());
    }
    if let Some(violation) = &printed.violation {
        text.extend(format!("{}: {}\n", violation.property, violation.text).bytes());
    }
    text
}

impl Script {
    /// Runs one script under one seed, to save it or draw it.
    fn draw(&self, program: &str) -> Result<ExitCode, Failure> {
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
        let text = read_script(path)?;
        let drawn = script::record(&text, self.seeds.start);
        let printed = &drawn.printed;
        let (_, errors) = script::diagnose(&text, self.seeds.start);
        print_error(&complaints(path, &text, printed, &errors));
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
            print_error(format!("replay: {program} replay {}\n", shell_path(output)).as_bytes());
        }
        if let Some(format) = self.format {
            let seed = self.seeds.start;
            let again = format!(
                "{program} script --print --seeds {seed}..{} {}",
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

    /// `program` is how the commands that it suggests begin.
    pub(super) fn run(&self, program: &str) -> Result<ExitCode, Failure> {
        if self.output.is_some() || self.format.is_some() {
            return self.draw(program);
        }
        let mut status = ExitCode::SUCCESS;
        let mut passed = 0_u64;
        let mut failed = 0_u64;
        for path in &self.files {
            let text = read_script(path)?;
            let name = path.file_stem().unwrap_or_default().to_string_lossy();
            let expected = (!self.print).then(|| read_expected(path)).transpose()?;
            let mut last_details = Vec::new();
            for seed in self.seeds.clone() {
                let (printed, errors) = script::diagnose(&text, seed);
                let Some(expected) = &expected else {
                    print(&printed.output)?;
                    print_error(&complaints(path, &text, &printed, &errors));
                    if !printed.errors.is_empty() || printed.violation.is_some() {
                        status = ExitCode::FAILURE;
                    }
                    continue;
                };
                let (fault, details) = expected.judge(path, &text, &printed, &errors);
                if let Some(fault) = fault {
                    failed += 1;
                    status = ExitCode::FAILURE;
                    print_line(format_args!("{name} {fault} under seed {seed}"))?;
                } else {
                    passed += 1;
                }
                // A mistake in the script is the same under every seed.
                if details == last_details {
                    continue;
                }
                for line in &details {
                    print_line(format_args!("  {line}"))?;
                }
                last_details = details;
                if fault.is_some() {
                    print_line(format_args!(
                        "  {program} script --print --seeds {seed}..{} {}",
                        seed + 1,
                        shell_path(path)
                    ))?;
                }
            }
        }
        if !self.print {
            print_line(format_args!("{passed} passed, {failed} failed"))?;
        }
        Ok(status)
    }
}
