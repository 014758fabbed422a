//! The gateway's one connection to a server. The client library's `Session` decides when to retry
//! and to fail over; this file only does its I/O.

use crate::stream::Socket;
use chatroom_client::entities::sans_io::{Dial, Outcome, Request, Session, Step};
use chatroom_client::entities::{Code, Error};
use chatroom_client::{Config, Tls};
use futures_lite::future::{or, pending};
use std::cell::RefCell;
use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{Notify, oneshot};
use tokio::task::spawn_blocking;
use tokio::time::{timeout, timeout_at};
use tokio_rustls::TlsConnector;

/// How much is read at once, in bytes.
const CHUNK_SIZE: usize = 64 << 10;

pub(crate) struct Upstream {
    session: RefCell<Session<oneshot::Sender<Outcome>>>,
    /// Wakes the writer. Its task runs after the HTTP connections that are ready, so their requests
    /// share a write.
    changed: Notify,
}

/// Abandons a request when it times out or its HTTP client disconnects.
struct Waiting<'a> {
    upstream: &'a Upstream,
    tag: u64,
    limit: Duration,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let mut session = self.upstream.session.borrow_mut();
        session.abandon(self.tag, self.limit);
    }
}

impl Upstream {
    pub(crate) fn new(servers: Config) -> Rc<Self> {
        let deliver = |waiter: oneshot::Sender<_>, outcome| drop(waiter.send(outcome));
        Rc::new(Self {
            session: RefCell::new(Session::new(servers, deliver)),
            changed: Notify::new(),
        })
    }

    pub(crate) fn tls(&self) -> Option<Tls> {
        self.session.borrow().tls().cloned()
    }

    pub(crate) async fn ask(&self, request: Request, limit: Duration) -> Outcome {
        let (waiter, mut outcome) = oneshot::channel();
        let waiting = Waiting {
            upstream: self,
            tag: self.session.borrow_mut().submit(request, waiter)?,
            limit,
        };
        self.changed.notify_one();
        let in_time = timeout(limit, &mut outcome).await;
        drop(waiting);
        let received = match in_time {
            Ok(received) => received,
            Err(_) => outcome.await,
        };
        received.map_err(|error| Error::new(Code::Uncertain, error))?
    }

    /// Keeps a connection to a server while requests need one.
    pub(crate) async fn run(self: Rc<Self>) {
        // The session writes nothing while it has no connection.
        let mut dial = self.write(tokio::io::sink()).await;
        loop {
            let connected = timeout_at(dial.deadline.into(), self.connect(dial)).await;
            dial = match connected.unwrap_or_else(|late| Err(late.into())) {
                Ok(socket) => self.exchange(socket).await,
                Err(error) => {
                    self.fail(error);
                    self.write(tokio::io::sink()).await
                }
            };
        }
    }

    /// Uses a connection until the session asks for a new one.
    pub(crate) async fn exchange(&self, socket: impl Socket) -> Dial {
        let (reader, writer) = tokio::io::split(socket);
        or(self.read(reader), self.write(writer)).await
    }

    async fn connect(&self, dial: Dial) -> io::Result<Box<dyn Socket>> {
        let socket = spawn_blocking(move || dial.connect()).await??;
        socket.set_nonblocking(true)?;
        let socket = TcpStream::from_std(socket)?;
        let Some(tls) = self.tls() else {
            return Ok(Box::new(socket));
        };
        // The certificate is checked for a node of the grid, not for a host.
        let host = "node".try_into().map_err(io::Error::other)?;
        let connector = TlsConnector::from(tls.credentials().client());
        let socket = connector.connect(host, socket).await?;
        tls.server_id(socket.get_ref().1)?;
        Ok(Box::new(socket))
    }

    /// Writes what the session wants to send, until it asks for a new connection.
    pub(crate) async fn write(&self, mut writer: impl AsyncWrite + Unpin) -> Dial {
        loop {
            let step = self.session.borrow_mut().poll(Instant::now());
            match step {
                Step::Dial(dial) => return dial,
                Step::Wait(None) => self.changed.notified().await,
                Step::Wait(Some(until)) => {
                    let _ = timeout_at(until.into(), self.changed.notified()).await;
                }
                Step::Write(bytes) => {
                    let limit = self.session.borrow().io_timeout();
                    let written = timeout(limit, async {
                        writer.write_all(&bytes).await?;
                        writer.flush().await
                    });
                    if let Err(error) = written.await.unwrap_or_else(|late| Err(late.into())) {
                        self.fail(error);
                    }
                }
            }
        }
    }

    /// Passes the server's bytes to the session. Never returns, since the writer ends a connection.
    async fn read<T>(&self, mut reader: impl AsyncRead + Unpin) -> T {
        let mut chunk = vec![0; CHUNK_SIZE];
        let mut is_open = true;
        while is_open {
            let read = reader.read(&mut chunk).await.map(|count| &chunk[..count]);
            let mut session = self.session.borrow_mut();
            is_open = session.receive(Instant::now(), read);
            if session.wants_poll() {
                self.changed.notify_one();
            }
        }
        pending().await
    }

    fn fail(&self, error: io::Error) {
        self.session.borrow_mut().fail(Instant::now(), error.into());
    }
}
