//! A client for an agent: a named, replicated service that the grid file declares.

use crate::chat::one_line;
use crate::connection::Service;
use crate::pipeline::Pipeline;
use crate::requests::Kind;
use crate::{Config, Error, ErrorCode};
use std::time::Duration;

/// A client of one agent of a grid. Clones share a connection, and have their requests in flight
/// together.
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
    /// Returns a client of the agent with this name, which connects at its first call.
    ///
    /// # Errors
    /// The name is not one word.
    pub fn new(config: Config, name: &str) -> Result<Self, Error> {
        Ok(Self(Pipeline::new(
            config,
            Service::Agent(agent_name(name)?),
        )))
    }

    /// Sets the timeout of each later call.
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

    /// Sends a message of one line, without white space at its ends, and returns the answer, which
    /// may have several lines. It is empty if the agent has handled the message without answering.
    ///
    /// The message is retried in a session, by which servers recognise repetitions, so that it
    /// takes effect once. It is sent only once if the server opens no session for this client, or
    /// if it begins with `@grid`. A message that the agent does not answer then times out.
    ///
    /// # Errors
    /// If the message was sent and no reply arrives, the code is [`ErrorCode::Uncertain`]. A reply
    /// that begins with `error` is [`ErrorCode::Rejected`], unless it has a code. A server command
    /// (`codes`, `status`, `agent NAME`) is `Invalid`.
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
