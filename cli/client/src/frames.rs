//! A connection for the binary commands of `chatroom backup` and `chatroom restore`.

use crate::connection::{Connection, Service};
use crate::{Config, Error};
use std::time::{Duration, Instant};

/// Exchanges raw frames (length-prefixed messages) with one server of `--protocol agents`, without
/// retries or failover.
#[derive(Debug)]
pub struct Frames {
    connection: Connection,
    timeout: Duration,
}

impl Frames {
    /// Connects to the first server of `config`.
    pub fn connect(config: &Config) -> Result<Self, Error> {
        let address = &config.servers[0];
        let timeout = config.timeout;
        let connection = Connection::open(
            address,
            config.tls.as_ref(),
            &Service::Grid,
            Instant::now() + timeout,
        )?;
        Ok(Self {
            connection,
            timeout,
        })
    }

    /// Sends a frame that consists of `head` and `rest`.
    pub fn send(&mut self, head: &str, rest: &[u8]) -> Result<(), Error> {
        let mut frame = Vec::new();
        Service::Grid.encode(&mut frame, head, rest);
        Ok(self
            .connection
            .send(&frame, Instant::now() + self.timeout)?)
    }

    /// Returns the reply to the oldest frame that is still unanswered.
    pub fn reply(&mut self) -> Result<Vec<u8>, Error> {
        self.connection.wait_until(Instant::now() + self.timeout);
        self.connection.reply()
    }
}
