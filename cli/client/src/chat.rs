//! The chat, in FIFO order or in total order.

use crate::connection::{Connection, Service};
use crate::link::{Link, Repeat};
use crate::words::{Words, number};
use crate::{Config, Error, ErrorCode};
use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// After this much silence a watcher asks whether its server is still there.
const SILENCE: Duration = Duration::from_secs(1);

/// A client of a chat (`--protocol chat`).
#[derive(Debug)]
pub struct Chat(Link);

/// Refuses a text whose second line would be another command.
pub(crate) fn one_line(text: &str) -> Result<&str, Error> {
    let Some((first, _)) = text.split_once('\n') else {
        return Ok(text);
    };
    let why = format!("a newline after \"{first:.40}\": expected one line");
    Err(Error::new(ErrorCode::Invalid, why))
}

impl Chat {
    /// Returns a client, which connects at its first call.
    #[must_use]
    pub fn new(config: Config) -> Self {
        Self(Link::new(config, Service::Chat))
    }

    /// Sets the time limit of each further call.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.0.set_timeout(timeout);
    }

    /// Connects if necessary, and returns the address of the server in use.
    pub fn server(&mut self) -> Result<&str, Error> {
        self.0.server()
    }

    /// Broadcasts a line, without white space at its end. Returns once it is in the server's log, which
    /// in total order means that it is never lost.
    ///
    /// # Errors
    /// Chats have no sessions, so a text is sent once: without a confirmation the code is
    /// [`ErrorCode::Uncertain`].
    pub fn say(&mut self, text: &str) -> Result<(), Error> {
        // A broadcast has no reply, but the next command waits for it.
        let lines = format!("broadcast {}\nalive\n", one_line(text)?);
        self.ask(&lines, Repeat::Never, "alive ").map(drop)
    }

    /// Returns all texts in the server's log, joined by commas.
    pub fn log(&mut self) -> Result<String, Error> {
        self.ask("get\n", Repeat::Freely, "messages ")
    }

    /// Returns the ids of the servers that are up.
    pub fn alive(&mut self) -> Result<Vec<u32>, Error> {
        let ids = self.ask("alive\n", Repeat::Freely, "alive ")?;
        let parsed: Option<_> = ids.split(',').map(|id| number(id.as_bytes())).collect();
        parsed.ok_or_else(|| Error::unexpected(ids.as_bytes()))
    }

    /// Returns the last `past` events and all further ones, on a connection of their own.
    pub fn watch(&self, past: u32) -> Result<Events, Error> {
        let mut link = self.0.for_watcher();
        let received = subscribe(&mut link, past)?;
        Ok(Events { link, received })
    }

    /// Returns the reply without its `head`.
    fn ask(&mut self, lines: &str, repeat: Repeat, head: &str) -> Result<String, Error> {
        let mut call = self.0.call();
        let reply = self.0.ask(&mut call, lines.as_bytes(), repeat)?;
        let rest = reply.strip_prefix(head.as_bytes());
        let rest = rest.ok_or_else(|| Error::unexpected(&reply))?;
        Ok(String::from_utf8_lossy(rest).into_owned())
    }
}

/// What happens in a chat.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event {
    /// A text was added to the log.
    Delivered {
        /// The server that broadcast it.
        sender: u32,
        /// The text.
        text: String,
    },
    /// This server came up.
    Up(u32),
    /// This server went down.
    Down(u32),
    /// The watched server has missed texts.
    Gap {
        /// The server that broadcast them.
        sender: u32,
        /// How many.
        count: u64,
    },
    /// The connection was lost, and the events continue on a new one. Texts have no numbers from which
    /// to resume, so some may be missing or come again here.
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

/// The events of a chat. As an iterator it waits for the next one, and can be continued after an error.
#[derive(Debug)]
pub struct Events {
    link: Link,
    /// What arrived while the watch began: the past events, of which a server keeps 10,000.
    received: VecDeque<Event>,
}

/// Begins to watch, and returns the events that came before the server confirmed that.
fn subscribe(link: &mut Link, past: u32) -> Result<VecDeque<Event>, Error> {
    let lines = match past {
        0 => "watch\nalive\n".to_owned(),
        _ => format!("watch {past}\nalive\n"),
    };
    link.retry(&mut link.call(), Repeat::Freely, |connection, call| {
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

/// Returns the next line, which is the reply to `alive` if nothing else comes.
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
    /// Returns the next event, or `None` if there was none for about a second. That second is added to
    /// the time limit.
    pub fn poll(&mut self) -> Result<Option<Event>, Error> {
        if let Some(event) = self.received.pop_front() {
            return Ok(Some(event));
        }
        let Some(connection) = &mut self.link.connection else {
            self.received = subscribe(&mut self.link, 0)?;
            return Ok(Some(Event::Reconnected));
        };
        let line = listen(connection, self.link.config.timeout);
        let line = line.inspect_err(|_| self.link.leave());
        Ok(line.ok().and_then(|line| Event::parse(&line)))
    }
}

impl Iterator for Events {
    type Item = Result<Event, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        std::iter::repeat_with(|| self.poll()).find_map(Result::transpose)
    }
}
