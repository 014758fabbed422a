//! `chatroom say`, `chatroom watch` and `chatroom get`: a grid from a shell.

use super::connection::Stream;
use super::servers::{Servers, ServersOrArguments, connect_by};
use crate::people::app::now;
use crate::people::escape::escape_untrusted;
use crate::people::input::{self, InvalidLine};
use chatroom_core::ErrorCode;
use chatroom_host::failure::Failure;
use chatroom_host::output::{print, print_line};
use chatroom_rooms::{Message, Name, Room, Text, Time, Verb};
use clap::Args;
use std::io::{BufRead, BufReader, ErrorKind, IsTerminal, Write, stdout};
use std::net::SocketAddr;
use std::process::ExitCode;

/// Broadcast messages: the arguments, or each line of standard input.
///
/// The command uses the first server that responds, and exits once that server has accepted all
/// messages. The messages are then in the server's log and on their way to the other servers.
#[derive(Debug, Args)]
#[command(after_long_help = "\
EXAMPLE
    chatroom say hello, grid
    dmesg --follow | chatroom say --server 10001 --as kernel --room logs

EXIT STATUS
    0  the server accepted every message
    1  no server answers, or the server refused a message
    2  the command line is wrong")]
pub(crate) struct Say {
    /// The message. If omitted, each line of standard input is sent as a message.
    #[arg(value_name = "TEXT")]
    words: Vec<String>,
    /// Send to a chat room under this user name, instead of broadcasting the bare message.
    #[arg(long = "as", value_name = "NAME", value_parser = Name::new)]
    name: Option<Name>,
    /// The room to send to.
    #[arg(long, value_name = "ROOM", default_value = "#lobby", value_parser = Room::typed, requires = "name")]
    room: Room,
    #[command(flatten)]
    servers: Servers,
}

/// Print the events of a grid as they happen, one per line.
///
/// Events are printed as the server sends them: `delivered SENDER TEXT`, `up ID`, `down ID` and
/// `gap SENDER COUNT`. On a terminal, control characters in messages are escaped.
#[derive(Debug, Args)]
#[command(after_long_help = "\
EXAMPLE
    chatroom watch --past 10
    chatroom watch --texts --count 1

EXIT STATUS
    0  COUNT messages were printed, or standard output was closed
    1  no server answers, or the connection was lost
    2  the command line is wrong")]
pub(crate) struct Watch {
    /// Begin with the last COUNT lines.
    #[arg(long, value_name = "COUNT", default_value_t = 0)]
    past: u32,
    /// Print only the messages.
    #[arg(long)]
    texts: bool,
    /// Exit after this many messages.
    #[arg(long, value_name = "COUNT")]
    count: Option<u64>,
    #[command(flatten)]
    servers: ServersOrArguments,
}

/// Print the log of a server: every message that it received, joined by commas.
#[derive(Debug, Args)]
#[command(after_long_help = "\
EXIT STATUS
    0  the log was printed
    1  no server answers, or the connection was lost
    2  the command line is wrong")]
pub(crate) struct Get {
    #[command(flatten)]
    servers: ServersOrArguments,
}

/// How much is read from a server at once, in bytes.
const BUFFER: usize = 64 << 10;

/// A connection on which each request waits for its reply.
struct Client {
    reads: BufReader<Stream>,
    server: SocketAddr,
}

impl Client {
    fn connect(servers: &Servers) -> Result<Self, Failure> {
        let (dialler, addresses) = servers.resolve()?;
        let (stream, server) = connect_by(&dialler, &addresses)?;
        let reads = BufReader::with_capacity(BUFFER, stream);
        let mut client = Self { reads, server };
        client.send("codes\nalive\n")?;
        let mut answer = client.read_line()?;
        // A server that was written for the lab may ignore `codes`, or answer with an error.
        if !answer.starts_with(b"alive ") {
            answer = client.read_line()?;
        }
        if answer.starts_with(b"alive ") {
            Ok(client)
        } else {
            Err(Self::refusal(&answer))
        }
    }

    /// Returns the code and the reason of an answer that is an error.
    fn error(answer: &[u8]) -> Option<(ErrorCode, String)> {
        let error = String::from_utf8_lossy(answer.strip_prefix(b"error ")?);
        let (code, why) = ErrorCode::split(&error).unwrap_or((ErrorCode::Rejected, &error));
        Some((code, escape_untrusted(why)))
    }

    fn refusal(answer: &[u8]) -> Failure {
        let (code, why) = Self::error(answer).unwrap_or_else(|| {
            let answer = escape_untrusted(&String::from_utf8_lossy(answer));
            (ErrorCode::Invalid, answer)
        });
        let hint = match code {
            ErrorCode::Invalid => "this requires a server with --protocol chat",
            ErrorCode::Forbidden => {
                "use a certificate with that role, as from `chatroom cert client GRID write`"
            }
            ErrorCode::Unavailable | ErrorCode::Uncertain => {
                "--server sets which one is asked; with --order total, a majority must be up"
            }
            ErrorCode::TooLong | ErrorCode::Full | ErrorCode::Rejected | _ => {
                "another server of a chat may accept it: --server sets which one is asked"
            }
        };
        Failure::denied(format!("the server refused: {why}"), hint)
    }

    fn send(&mut self, lines: &str) -> Result<(), Failure> {
        let written = self.reads.get_mut().write_all(lines.as_bytes());
        written.map_err(|e| self.lost(e))
    }

    /// Returns the next line, without its newline.
    fn read_line(&mut self) -> Result<Vec<u8>, Failure> {
        let mut line = Vec::new();
        let read = self.reads.read_until(b'\n', &mut line);
        read.map_err(|e| self.lost(e))?;
        match line.pop_if(|last| *last == b'\n') {
            Some(_) => Ok(line),
            None => Err(self.lost("it closed the connection")),
        }
    }

    fn lost(&self, why: impl std::fmt::Display) -> Failure {
        Failure::denied(
            format!("lost the connection to {}: {why}", self.server),
            "is it still running? Its log says why it closed a connection, such as that of a client \
             that did not keep up. If it uses TLS, set --tls-cert, --tls-key and --tls-ca",
        )
    }
}

impl Say {
    pub(crate) fn run(self) -> Result<ExitCode, Failure> {
        let mut server = Client::connect(&self.servers)?;
        let mut last = now();
        if !self.words.is_empty() {
            return match self.say(&mut server, &mut last, &self.words.join(" "))? {
                None => Ok(ExitCode::SUCCESS),
                Some(why) => Err(Failure::denied(why, "split it into several messages")),
            };
        }
        let mut is_complete = true;
        for (number, line) in (1..).zip(input::lines()) {
            let line = line.map_err(|e| {
                Failure::denied(
                    format!("cannot read standard input: {e}"),
                    "messages are lines of UTF-8",
                )
            })?;
            let said = match line {
                Ok(line) => {
                    let refused = self.say(&mut server, &mut last, &line)?;
                    refused.map_or(Ok(()), |why| Err(InvalidLine::new(number, why)))
                }
                Err(invalid) => Err(invalid),
            };
            if let Err(invalid) = said {
                invalid.report();
                is_complete = false;
            }
        }
        Ok(ExitCode::from(u8::from(!is_complete)))
    }

    /// Sends each non-blank line of `given` as a message, and waits for the server's reply. Skips
    /// messages that are refused as too long, and returns the first such refusal. Fails on any
    /// other refusal.
    fn say(
        &self,
        server: &mut Client,
        last: &mut Time,
        given: &str,
    ) -> Result<Option<String>, Failure> {
        let mut refused = None;
        let texts: Vec<String> = match &self.name {
            None => given
                .lines()
                .filter(|line| !line.trim().is_empty())
                .map(str::to_owned)
                .collect(),
            Some(name) => {
                let tells = |text| {
                    *last = now().max(last.after(1));
                    Message {
                        time: *last,
                        name: name.clone(),
                        verb: Verb::Tells(self.room.clone(), text),
                    }
                };
                Text::typed(given)
                    .into_iter()
                    .map(tells)
                    .map(|message| message.to_string())
                    .collect()
            }
        };
        for text in texts {
            // The reply to `alive` confirms that the message was accepted.
            server.send(&format!("broadcast {text}\nalive\n"))?;
            let mut answer = server.read_line()?;
            if let Some((ErrorCode::TooLong, why)) = Client::error(&answer) {
                refused.get_or_insert(format!("the server refused the message: {why}"));
                answer = server.read_line()?;
            }
            if !answer.starts_with(b"alive ") {
                return Err(Client::refusal(&answer));
            }
        }
        Ok(refused)
    }
}

impl Watch {
    pub(crate) fn run(self) -> Result<ExitCode, Failure> {
        let mut server = Client::connect(&self.servers.0)?;
        match self.past {
            0 => server.send("watch\n")?,
            past => server.send(&format!("watch {past}\n"))?,
        }
        let on_terminal = stdout().is_terminal();
        let mut left = self.count;
        let mut shown = Vec::new();
        while left != Some(0) {
            let line = server.read_line()?;
            if line.starts_with(b"error ") {
                return Err(Client::refusal(&line));
            }
            let text = line.strip_prefix(b"delivered ");
            if text.is_some() {
                left = left.map(|left| left - 1);
            }
            let part = match (self.texts, text) {
                (false, _) => Some(&line[..]),
                (true, Some(text)) => text.splitn(2, |byte| *byte == b' ').nth(1).or(Some(text)),
                (true, None) => None,
            };
            if let Some(part) = part {
                if on_terminal {
                    let text = escape_untrusted(&String::from_utf8_lossy(part));
                    shown.extend_from_slice(text.as_bytes());
                } else {
                    shown.extend_from_slice(part)
                }
                shown.push(b'\n');
            }
            // Lines that arrived together are written together: the server disconnects a client
            // that cannot keep up.
            if left != Some(0) && server.reads.buffer().contains(&b'\n') {
                continue;
            }
            let mut out = stdout().lock();
            match out.write_all(&shown).and_then(|()| out.flush()) {
                Ok(()) => shown.clear(),
                Err(e) if e.kind() == ErrorKind::BrokenPipe => return Ok(ExitCode::SUCCESS),
                Err(e) => {
                    return Err(Failure::denied(
                        format!("cannot print: {e}"),
                        "check the free space where standard output is written",
                    ));
                }
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

impl Get {
    pub(crate) fn run(self) -> Result<ExitCode, Failure> {
        let mut server = Client::connect(&self.servers.0)?;
        server.send("get\n")?;
        let answer = server.read_line()?;
        let Some(log) = answer.strip_prefix(b"messages ") else {
            return Err(Client::refusal(&answer));
        };
        if stdout().is_terminal() {
            print_line(escape_untrusted(&String::from_utf8_lossy(log)))?;
        } else {
            print(log)?;
            print(b"\n")?;
        }
        Ok(ExitCode::SUCCESS)
    }
}
