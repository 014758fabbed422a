//! A client for the chat, which broadcasts messages in FIFO order or in total order.

use crate::connection::{Connection, Service};
use crate::link::{Link, Retry};
use crate::words::{Words, number};
use crate::{Config, Error, ErrorCode};
use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// After this much silence a watcher asks whether its server is still there.
const SILENCE: Duration = Duration::from_secs(1);

/// A client of a chat (`--protocol chat`).
#[derive(Debug)]
pub struct Chat(Link);

/// Rejects a message with a newline, because the server would run its second line as a command.
pub(crate) fn one_line(text: &str) -> Result<&str, Error> {
    let Some((first, _)) = text.split_once('\n') else {
        return Ok(text);
    };
    let why = format!("a newline after \"{first:.40}\": expected one line");
    Err(Error::new(ErrorCode::Invalid, why))
}

impl Chat {
    /// Creates a client, which connects on its first call.
    #[must_use]
    pub fn new(config: Config) -> Self {
        Self(Link::new(config, Service::Chat))
    }

    /// Sets the timeout for subsequent calls.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.0.set_timeout(timeout);
    }

    /// Connects if necessary, and returns the address of the server in use.
    pub fn server(&mut self) -> Result<&str, Error> {
        self.0.server()
    }

    /// Broadcasts a one-line message, without trailing white space. Returns once the message is in
    /// the server's log. If the servers run with `--order total`, the message is committed by then.
    ///
    /// # Errors
    /// The chat does not deduplicate client requests, so a message is never retried: if no
    /// acknowledgement arrives, the code is [`ErrorCode::Uncertain`].
    pub fn say(&mut self, text: &str) -> Result<(), Error> {
        // A broadcast has no reply. Commands run in order, so the reply to `alive` acknowledges it.
        let lines = format!("broadcast {}\nalive\n", one_line(text)?);
        self.ask(&lines, Retry::Never, "alive ").map(drop)
    }

    /// Returns all messages in the server's log, joined by commas.
    pub fn log(&mut self) -> Result<String, Error> {
        self.ask("get\n", Retry::Freely, "messages ")
    }

    /// Returns the ids of the servers that the connected server considers up.
    pub fn alive(&mut self) -> Result<Vec<u32>, Error> {
        let ids = self.ask("alive\n", Retry::Freely, "alive ")?;
        let parsed: Option<_> = ids.split(',').map(|id| number(id.as_bytes())).collect();
        parsed.ok_or_else(|| Error::unexpected(ids.as_bytes()))
    }

    /// Streams up to `past` of the most recent events, followed by all new events. The stream uses
    /// a separate connection.
    pub fn watch(&self, past: u32) -> Result<Events, Error> {
        let mut link = self.0.for_watcher();
        let received = subscribe(&mut link, past)?;
        Ok(Events { link, received })
    }

    /// Sends commands, and returns the reply without its expected prefix `head`.
    fn ask(&mut self, lines: &str, policy: Retry, head: &str) -> Result<String, Error> {
        let mut call = self.0.call();
        let reply = self.0.ask(&mut call, lines.as_bytes(), policy)?;
        let rest = reply.strip_prefix(head.as_bytes());
        let rest = rest.ok_or_else(|| Error::unexpected(&reply))?;
        Ok(String::from_utf8_lossy(rest).into_owned())
    }
}

/// An event in a chat.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event {
    /// A message was added to the log.
    Delivered {
        /// The server that broadcast it.
        sender: u32,
        /// The message.
        text: String,
    },
    /// The server with this id came up.
    Up(u32),
    /// The server with this id went down.
    Down(u32),
    /// The watched server has missed messages.
    Gap {
        /// The server that broadcast them.
        sender: u32,
        /// The number of missed messages.
        count: u64,
    },
    /// The connection was lost, and the events continue on a new one. Messages have no sequence
    /// numbers from which to resume, so some may be missing or repeated at this point.
    Reconnected,
}

impl Event {
    /// Returns `None` for other lines, such as the reply to `alive`.
    fn parse(line: &[u8]) -> Option<Self> {
        let event = Words::parse(line, |words| match (words.word(), words.number()?) {
            (b"delivered", sender) => {
                let text = String::from_utf8_lossy(words.rest()).into_owned();
                Some(Self::Delivered { sender, text })
            }
            (b"up", id) => Some(Self::Up(id)),
            (b"down", id) => Some(Self::Down(id)),
            (b"gap", sender) => words.number().map(|count| Self::Gap { sender, count }),
            _ => None,
        });
        event.ok()
    }
}

/// A stream of chat events. The iterator blocks until the next event, and stays usable after an
/// error.
#[derive(Debug)]
pub struct Events {
    link: Link,
    /// The past events that the server replayed when the watch began. A server keeps 10,000.
    received: VecDeque<Event>,
}

/// Begins to watch, and returns the events that came before the server confirmed that.
fn subscribe(link: &mut Link, past: u32) -> Result<VecDeque<Event>, Error> {
    let lines = match past {
        0 => "watch\nalive\n".to_owned(),
        _ => format!("watch {past}\nalive\n"),
    };
    link.retry(&mut link.call(), Retry::Freely, |connection, call| {
        connection.send(lines.as_bytes(), call.attempt())?;
        let mut events = VecDeque::new();
        loop {
            match connection.reply()? {
                line if line.starts_with(b"alive ") => return Ok(events),
                line => events.extend(Event::parse(&line)),
            }
        }
    })
}

/// Returns the server's next line. After [`SILENCE`] without one, probes the server with `alive`.
fn listen(connection: &mut Connection, timeout: Duration) -> Result<Vec<u8>, Error> {
    let silent_at = Instant::now() + SILENCE;
    connection.wait_until(silent_at);
    match connection.reply() {
        Err(_) if Instant::now() >= silent_at => {
            connection.send(b"alive\n", silent_at + timeout / 2)?;
            connection.reply()
        }
        line => line,
    }
}

impl Events {
    /// Returns the next event. Returns `None` if the connection was lost (the next call
    /// reconnects), or after about a second without an event. That wait does not count towards the
    /// client's timeout.
    pub fn poll(&mut self) -> Result<Option<Event>, Error> {
        if let Some(event) = self.received.pop_front() {
            return Ok(Some(event));
        }
        let Some(connection) = &mut self.link.connection else {
            self.received = subscribe(&mut self.link, 0)?;
            return Ok(Some(Event::Reconnected));
        };
        let line = listen(connection, self.link.config.timeout);
        let line = line.inspect_err(|_| self.link.fail_over());
        Ok(line.ok().and_then(|line| Event::parse(&line)))
    }
}

impl Iterator for Events {
    type Item = Result<Event, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        std::iter::repeat_with(|| self.poll()).find_map(Result::transpose)
    }
}
