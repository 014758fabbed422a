//! The gateway's connections to servers. The client library's `Session` decides when to retry
//! and to fail over; this file only does its I/O.

use crate::http::stream::Socket;
use chatroom_client::entities::sans_io::{Dial, Outcome, Request, Session, Step, notice};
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
use tokio::task::{spawn_blocking, spawn_local};
use tokio::time::{timeout, timeout_at};
use tokio_rustls::TlsConnector;

/// How much is read at once, in bytes.
const CHUNK_SIZE: usize = 64 << 10;

pub(crate) struct Upstream {
    session: RefCell<Session<oneshot::Sender<Outcome>>>,
    /// Wakes the writer of each server. Its task runs after the HTTP connections that are ready, so
    /// their requests share a write.
    changed: Vec<Notify>,
}

/// Abandons a request when it times out or its HTTP client disconnects.
struct Waiting<'a> {
    upstream: &'a Upstream,
    tag: u64,
    limit: Duration,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.upstream
            .update(|session| session.abandon(self.tag, self.limit));
    }
}

impl Upstream {
    pub(crate) fn new(servers: Config) -> Rc<Self> {
        let deliver = |waiter: oneshot::Sender<_>, outcome| drop(waiter.send(outcome));
        let session = Session::new(servers, deliver);
        Rc::new(Self {
            changed: (0..session.servers()).map(|_| Notify::new()).collect(),
            session: RefCell::new(session),
        })
    }

    /// Changes the session, and wakes the writers that then have work.
    fn update<T>(&self, change: impl FnOnce(&mut Session<oneshot::Sender<Outcome>>) -> T) -> T {
        let mut session = self.session.borrow_mut();
        let result = change(&mut session);
        for (server, changed) in self.changed.iter().enumerate() {
            if session.wants_poll(server) {
                changed.notify_one();
            }
        }
        result
    }

    pub(crate) fn tls(&self) -> Option<Tls> {
        self.session.borrow().tls().cloned()
    }

    pub(crate) async fn ask(&self, request: Request, limit: Duration) -> Outcome {
        let (waiter, mut outcome) = oneshot::channel();
        let waiting = Waiting {
            upstream: self,
            tag: self.update(|session| session.submit(request, waiter))?,
            limit,
        };
        let mut in_time = timeout(limit - notice(limit), &mut outcome).await;
        if in_time.is_err() {
            self.update(|session| session.stop_retries(waiting.tag));
            in_time = timeout(notice(limit), &mut outcome).await;
        }
        drop(waiting);
        let received = match in_time {
            Ok(received) => received,
            Err(_) => outcome.await,
        };
        received.map_err(|error| Error::new(Code::Uncertain, error))?
    }

    pub(crate) fn start(self: &Rc<Self>) {
        for server in 0..self.changed.len() {
            spawn_local(Rc::clone(self).run(server));
        }
    }

    /// Connects to a server whenever the session asks for that.
    async fn run(self: Rc<Self>, server: usize) {
        loop {
            // The session writes nothing while it has no connection.
            let Some(dial) = self.write(server, tokio::io::sink()).await else {
                continue;
            };
            let connected = timeout_at(dial.deadline.into(), self.connect(dial)).await;
            match connected.unwrap_or_else(|late| Err(late.into())) {
                Ok(socket) => self.exchange(server, socket).await,
                Err(error) => self.fail(server, error),
            }
        }
    }

    /// Uses a connection until the session closes it.
    pub(crate) async fn exchange(&self, server: usize, socket: impl Socket) {
        let (reader, writer) = tokio::io::split(socket);
        or(self.read(server, reader), self.write(server, writer)).await;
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

    /// Writes what the session wants to send, until it closes the connection or asks for one.
    pub(crate) async fn write(
        &self,
        server: usize,
        mut writer: impl AsyncWrite + Unpin,
    ) -> Option<Dial> {
        loop {
            match self.update(|session| session.poll(server, Instant::now())) {
                Step::Close => return None,
                Step::Dial(dial) => return Some(dial),
                Step::Wait(None) => self.changed[server].notified().await,
                Step::Wait(Some(until)) => {
                    let _ = timeout_at(until.into(), self.changed[server].notified()).await;
                }
                Step::Write(bytes) => {
                    let limit = self.session.borrow().io_timeout();
                    let written = timeout(limit, async {
                        writer.write_all(&bytes).await?;
                        writer.flush().await
                    });
                    if let Err(error) = written.await.unwrap_or_else(|late| Err(late.into())) {
                        self.fail(server, error);
                    }
                }
            }
        }
    }

    /// Passes the server's bytes to the session. Never returns, since the writer ends a connection.
    async fn read<T>(&self, server: usize, mut reader: impl AsyncRead + Unpin) -> T {
        let mut chunk = vec![0; CHUNK_SIZE];
        let mut is_open = true;
        while is_open {
            let read = reader.read(&mut chunk).await.map(|count| &chunk[..count]);
            is_open = self.update(|session| session.receive(server, Instant::now(), read));
        }
        pending().await
    }

    fn fail(&self, server: usize, error: io::Error) {
        self.update(|session| session.fail(server, Instant::now(), error.into()));
    }
}
