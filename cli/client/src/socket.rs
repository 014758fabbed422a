//! A TCP connection with a deadline for name resolution, connecting, reading and writing.

use socket2::{Domain, TcpKeepalive, Type};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

/// After this much silence the system probes the connection, and then once a second. So a waiting
/// watch notices a dead host without a request to the server.
const KEEPALIVE: Duration = Duration::from_secs(5);

/// A connection. Clones share it, and each has its own deadline.
#[derive(Clone, Debug)]
pub(crate) struct Socket {
    pub(crate) stream: Arc<TcpStream>,
    /// Without a deadline, the timeouts of `stream` apply.
    pub(crate) deadline: Option<Instant>,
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
    let name = address.to_owned();
    let (answer, answered) = mpsc::channel();
    thread::Builder::new().spawn(move || answer.send(name.to_socket_addrs()))?;
    let found = answered.recv_timeout(left(deadline)?);
    Ok(found.map_err(|_| ErrorKind::TimedOut)??.collect())
}

fn dial(address: SocketAddr, timeout: Duration) -> io::Result<TcpStream> {
    let socket = socket2::Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    // The system may choose a source port on which a server wants to listen later.
    socket.set_reuse_address(true)?;
    socket.connect_timeout(&address.into(), timeout)?;
    // If nothing listens on a local port, the system may choose it as the source port too.
    if socket.local_addr()?.as_socket() == Some(address) {
        socket.set_linger(Some(Duration::ZERO))?;
        return Err(ErrorKind::ConnectionRefused.into());
    }
    socket.set_tcp_nodelay(true)?;
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE);
    #[cfg(any(target_os = "linux", target_os = "macos"))]
    let keepalive = keepalive.with_interval(Duration::from_secs(1));
    socket.set_tcp_keepalive(&keepalive)?;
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
                Ok(stream) => {
                    return Ok(Self {
                        stream: Arc::new(stream),
                        deadline: Some(deadline),
                    });
                }
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    /// Returns whether the connection is open and nothing has arrived. Does not wait.
    pub(crate) fn is_quiet(&self) -> bool {
        let peeked = self
            .stream
            .set_nonblocking(true)
            .and_then(|()| self.stream.peek(&mut [0]));
        self.stream.set_nonblocking(false).is_ok()
            && peeked.is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
    }

    /// Repeats a blocking call until the deadline.
    fn until_deadline(
        &self,
        set_timeout: fn(&TcpStream, Option<Duration>) -> io::Result<()>,
        mut call: impl FnMut(&TcpStream) -> io::Result<usize>,
    ) -> io::Result<usize> {
        use ErrorKind::{Interrupted, TimedOut, WouldBlock};
        let Some(deadline) = self.deadline else {
            return call(&self.stream);
        };
        loop {
            // Linux lets the timeouts of sockets expire up to an eighth late.
            set_timeout(&self.stream, Some(left(deadline)? / 8 * 7))?;
            match call(&self.stream) {
                Err(error) if matches!(error.kind(), Interrupted | TimedOut | WouldBlock) => {}
                outcome => return outcome,
            }
        }
    }
}

impl Read for Socket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.until_deadline(TcpStream::set_read_timeout, |mut stream| {
            stream.read(buffer)
        })
    }
}

impl Write for Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.until_deadline(TcpStream::set_write_timeout, |mut stream| {
            stream.write(bytes)
        })
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
