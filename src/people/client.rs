//! A chat and its connection, for both the terminal and plain lines.

use super::app::{App, now};
use super::link::ConnectionEvent;
use crate::commands::connection::Stream;
use std::io::Write;
use std::net::SocketAddr;
use std::time::Duration;

/// A chat with its connection.
#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) app: App,
    stream: Option<Stream>,
    /// The server of the connection, or of the last one.
    server: Option<SocketAddr>,
}

impl Client {
    pub(crate) const fn new(app: App) -> Self {
        Self {
            app,
            stream: None,
            server: None,
        }
    }

    /// Handles an event of the connection.
    pub(crate) fn handle(&mut self, event: ConnectionEvent) {
        match event {
            ConnectionEvent::Connected(stream, server) => {
                self.stream = Some(stream);
                self.server = Some(server);
                self.app.session.handle_connected(now());
                self.app.status = format!("connected to {server}");
            }
            ConnectionEvent::Line(line) => {
                self.app.session.handle_line(now(), &line);
                self.handle_session_events();
            }
            ConnectionEvent::Disconnected => {
                self.stream = None;
                self.app.session.handle_disconnected();
                self.app.status = format!("{}trying the next server", self.loss());
            }
            ConnectionEvent::Unreachable => {
                self.app.status = format!("{}no server answers", self.loss());
            }
        }
    }

    /// Returns the beginning of a sentence about the server that was lost, if there was one.
    fn loss(&self) -> String {
        let lost = self.server.map(|server| format!("lost {server}, "));
        lost.unwrap_or_default()
    }

    fn handle_session_events(&mut self) {
        if self.app.handle_session_events() {
            self.close();
        }
    }

    /// Closes the connection. The reading thread then connects to the next server.
    fn close(&mut self) {
        if let Some(stream) = self.stream.take() {
            stream.end();
        }
    }

    pub(crate) fn flush(&mut self) {
        let Some(stream) = &mut self.stream else {
            return;
        };
        let output = std::mem::take(self.app.session.output());
        if stream.write_all(&output).is_err() {
            self.close();
        }
    }

    /// Handles expired timeouts and sends the output. Returns how long to wait at most before
    /// calling this again.
    pub(crate) fn tick(&mut self) -> Duration {
        self.app.session.handle_timeout(now());
        self.handle_session_events();
        self.flush();
        let due = self.app.session.next_timeout();
        let due = due.map(|due| due.millis().saturating_sub(now().millis()));
        Duration::from_millis(due.unwrap_or(1000).clamp(1, 1000))
    }
}
