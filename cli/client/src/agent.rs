//! A client for an agent that the grid file declares.

use crate::chat::one_line;
use crate::connection::Service;
use crate::pipeline::Pipeline;
use crate::requests::Kind;
use crate::{Config, Error, ErrorCode};
use std::time::Duration;

/// A client for one agent in a grid. Clones share a connection, and can send requests concurrently.
#[derive(Clone, Debug)]
pub struct Agent(Pipeline);

pub(crate) fn agent_name(name: &str) -> Result<String, Error> {
    if name.is_empty() || name.contains(char::is_whitespace) {
        let why = format!("agent {name:?}: expected a name of one word");
        return Err(Error::new(ErrorCode::Invalid, why));
    }
    Ok(name.to_owned())
}

impl Agent {
    /// Creates a client for the named agent. The client connects on its first call.
    ///
    /// # Errors
    /// The name is not one word.
    pub fn new(config: Config, name: &str) -> Result<Self, Error> {
        Ok(Self(Pipeline::new(
            config,
            Service::Agent(agent_name(name)?),
        )))
    }

    /// Sets the timeout for subsequent calls.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.0.set_timeout(timeout);
    }

    /// Connects if necessary, and returns the address of the server in use.
    ///
    /// # Errors
    /// No server answers, or none has the agent.
    pub fn server(&mut self) -> Result<&str, Error> {
        self.0.server()
    }

    /// Sends a one-line message, trimmed of white space, and returns the answer. The answer may
    /// have several lines, and is empty if the agent handled the message without answering.
    ///
    /// The client retries within a session, which lets servers deduplicate the retries, so the
    /// message takes effect once. There are no retries if the server does not open a session for
    /// this client, or if the message begins with `@grid`. In those cases, the call times out if
    /// the agent does not answer.
    ///
    /// # Errors
    /// If the message was sent and no reply arrives, the code is [`ErrorCode::Uncertain`]. A reply
    /// that begins with `error` is [`ErrorCode::Rejected`], unless it carries its own error code. A
    /// server command (`codes`, `status`, `agent NAME`) is `Invalid`.
    pub fn ask(&mut self, message: &str) -> Result<String, Error> {
        let message = one_line(message)?.trim_matches([' ', '\t', '\r', '\x0b', '\x0c']);
        if message.starts_with("agent ") || ["codes", "status"].contains(&message) {
            let why = format!("{message:?} is a command of the server: expected a message");
            return Err(Error::new(ErrorCode::Invalid, why));
        }
        let kind = if message.starts_with("@grid") {
            Kind::Unrepeatable
        } else {
            Kind::Write
        };
        let answer = self.0.ask(kind, message.into())?;
        Ok(String::from_utf8_lossy(&answer).into_owned())
    }
}
