//! Output of commands: results on standard output, diagnostics on standard error.

pub use crate::shell::{shell_path, shell_word};
pub use crate::stderr::print_error;

use crate::failure::Failure;
use crate::stderr::{print_last_error, without_keys};
use std::fmt;
use std::io::{self, ErrorKind, IsTerminal, Write};
use std::process;

/// Prints `bytes` on standard output.
///
/// A broken pipe is not an error: the command continues, and its exit status reports the result.
///
/// # Errors
/// If writing fails for another reason.
pub fn print(bytes: &[u8]) -> Result<(), Failure> {
    let mut stdout = io::stdout().lock();
    match stdout.write_all(bytes).and_then(|()| stdout.flush()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => Err(Failure::denied(
            format!("cannot print: {error}"),
            "check the free space where standard output is written",
        )),
        _ => Ok(()),
    }
}

/// Prints a line on standard output, as [`print()`] does.
pub fn print_line(line: impl fmt::Display) -> Result<(), Failure> {
    print(format!("{line}\n").as_bytes())
}

/// Prints the help text or the error that parsing the command line produced, and exits the process.
pub fn exit_with(error: &clap::Error) -> ! {
    let text = error.to_string();
    // A terminal gets colours.
    if !error.use_stderr() || io::stderr().is_terminal() && without_keys(&text) == text {
        error.exit();
    }
    print_last_error(&text);
    process::exit(error.exit_code())
}
