//! Connections to the port at which a server accepts clients.

use crate::{TIMEOUT, retry, until_within};
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::time::Duration;

/// Connects as soon as a port is open. `limit` applies to that, and to each read and write.
///
/// # Errors
/// If the port is still closed after `limit`.
pub fn connect(address: impl Into<SocketAddr>, limit: Duration) -> io::Result<TcpStream> {
    let address = address.into();
    retry(limit, || TcpStream::connect(address)).and_then(|socket| configure(socket, limit))
}

fn configure(socket: TcpStream, limit: Duration) -> io::Result<TcpStream> {
    socket.set_read_timeout(Some(limit))?;
    socket.set_write_timeout(Some(limit))?;
    socket.set_nodelay(true)?;
    Ok(socket)
}

/// A client connection: sends commands to a server, and reads its replies.
#[derive(Debug)]
pub struct Master<S = TcpStream> {
    /// The buffered connection, for reading data that is not line-based.
    pub reader: BufReader<S>,
    /// How long [`Self::wait_for`] and [`Self::wait_for_log`] keep retrying.
    pub limit: Duration,
}

impl Master {
    /// Connects as soon as the port is open.
    #[track_caller]
    pub fn connect(address: impl Into<SocketAddr>, limit: Duration) -> Self {
        let socket = connect(address, limit).expect("an open port");
        Self::new(socket, limit).expect("a socket")
    }

    /// Uses a connected socket. `limit` applies to each read and write.
    ///
    /// # Errors
    /// If the socket's options can't be set.
    pub fn new(socket: TcpStream, limit: Duration) -> io::Result<Self> {
        let Self { reader, .. } = Self::over(configure(socket, limit)?);
        Ok(Self { reader, limit })
    }

    /// Ends the sending direction, and reads to the end of the stream.
    #[must_use]
    pub fn finish(mut self) -> String {
        self.socket().shutdown(Shutdown::Write).expect("it is open");
        io::read_to_string(self.reader).expect("an orderly end")
    }
}

impl<S: Read + Write> Master<S> {
    /// Uses any stream, such as one with TLS.
    pub fn over(stream: S) -> Self {
        Self {
            // Benchmarks read long logs.
            reader: BufReader::with_capacity(256 << 10, stream),
            limit: TIMEOUT,
        }
    }

    /// Returns the connection.
    pub fn socket(&mut self) -> &mut S {
        self.reader.get_mut()
    }

    /// Sends bytes as they are.
    ///
    /// # Errors
    /// If the connection has ended, or the server does not take them in time.
    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.socket().write_all(bytes)
    }

    /// Returns the next line, without its newline.
    ///
    /// # Errors
    /// If there is none in time, or the connection ends before or within it.
    pub fn line(&mut self) -> io::Result<Vec<u8>> {
        let mut line = Vec::new();
        let read = self.reader.read_until(b'\n', &mut line);
        let (kind, why) = match (read, line.pop()) {
            (Ok(_), Some(b'\n')) => return Ok(line),
            (Ok(_), Some(_)) => (ErrorKind::InvalidData, "the line has no end".into()),
            (Ok(_), None) => (ErrorKind::UnexpectedEof, "it closed the connection".into()),
            (Err(error), _) => (error.kind(), error.to_string()),
        };
        Err(io::Error::new(kind, format!("no reply of a server: {why}")))
    }

    /// Sends a line, and returns the reply.
    ///
    /// # Errors
    /// The errors of [`Self::write`] and [`Self::line`], or if the reply is not UTF-8.
    pub fn try_ask(&mut self, line: &str) -> io::Result<String> {
        self.write(format!("{line}\n").as_bytes())?;
        String::from_utf8(self.line()?).map_err(io::Error::other)
    }

    /// Sends a line.
    #[track_caller]
    pub fn send(&mut self, line: &str) {
        let sent = self.write(format!("{line}\n").as_bytes());
        sent.expect("the server reads");
    }

    /// Returns the next line, or `None` if the connection has ended.
    #[track_caller]
    pub fn read_line(&mut self) -> Option<String> {
        let ends = [ErrorKind::UnexpectedEof, ErrorKind::ConnectionReset];
        match self.line() {
            Err(error) if ends.contains(&error.kind()) => None,
            line => Some(String::from_utf8(line.expect("a line")).expect("UTF-8")),
        }
    }

    /// Sends a line, and returns the reply.
    #[track_caller]
    pub fn ask(&mut self, line: &str) -> String {
        self.try_ask(line).expect("a reply")
    }

    /// Repeats `request` until the reply is `wanted`.
    #[track_caller]
    pub fn wait_for(&mut self, request: &str, wanted: &str) {
        let last = retry(self.limit, || match self.ask(request) {
            reply if reply == wanted => Ok(()),
            reply => Err(reply),
        });
        assert!(last.is_ok(), "{request}: {last:?} instead of {wanted:?}");
    }

    /// Returns the servers that are up.
    #[track_caller]
    pub fn alive(&mut self) -> Vec<usize> {
        ids(self.ask("alive").as_bytes()).expect("ids")
    }

    /// Returns the log of a chat.
    #[track_caller]
    pub fn get(&mut self) -> Vec<String> {
        texts(&self.ask("get"))
    }

    /// Waits until `holds` is true of the log, and returns the log.
    #[track_caller]
    pub fn wait_for_log(&mut self, what: &str, holds: impl Fn(&[String]) -> bool) -> Vec<String> {
        let mut log = Vec::new();
        until_within(self.limit, what, || {
            log = self.get();
            holds(&log)
        });
        log
    }
}

/// Returns the ids in a reply to `alive`, which lists the servers that are up.
///
/// # Errors
/// If `reply` is not a reply to `alive`.
pub fn ids(reply: &[u8]) -> io::Result<Vec<usize>> {
    let reply = String::from_utf8_lossy(reply);
    let ids = reply.strip_prefix("alive ");
    let ids = ids.and_then(|ids| ids.split(',').map(|id| id.parse().ok()).collect());
    ids.ok_or_else(|| io::Error::other(format!("{reply:?} is no reply to alive")))
}

/// Returns the messages in a reply to `get`. They must not contain commas.
#[track_caller]
pub fn texts(reply: &str) -> Vec<String> {
    let log = reply.strip_prefix("messages ").expect(reply);
    let texts = log.split(',').filter(|text| !text.is_empty());
    texts.map(str::to_owned).collect()
}
