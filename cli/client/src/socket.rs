//! A TCP connection with a deadline for name resolution, connecting, reading and writing.

use socket2::{Domain, Type};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

#[derive(Debug)]
pub(crate) struct Socket {
    stream: TcpStream,
    pub(crate) deadline: Instant,
}

fn left(deadline: Instant) -> io::Result<Duration> {
    let left = deadline.checked_duration_since(Instant::now());
    // A socket timeout that is rounded down to zero would mean no timeout.
    let left = left.map(|left| left.max(Duration::from_millis(1)));
    left.ok_or_else(|| ErrorKind::TimedOut.into())
}

/// Looks up a name on another thread, because the system's resolver has no time limit.
fn resolve(address: &str, deadline: Instant) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = address.parse() {
        return Ok(vec![address]);
    }
    let (name, (answer, answered)) = (address.to_owned(), mpsc::channel());
    thread::Builder::new().spawn(move || answer.send(name.to_socket_addrs()))?;
    let found = answered.recv_timeout(left(deadline)?);
    Ok(found.map_err(|_| ErrorKind::TimedOut)??.collect())
}

fn dial(address: SocketAddr, timeout: Duration) -> io::Result<TcpStream> {
    let socket = socket2::Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    // The system may choose a source port on which a server wants to listen later.
    socket.set_reuse_address(cfg!(unix))?;
    socket.connect_timeout(&address.into(), timeout)?;
    socket.set_tcp_nodelay(true)?;
    Ok(socket.into())
}

impl Socket {
    /// Connects to `HOST:PORT`. If the host has several addresses, the remaining time is divided
    /// among them.
    pub(crate) fn connect(address: &str, deadline: Instant) -> io::Result<Self> {
        let mut found = resolve(address, deadline)?.into_iter();
        let mut failure = ErrorKind::AddrNotAvailable.into();
        while let Some(address) = found.next() {
            match dial(address, left(deadline)? / (found.len() as u32 + 1)) {
                Ok(stream) => return Ok(Self { stream, deadline }),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    /// Returns whether the connection is open and nothing has arrived. Does not wait.
    pub(crate) fn is_quiet(&self) -> bool {
        let peeked = (self.stream.set_nonblocking(true)).and_then(|()| self.stream.peek(&mut [0]));
        self.stream.set_nonblocking(false).is_ok()
            && peeked.is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
    }

    /// Repeats a blocking call, which is given its timeout, until the deadline.
    fn until_deadline(
        &self,
        mut call: impl FnMut(&TcpStream, Option<Duration>) -> io::Result<usize>,
    ) -> io::Result<usize> {
        use ErrorKind::{Interrupted, TimedOut, WouldBlock};
        loop {
            // Linux lets the timeouts of sockets expire up to an eighth late.
            match call(&self.stream, Some(left(self.deadline)? / 8 * 7)) {
                Err(error) if matches!(error.kind(), Interrupted | TimedOut | WouldBlock) => {}
                outcome => return outcome,
            }
        }
    }
}

impl Read for Socket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.until_deadline(|mut stream, timeout| {
            stream.set_read_timeout(timeout)?;
            stream.read(buffer)
        })
    }
}

impl Write for Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.until_deadline(|mut stream, timeout| {
            stream.set_write_timeout(timeout)?;
            stream.write(bytes)
        })
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
