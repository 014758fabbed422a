//! Compares the run of a script with its expected output and errors, as the grader does.

use crate::chat::script::{ErrorKind, Printed, ScriptError};
use chatroom_host::input::odd_character;
use std::path::Path;

/// How the master's messages begin if it could not run a line. Its other messages are warnings.
const FAILURES: [&[u8]; 3] = [b"Invalid ", b"Master or testcase error!", b"Timeout!"];
/// The most lines of a difference that are shown.
const SHOWN_LINES: usize = 5;
/// The most bytes of a line that are shown.
const SHOWN_BYTES: usize = 120;

/// The contents of NAME.output, and of NAME.errors, which has the beginning of each error message.
pub(super) struct Expected {
    pub(super) output: Vec<u8>,
    pub(super) errors: Vec<u8>,
}

impl Expected {
    /// Returns why a run failed, if it did, and lines that say what was unexpected.
    pub(super) fn judge(
        &self,
        path: &Path,
        script: &[u8],
        printed: &Printed,
        errors: &[ScriptError],
    ) -> (Option<&'static str>, Vec<String>) {
        let mut details = Vec::new();
        let mut fault = None;
        let mut listed = lines(&self.errors).into_iter().peekable();
        for (message, error) in printed.errors.split(|byte| *byte == b'\n').zip(errors) {
            if listed.next_if(|start| message.starts_with(start)).is_some() {
                continue;
            }
            let is_failure = FAILURES.iter().any(|start| message.starts_with(start));
            let level = if is_failure { "error" } else { "warning" };
            details.push(format!("{level}: {}", excerpt(message, 0)));
            details.push(format!("  {}", explain(path, script, error)));
            fault = fault.or(is_failure.then_some("has errors"));
        }
        for missing in listed {
            let file = path.with_extension("errors");
            let missing = excerpt(missing, 0);
            details.push(format!(
                "{} lists an error that did not occur: {missing}",
                file.display()
            ));
            fault = Some("wrong");
        }
        let mut wrong = difference(
            &path.with_extension("output"),
            &self.output,
            &printed.output,
        );
        wrong.extend(
            printed
                .violation
                .iter()
                .map(|v| format!("{}: {}", v.property, v.text)),
        );
        fault = fault.or((!wrong.is_empty()).then_some("wrong"));
        details.extend(wrong);
        (fault, details)
    }
}

/// Says where an error is, and what the master expected there.
pub(super) fn explain(path: &Path, script: &[u8], error: &ScriptError) -> String {
    let ScriptError { line, expected, .. } = error;
    let text = script.split(|byte| *byte == b'\n').nth(line - 1);
    let text = text.filter(|_| error.kind != ErrorKind::InvalidResponse);
    let odd = odd_character(&String::from_utf8_lossy(text.unwrap_or_default()));
    format!(
        "line {line} of {}{odd}: expected {expected}",
        path.display()
    )
}

/// Returns the lines of an output. Line ends, and blanks before them, depend on the editor.
fn lines(output: &[u8]) -> Vec<&[u8]> {
    let lines = output.trim_ascii().split_inclusive(|byte| *byte == b'\n');
    lines.map(<[u8]>::trim_ascii_end).collect()
}

/// Describes the first lines that differ. Each query prints one line, so they are compared in pairs.
fn difference(file: &Path, expected: &[u8], printed: &[u8]) -> Vec<String> {
    let [expected, printed] = [expected, printed].map(lines);
    let pairs =
        (0..expected.len().max(printed.len())).map(|at| (at, [expected.get(at), printed.get(at)]));
    let different = pairs.filter(|(_, [expected, printed])| expected != printed);
    let describe = |(at, pair): (usize, [Option<&&[u8]>; 2])| {
        let [one, other] = pair.map(|line| line.copied().unwrap_or_default());
        let same = one.iter().zip(other).take_while(|(a, b)| a == b).count();
        let [expected, printed] =
            pair.map(|line| line.map_or("(no line)".into(), |line| excerpt(line, same)));
        [
            format!("line {} of {}:", at + 1, file.display()),
            format!("  expected: {expected}"),
            format!("  printed:  {printed}"),
        ]
    };
    different.take(SHOWN_LINES).flat_map(describe).collect()
}

/// Returns the part of a line around the byte `at`, with control characters escaped.
fn excerpt(line: &[u8], at: usize) -> String {
    let start = at.saturating_sub(SHOWN_BYTES / 2);
    let end = line.len().min(start + SHOWN_BYTES);
    let mut shown = String::from(if start > 0 { "…" } else { "" });
    for character in String::from_utf8_lossy(&line[start..end]).chars() {
        if character.is_control() {
            shown.extend(character.escape_debug());
        } else {
            shown.push(character);
        }
    }
    shown + if end < line.len() { "…" } else { "" }
}
