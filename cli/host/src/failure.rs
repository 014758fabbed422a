//! The error of a failed command, as shown to the user.

use crate::stderr;
use std::fmt;
use std::process::ExitCode;

/// An error message of one sentence, a hint, and the exit status.
#[derive(Debug)]
pub struct Failure {
    message: String,
    hint: String,
    status: u8,
}

impl Failure {
    /// Creates the error for an invalid command line or configuration, with exit status 2.
    pub fn usage(message: impl fmt::Display, hint: impl fmt::Display) -> Self {
        Self {
            message: message.to_string(),
            hint: hint.to_string(),
            status: 2,
        }
    }

    /// Creates the error for a valid command that could not be carried out, with exit status 1.
    pub fn denied(message: impl fmt::Display, hint: impl fmt::Display) -> Self {
        Self {
            status: 1,
            ..Self::usage(message, hint)
        }
    }

    /// Creates the error for stored state that is corrupt or does not match the options, with exit
    /// status 5.
    pub fn refused(message: impl fmt::Display, hint: impl fmt::Display) -> Self {
        Self {
            status: 5,
            ..Self::usage(message, hint)
        }
    }

    /// Prefixes the error with its location, such as a line of a file.
    #[must_use]
    pub fn at(self, location: impl fmt::Display) -> Self {
        Self {
            message: format!("{location}: {}", self.message),
            ..self
        }
    }

    /// The error message without the hint.
    #[must_use]
    pub fn message(&self) -> &str {
        &self.message
    }

    /// Prints the message as a warning, with the hint, on standard error.
    pub fn warn(&self) {
        let text = format!("warning: {}\nhint: {}\n", self.message, self.hint);
        stderr::print_error(text.as_bytes());
    }

    /// Prints the error and the hint on standard error.
    pub fn report(&self) -> ExitCode {
        let text = format!("error: {}\nhint: {}\n", self.message, self.hint);
        stderr::print_last_error(&text);
        ExitCode::from(self.status)
    }
}
