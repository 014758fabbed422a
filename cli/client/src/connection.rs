//! A connection to one server: the initial handshake, and the parsing of replies.

use crate::socket::Socket;
use crate::words::{frame, number};
use crate::{Error, ErrorCode, Stream, Tls};
use std::io::{self, Read, Write};
use std::time::{Duration, Instant};

/// The maximum size of a reply in bytes, enough for a chat's whole log. A larger one fails the
/// connection.
const MAX_REPLY: usize = (1 << 30) + 64;
/// How much is read at once, in bytes.
const CHUNK_SIZE: usize = 16 << 10;
/// The most digits in the length of a frame.
const MAX_DIGITS: usize = 10;

/// The service that a client uses. Requests to the store are length-prefixed frames; the others are
/// lines.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Service {
    Store,
    Chat,
    Agent(String),
}

#[derive(Debug)]
pub(crate) struct Connection {
    stream: Stream,
    service: Service,
    has_codes: bool,
    /// Whether the server announces a reply of several lines with `@lines COUNT`.
    counts_lines: bool,
    /// Received bytes that are not parsed yet. The first `searched` of them contain no newline.
    input: Vec<u8>,
    searched: usize,
    chunk: Vec<u8>,
    /// Whether the server was the leader when last asked. For an agent: whether it led any of its
    /// shards. Always true for a chat without a leader.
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
            service: service.clone(),
            has_codes: false,
            counts_lines: false,
            input: Vec::new(),
            searched: 0,
            chunk: vec![0; CHUNK_SIZE],
            leads: false,
            greeting: Duration::ZERO,
        };
        let mut greeting = new.request("codes");
        if let Service::Agent(name) = service {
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
            if *service == Service::Store && Instant::now() >= deadline {
                error.message = "no greeting: the server hangs, or runs no store".into();
            }
            error
        })?;
        new.has_codes = first == b"codes";
        // The first release does not know `codes`.
        if !new.has_codes && !first.starts_with(b"error ") {
            return Err(Error::unexpected(&first));
        }
        new.read_status().map_err(|error| {
            if error.code == ErrorCode::Rejected {
                // A server without error codes answers like this when it has no free connection
                // slot.
                Error::new(ErrorCode::Unavailable, error.message)
            } else {
                error
            }
        })?;
        // Earlier releases answer with an error.
        new.counts_lines = is_agent && new.receive()? == b"lines";
        new.greeting = began.elapsed();
        Ok(new)
    }

    fn request(&self, command: &str) -> Vec<u8> {
        match self.service {
            Service::Store => frame(&[command.as_bytes()]),
            Service::Chat | Service::Agent(_) => format!("{command}\n").into_bytes(),
        }
    }

    /// Asks again whether the server leads.
    pub(crate) fn check(&mut self, deadline: Instant) -> Result<(), Error> {
        self.send(&self.request("status"), deadline)?;
        self.read_status()
    }

    fn read_status(&mut self) -> Result<(), Error> {
        let reply = self.reply()?;
        let status = String::from_utf8_lossy(&reply);
        let field = |name| status.split(' ').find_map(|field| field.strip_prefix(name));
        self.leads = match (&self.service, field("leads=")) {
            _ if !status.starts_with("status ") => return Err(Error::unexpected(&reply)),
            (Service::Agent(name), Some(groups)) => {
                let mut groups = groups.trim_matches(['[', ']']).split(',');
                groups.any(|group| group.split('/').next() == Some(name))
            }
            (Service::Store | Service::Chat, None) => {
                field("role=").is_none_or(|role| role == "leader")
            }
            _ => return Err(Error::unexpected(&reply)),
        };
        Ok(())
    }

    /// Returns whether the connection seems open and has no unread data, so that the next reply
    /// would belong to the next request.
    pub(crate) fn is_quiet(&self) -> bool {
        self.input.is_empty() && self.stream.socket.is_quiet()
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
        let reply = self.receive()?;
        self.accept(reply)
    }

    /// Converts an `error` reply to an `Err`, and returns any other reply unchanged.
    pub(crate) fn accept(&self, reply: Vec<u8>) -> Result<Vec<u8>, Error> {
        match reply.strip_prefix(b"error ") {
            Some(why) => Err(Error::parse(&String::from_utf8_lossy(why), self.has_codes)),
            None => Ok(reply),
        }
    }

    /// Returns the reply to the only outstanding request, with all of its lines.
    pub(crate) fn receive_whole(&mut self) -> Result<Vec<u8>, Error> {
        let first = self.receive()?;
        if !self.counts_lines && matches!(self.service, Service::Agent(_)) && !self.input.is_empty()
        {
            let message =
                "the reply has several lines, and the server's release does not say how many";
            return Err(Error::new(ErrorCode::Uncertain, message));
        }
        let Some(count) = first.strip_prefix(b"@lines ").filter(|_| self.counts_lines) else {
            return Ok(first);
        };
        let mut reply = Vec::new();
        for _ in 0..number::<usize>(count).ok_or_else(|| Error::unexpected(&first))? {
            reply.extend(self.receive()?);
            reply.push(b'\n');
            if reply.len() > MAX_REPLY {
                return Err(Error::unexpected(&reply));
            }
        }
        reply.pop();
        Ok(reply)
    }

    /// Returns the next reply, whatever it says. After a timeout this can be called again.
    pub(crate) fn receive(&mut self) -> Result<Vec<u8>, Error> {
        loop {
            if let Some(reply) = self.take_reply()? {
                return Ok(reply);
            }
            let count = self.stream.read(&mut self.chunk)?;
            if count == 0 {
                let message = "the server closed the connection";
                return Err(Error::new(ErrorCode::Unavailable, message));
            }
            self.input.extend_from_slice(&self.chunk[..count]);
        }
    }

    fn take_reply(&mut self) -> Result<Option<Vec<u8>>, Error> {
        let input = &self.input;
        // A server with TLS answers plain text with an alert.
        if input.starts_with(b"\x15\x03") {
            let message = "the server speaks TLS: expected a client with a certificate";
            return Err(Error::new(ErrorCode::Forbidden, message));
        }
        let (reply, end) = if self.service == Service::Store {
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
