//! A connection to one server: the initial handshake, and the parsing of replies.

use crate::requests::Expected;
use crate::socket::Socket;
use crate::words::number;
use crate::{Error, ErrorCode, Stream, Tls};
use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, Write};
use std::time::{Duration, Instant};

/// The maximum size of a reply in bytes, enough for a chat's whole log. A larger one fails the
/// connection.
const MAX_REPLY: usize = (1 << 30) + 64;
/// How much is read at once, in bytes.
const CHUNK_SIZE: usize = 16 << 10;
/// The most digits in the length of a frame.
const MAX_DIGITS: usize = 10;

/// The service that a client uses. Requests to `Store` and `Grid` are length-prefixed frames; the
/// others are lines.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Service {
    /// `--protocol kv`, or the agent with this name.
    Store(Option<String>),
    Chat,
    Agent(String),
    /// The administrative commands of a cluster that runs agents (named, replicated services).
    Grid,
}

impl Service {
    pub(crate) const fn is_framed(&self) -> bool {
        matches!(self, Self::Store(_) | Self::Grid)
    }

    pub(crate) fn agent(&self) -> Option<&str> {
        match self {
            Self::Store(Some(name)) | Self::Agent(name) => Some(name),
            Self::Store(None) | Self::Chat | Self::Grid => None,
        }
    }

    /// Appends a request that consists of `head` and `rest`.
    pub(crate) fn encode(&self, out: &mut Vec<u8>, head: &str, rest: &[u8]) {
        if self.is_framed() {
            out.extend_from_slice((head.len() + rest.len()).to_string().as_bytes());
            out.push(b'-');
        }
        out.extend_from_slice(head.as_bytes());
        out.extend_from_slice(rest);
        if !self.is_framed() {
            out.push(b'\n');
        }
    }
}

/// Converts an `error` reply to an `Err`, and returns any other reply unchanged.
pub(crate) fn accept(reply: Vec<u8>) -> Result<Vec<u8>, Error> {
    match reply.strip_prefix(b"error ") {
        Some(why) => Err(Error::parse(&String::from_utf8_lossy(why))),
        None => Ok(reply),
    }
}

/// Refuses a server whose reply to `status` shows that it is too old for this client.
pub fn check_version(status: &str) -> Result<(), Error> {
    let mut fields = status.split(' ');
    let patch = fields.find_map(|field| field.strip_prefix("version=0.1.")?.parse::<u32>().ok());
    match patch {
        Some(patch @ ..6) => {
            let message = format!("the server runs version 0.1.{patch}: expected 0.1.6 or later");
            Err(Error::new(ErrorCode::Invalid, message))
        }
        _ => Ok(()),
    }
}

#[derive(Debug)]
pub(crate) struct Connection {
    stream: Stream,
    pub(crate) address: String,
    pub(crate) service: Service,
    /// The replies that the server owes to pipelined requests, in order.
    pub(crate) expected: VecDeque<Expected>,
    /// True until an agent's server refuses to open a session, as it does for the role `read`.
    pub(crate) has_sessions: bool,
    /// Whether the latest reply came from a subscription, so that more follow.
    pub(crate) is_subscribed: bool,
    /// What has arrived of an agent's reply of several lines, and how many lines are missing.
    lines: Vec<u8>,
    lines_left: usize,
    /// Received bytes that are not parsed yet. The first `searched` of them contain no newline.
    input: Vec<u8>,
    searched: usize,
    chunk: Vec<u8>,
    /// Whether the server was the leader when last asked. For an agent: whether it led any of its
    /// shards. Always true for `Service::Grid`, and for a chat without a leader.
    pub(crate) leads: bool,
    /// How long connecting took, including the handshake.
    pub(crate) greeting: Duration,
}

impl Connection {
    pub(crate) fn open(
        address: &str,
        tls: Option<&Tls>,
        service: &Service,
        deadline: Instant,
    ) -> Result<Self, Error> {
        let began = Instant::now();
        let mut new = Self {
            stream: Stream::new(Socket::connect(address, deadline)?, tls)?,
            address: address.into(),
            service: service.clone(),
            expected: VecDeque::new(),
            has_sessions: true,
            is_subscribed: false,
            lines: Vec::new(),
            lines_left: 0,
            input: Vec::new(),
            searched: 0,
            chunk: vec![0; CHUNK_SIZE],
            leads: false,
            greeting: Duration::ZERO,
        };
        let mut greeting = new.request("codes");
        if let Some(name) = service.agent() {
            greeting.extend(new.request(&format!("agent {name}")));
        }
        greeting.extend(new.request("status"));
        let is_agent = matches!(service, Service::Agent(_));
        if is_agent {
            greeting.extend(new.request("@grid lines"));
        }
        new.send(&greeting, deadline)?;
        let first = new.receive().map_err(|mut error| {
            // A server that runs another service would still be waiting for a newline.
            if service.is_framed() && Instant::now() >= deadline {
                error.message = match service.agent() {
                    Some(_) => "no greeting: the server hangs, is too old, or runs no agents that take frames",
                    None => "no greeting: the server hangs, is too old, or runs no store",
                }
                .into();
            }
            error
        })?;
        // After an error, the server either closes the connection or says which version it runs.
        if first != b"codes" && !first.starts_with(b"error ") {
            return Err(Error::unexpected(&first));
        }
        new.read_status()?;
        if is_agent {
            let confirmation = new.reply()?;
            if confirmation != b"lines" {
                return Err(Error::unexpected(&confirmation));
            }
        }
        new.greeting = began.elapsed();
        Ok(new)
    }

    fn request(&self, command: &str) -> Vec<u8> {
        let mut request = Vec::new();
        self.service.encode(&mut request, command, b"");
        request
    }

    /// Asks again whether the server leads.
    pub(crate) fn check(&mut self, deadline: Instant) -> Result<(), Error> {
        self.send(&self.request("status"), deadline)?;
        self.read_status()
    }

    fn read_status(&mut self) -> Result<(), Error> {
        let reply = self.reply()?;
        let status = String::from_utf8_lossy(&reply);
        check_version(&status)?;
        let field = |name| status.split(' ').find_map(|field| field.strip_prefix(name));
        self.leads = match (self.service.agent(), field("leads=")) {
            _ if !status.starts_with("status ") => return Err(Error::unexpected(&reply)),
            _ if self.service == Service::Grid => true,
            (Some(name), Some(groups)) => {
                let mut groups = groups.trim_matches(['[', ']']).split(',');
                groups.any(|group| group.split('/').next() == Some(name))
            }
            (None, None) => field("role=").is_none_or(|role| role == "leader"),
            (None, Some(_)) => {
                let message = "the server runs agents: expected the name of one";
                return Err(Error::new(ErrorCode::Invalid, message));
            }
            (Some(_), None) => return Err(Error::unexpected(&reply)),
        };
        Ok(())
    }

    /// Returns whether the connection seems open and has no unread data, so that the next reply
    /// would belong to the next request.
    pub(crate) fn is_quiet(&self) -> bool {
        self.input.is_empty() && self.stream.socket.is_quiet()
    }

    pub(crate) fn is_busy(&self) -> bool {
        !self.expected.is_empty()
    }

    /// Sets the deadline of what is received from now on.
    pub(crate) const fn wait_until(&mut self, deadline: Instant) {
        self.stream.socket.deadline = Some(deadline);
    }

    /// Sends requests. The deadline also holds for their replies.
    pub(crate) fn send(&mut self, requests: &[u8], deadline: Instant) -> io::Result<()> {
        self.wait_until(deadline);
        self.stream.write_all(requests)
    }

    /// Returns the next reply. An `error` reply becomes an `Err`.
    pub(crate) fn reply(&mut self) -> Result<Vec<u8>, Error> {
        accept(self.receive()?)
    }

    /// Returns the next reply with all of its lines, if it has arrived.
    pub(crate) fn take_whole(&mut self) -> Result<Option<Vec<u8>>, Error> {
        let counts_lines = matches!(self.service, Service::Agent(_));
        while let Some(line) = self.take_reply()? {
            if self.lines_left > 0 {
                self.lines.extend(line);
                self.lines_left -= 1;
                if self.lines_left == 0 {
                    return Ok(Some(std::mem::take(&mut self.lines)));
                }
                self.lines.push(b'\n');
                if self.lines.len() > MAX_REPLY {
                    return Err(Error::unexpected(&self.lines));
                }
            } else if let Some(count) = line.strip_prefix(b"@lines ").filter(|_| counts_lines) {
                self.lines_left = number(count).ok_or_else(|| Error::unexpected(&line))?;
                if self.lines_left == 0 {
                    return Ok(Some(Vec::new()));
                }
            } else {
                return Ok(Some(line));
            }
        }
        Ok(None)
    }

    /// Returns the next line or frame, whatever it says. After a timeout this can be called again.
    pub(crate) fn receive(&mut self) -> Result<Vec<u8>, Error> {
        self.try_receive()?
            .ok_or_else(|| io::Error::from(ErrorKind::TimedOut).into())
    }

    /// Returns the next line or frame, or `None` at the deadline.
    pub(crate) fn try_receive(&mut self) -> Result<Option<Vec<u8>>, Error> {
        loop {
            let reply = self.take_reply()?;
            if reply.is_some() || !self.read_more()? {
                return Ok(reply);
            }
        }
    }

    /// Waits for input. Returns `false` at the deadline.
    pub(crate) fn read_more(&mut self) -> Result<bool, Error> {
        match self.stream.read(&mut self.chunk) {
            Ok(0) => Err(Error::new(
                ErrorCode::Unavailable,
                "the server closed the connection",
            )),
            Ok(count) => {
                self.input.extend_from_slice(&self.chunk[..count]);
                Ok(true)
            }
            Err(error) if error.kind() == ErrorKind::TimedOut => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    fn take_reply(&mut self) -> Result<Option<Vec<u8>>, Error> {
        let input = &self.input;
        // A server with TLS answers plain text with an alert.
        if input.starts_with(b"\x15\x03") {
            let message = "the server speaks TLS: expected a client with a certificate";
            return Err(Error::new(ErrorCode::Forbidden, message));
        }
        let (reply, end) = if self.service.is_framed() {
            let digits = input
                .iter()
                .take_while(|byte| byte.is_ascii_digit())
                .count();
            let length = number::<usize>(&input[..digits]).filter(|length| *length <= MAX_REPLY);
            let end = match (input.get(digits), length) {
                (None, _) if digits <= MAX_DIGITS => return Ok(None),
                (Some(b'-'), Some(length)) => digits + 1 + length,
                _ => return Err(Error::unexpected(input)),
            };
            (input.get(digits + 1..end), end)
        } else {
            let newline = input[self.searched..]
                .iter()
                .position(|byte| *byte == b'\n');
            self.searched = newline.map_or(input.len(), |at| self.searched + at);
            if self.searched > MAX_REPLY {
                return Err(Error::unexpected(input));
            }
            (newline.map(|_| &input[..self.searched]), self.searched + 1)
        };
        let reply = reply.map(<[u8]>::to_vec);
        if reply.is_some() {
            self.input.drain(..end);
            self.input.shrink_to(8 * CHUNK_SIZE);
            self.searched = 0;
        }
        Ok(reply)
    }
}
