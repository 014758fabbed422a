//! `chatroom ask`: messages to an agent from a shell.

use super::client_options::{ClientOptions, failure};
use crate::people::escape::escape_untrusted;
use chatroom_client::{Agent, ErrorCode};
use chatroom_host::failure::Failure;
use chatroom_host::output::print_line;
use clap::Args;
use std::io::{IsTerminal, stdin, stdout};
use std::process::ExitCode;

/// Send a message to an agent, and print its answer.
///
/// An agent is a replicated service that the grid file declares. You can reach it through any
/// server.
#[derive(Debug, Args)]
#[command(after_long_help = "\
EXAMPLE
    chatroom ask --grid shop.toml stock add tea 5
    chatroom ask --server 10001 stock take tea

EXIT STATUS
    0  every message was handled
    1  an answer begins with `error`, or no server answers
    2  the command line or the grid file is wrong")]
pub(crate) struct Ask {
    /// The agent's name in the grid file.
    agent: String,
    /// The message. If omitted, each line of standard input is sent as a message.
    #[arg(value_name = "WORD")]
    words: Vec<String>,
    #[command(flatten)]
    client: ClientOptions,
}

impl Ask {
    pub(crate) fn run(&self) -> Result<ExitCode, Failure> {
        let mut agent = Agent::new(self.client.config()?, &self.agent).map_err(failure)?;
        agent.server().map_err(failure)?;
        let mut is_answered = true;
        let mut ask = |message: &str| {
            let answer = agent.ask(message).or_else(|error| {
                if matches!(error.code, ErrorCode::Unavailable | ErrorCode::Uncertain) {
                    Err(failure(error))
                } else {
                    Ok(format!("error {}", error.message))
                }
            })?;
            is_answered &= !answer.starts_with("error ");
            if stdout().is_terminal() {
                answer
                    .split('\n')
                    .map(escape_untrusted)
                    .try_for_each(print_line)
            } else {
                print_line(answer)
            }
        };
        if self.words.is_empty() {
            for line in stdin().lines() {
                ask(&line.map_err(|error| {
                    Failure::denied(
                        format!("cannot read standard input: {error}"),
                        "messages are lines of UTF-8",
                    )
                })?)?;
            }
        } else {
            self.words.join(" ").lines().try_for_each(&mut ask)?;
        }
        Ok(ExitCode::from(u8::from(!is_answered)))
    }
}
