//! A stream of bytes to a server, with TLS if the server requires it.

use crate::socket::Socket;
use crate::{Error, ErrorCode, Tls};
use chatroom_tls::rustls::ClientConnection;
use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// The maximum number of encrypted bytes per read.
const CHUNK_SIZE: usize = 16 << 10;
/// The timeouts for connecting to one server. The second applies once no server has answered within
/// the first, because all servers may be far away.
const DIAL_TIMEOUTS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(8)];

/// A connection without failover. Clones share it, so one thread can read while another writes.
#[derive(Clone, Debug)]
pub struct Stream {
    pub(crate) socket: Socket,
    tunnel: Option<Arc<Tunnel>>,
}

#[derive(Debug)]
struct Tunnel {
    /// The server's id in its certificate.
    node: u32,
    session: Mutex<Session>,
    /// Held while sending, so that TLS records are sent in order.
    writes: Mutex<()>,
}

#[derive(Debug)]
struct Session {
    tls: ClientConnection,
    /// Received bytes that are not decrypted yet, at most `CHUNK_SIZE`.
    encrypted: VecDeque<u8>,
}

impl Session {
    /// Fails with `WouldBlock` if more bytes must be received.
    fn decrypt(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.tls.wants_read() && !self.encrypted.is_empty() {
            self.tls.read_tls(&mut self.encrypted)?;
            self.tls.process_new_packets().map_err(io::Error::other)?;
        }
        self.tls.reader().read(buffer)
    }
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Stream {
    /// Performs the TLS handshake, if any, before the socket's deadline.
    pub(crate) fn new(mut socket: Socket, tls: Option<&Tls>) -> io::Result<Self> {
        let handshake = tls.map(|tls| tls.handshake(&mut socket)).transpose()?;
        let tunnel = handshake.map(|(tls, node)| {
            let encrypted = VecDeque::new();
            Arc::new(Tunnel {
                node,
                session: Mutex::new(Session { tls, encrypted }),
                writes: Mutex::new(()),
            })
        });
        Ok(Self { socket, tunnel })
    }

    /// Connects to a server. `timeout` applies separately to connecting and to the TLS handshake.
    /// Reads and writes have no timeout.
    pub fn connect(server: SocketAddr, tls: Option<&Tls>, timeout: Duration) -> io::Result<Self> {
        let mut socket = Socket::connect(&server.to_string(), Instant::now() + timeout)?;
        socket.deadline = Some(Instant::now() + timeout);
        let mut stream = Self::new(socket, tls)?;
        stream.socket.deadline = None;
        stream.socket().set_read_timeout(None)?;
        stream.socket().set_write_timeout(None)?;
        Ok(stream)
    }

    /// Connects to the first of `servers` that responds. Returns its address, too.
    pub fn connect_any(
        servers: &[SocketAddr],
        tls: Option<&Tls>,
    ) -> Result<(Self, SocketAddr), Error> {
        let mut refusals = Vec::new();
        for timeout in DIAL_TIMEOUTS {
            let mut is_slow = false;
            refusals.clear();
            for server in servers {
                match Self::connect(*server, tls, timeout) {
                    Ok(stream) => return Ok((stream, *server)),
                    Err(error) => {
                        is_slow |= error.kind() == ErrorKind::TimedOut;
                        refusals.push(format!("{server}: {error}"));
                    }
                }
            }
            if !is_slow {
                break;
            }
        }
        let message = format!("no server answers: {}", refusals.join("; "));
        Err(Error::new(ErrorCode::Unavailable, message))
    }

    /// Returns the underlying socket, so that you can set its timeouts.
    #[must_use]
    pub fn socket(&self) -> &TcpStream {
        &self.socket.stream
    }

    /// Returns the server's id from its certificate, or `None` without TLS.
    #[must_use]
    pub fn node(&self) -> Option<u32> {
        self.tunnel.as_ref().map(|tunnel| tunnel.node)
    }

    /// Returns the day on which the server's certificate expires, as in `2027-12-21`, or `None`
    /// without TLS.
    #[must_use]
    pub fn certificate_until(&self) -> Option<String> {
        let session = lock(&self.tunnel.as_ref()?.session);
        chatroom_tls::expiry_date(session.tls.peer_certificates()?.first()?)
    }

    /// Closes both directions.
    pub fn end(&self) {
        // The connection may already be closed.
        let _ = self.socket().shutdown(Shutdown::Both);
    }
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(tunnel) = &self.tunnel else {
            return self.socket.read(buffer);
        };
        loop {
            match lock(&tunnel.session).decrypt(buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                outcome => return outcome,
            }
            // The session is not locked here, so that another thread can write.
            let mut chunk = [0; CHUNK_SIZE];
            let count = self.socket.read(&mut chunk)?;
            if count == 0 {
                // Without a `close_notify`, data may be missing.
                return Err(ErrorKind::UnexpectedEof.into());
            }
            lock(&tunnel.session).encrypted.extend(&chunk[..count]);
        }
    }
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Some(tunnel) = &self.tunnel else {
            return self.socket.write(bytes);
        };
        let _order = lock(&tunnel.writes);
        let mut sealed = Vec::new();
        let count = {
            let tls = &mut lock(&tunnel.session).tls;
            let count = tls.writer().write(bytes)?;
            while tls.wants_write() {
                tls.write_tls(&mut sealed)?;
            }
            count
        };
        self.socket.write_all(&sealed)?;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
