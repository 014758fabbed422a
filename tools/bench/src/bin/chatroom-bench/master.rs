//! A master's connection to a server.

use crate::Res;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

/// The time limit for a reply.
const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(crate) struct Master {
    socket: TcpStream,
    buffer: Vec<u8>,
    /// Space for one read.
    came: Vec<u8>,
}

impl Master {
    pub(crate) fn new(socket: TcpStream) -> Res<Self> {
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        socket.set_write_timeout(Some(TIMEOUT))?;
        Ok(Self {
            socket,
            buffer: Vec::new(),
            came: vec![0; 256 * 1024],
        })
    }

    /// Returns the connection for another thread. Only one of the two may write.
    pub(crate) fn socket(&self) -> Res<TcpStream> {
        Ok(self.socket.try_clone()?)
    }

    pub(crate) fn send(&mut self, bytes: &[u8]) -> Res<()> {
        Ok(self.socket.write_all(bytes)?)
    }

    /// Returns the next line, without its newline.
    pub(crate) fn line(&mut self) -> Res<Vec<u8>> {
        let mut searched = 0;
        loop {
            if let Some(at) = memchr::memchr(b'\n', &self.buffer[searched..]) {
                let rest = self.buffer.split_off(searched + at + 1);
                let mut line = std::mem::replace(&mut self.buffer, rest);
                line.pop();
                return Ok(line);
            }
            searched = self.buffer.len();
            match self.socket.read(&mut self.came) {
                Ok(0) => return Err("a server closed its master's connection".into()),
                Ok(count) => self.buffer.extend_from_slice(&self.came[..count]),
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(e) => return Err(format!("no reply from a server: {e}").into()),
            }
        }
    }

    pub(crate) fn ask(&mut self, command: &[u8]) -> Res<Vec<u8>> {
        self.send(command)?;
        self.line()
    }

    /// Returns the ids in a reply to `alive`.
    pub(crate) fn ids(line: &[u8]) -> Res<Vec<usize>> {
        let line = std::str::from_utf8(line)?;
        let ids = line.strip_prefix("alive ").ok_or("no answer to alive")?;
        Ok(ids.split(',').map(str::parse).collect::<Result<_, _>>()?)
    }

    /// Returns the number of texts in the server's log; `None` if it has no `status` that tells.
    pub(crate) fn texts(&mut self) -> Res<Option<usize>> {
        // Every server answers the second command.
        self.send(b"status\nalive\n")?;
        let mut texts = None;
        loop {
            let line = String::from_utf8(self.line()?)?;
            if line.starts_with("alive ") {
                return Ok(texts);
            }
            let field = line.split(' ').find_map(|it| it.strip_prefix("texts="));
            texts = field.map(str::parse).transpose()?;
        }
    }

    pub(crate) fn alive(&mut self) -> Res<Vec<usize>> {
        Self::ids(&self.ask(b"alive\n")?)
    }
}
