//! Runs a session on blocking sockets: for each server in use, one thread dials and writes, and
//! another reads. Callers do no I/O, so a server that hangs can't block them beyond their timeouts.

use super::request::Request;
use super::session::{Dial, Outcome, Session, Step, notice};
use super::{Code, Error};
use crate::socket::Socket;
use crate::stream::lock;
use crate::{Config, Stream};
use std::io::{self, ErrorKind, Read, Write};
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

/// How much is read at once, in bytes.
const CHUNK_SIZE: usize = 64 << 10;
/// A request gives up this long before its time limit, because waking its thread takes time. The
/// margin is capped at a twentieth of the limit.
const MARGIN: Duration = Duration::from_millis(100);

/// The handle of a client's threads. They start with the first request, and exit after a drop.
#[derive(Debug)]
pub(super) struct Threads(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    state: Mutex<State>,
    /// Wakes the writer of each server.
    changed: Vec<Condvar>,
}

#[derive(Debug)]
struct State {
    session: Session<SyncSender<Outcome>>,
    peers: Vec<Peer>,
    is_dropped: bool,
}

/// The threads of one server.
#[derive(Debug, Default)]
struct Peer {
    /// Counts the connections, so that the reader of an earlier one is ignored.
    connection: u64,
    /// The current connection, for the goodbye.
    stream: Option<Stream>,
    is_started: bool,
}

/// A request whose outcome nobody has waited for yet.
#[derive(Debug)]
pub(super) struct Started {
    tag: u64,
    outcome: Receiver<Outcome>,
}

impl Threads {
    pub(super) fn new(config: Config) -> Self {
        let deliver = |waiter: SyncSender<_>, outcome| drop(waiter.send(outcome));
        let changed = config.servers.iter().map(|_| Condvar::new()).collect();
        let state = Mutex::new(State {
            peers: config.servers.iter().map(|_| Peer::default()).collect(),
            session: Session::new(config, deliver),
            is_dropped: false,
        });
        Self(Arc::new(Shared { state, changed }))
    }

    pub(super) fn ask(&self, request: Request, limit: Duration) -> Outcome {
        self.wait(self.start(request)?, limit)
    }

    pub(super) fn start(&self, request: Request) -> Result<Started, Error> {
        let (waiter, outcome) = mpsc::sync_channel(1);
        let mut state = lock(&self.0.state);
        self.0.start(&mut state, 0)?;
        let tag = state.session.submit(request, waiter)?;
        self.0.wake(&mut state);
        Ok(Started { tag, outcome })
    }

    pub(super) fn wait(&self, Started { tag, outcome }: Started, limit: Duration) -> Outcome {
        let received = outcome.recv_timeout(limit - MARGIN.min(limit / 20) - notice(limit));
        let received = received.or_else(|_| {
            let mut state = lock(&self.0.state);
            state.session.stop_retries(tag);
            self.0.wake(&mut state);
            drop(state);
            outcome.recv_timeout(notice(limit))
        });
        let received = received.or_else(|_| {
            let mut state = lock(&self.0.state);
            state.session.abandon(tag, limit);
            self.0.wake(&mut state);
            outcome.recv()
        });
        received.map_err(|error| Error::new(Code::Uncertain, error))?
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        let mut state = lock(&self.0.state);
        // The writer can't do this, since the process may exit before it runs.
        if let Some((server, goodbye)) = state.session.goodbye()
            && let Some(stream) = &mut state.peers[server].stream
        {
            stream.socket.deadline = Some(Instant::now() + MARGIN);
            // Without a goodbye, the results expire.
            let _ = stream.write_all(&goodbye);
        }
        state.is_dropped = true;
        self.0.changed.iter().for_each(Condvar::notify_one);
    }
}

impl Shared {
    fn start(self: &Arc<Self>, state: &mut State, server: usize) -> io::Result<()> {
        if !state.peers[server].is_started {
            let shared = Arc::clone(self);
            spawn("entities-writer", move || shared.write(server))?;
            state.peers[server].is_started = true;
        }
        Ok(())
    }

    /// Wakes the writers that have work. One that can't be started is tried again the next time.
    fn wake(self: &Arc<Self>, state: &mut State) {
        for (server, changed) in self.changed.iter().enumerate() {
            if state.session.wants_poll(server) && self.start(state, server).is_ok() {
                changed.notify_one();
            }
        }
    }

    fn write(self: Arc<Self>, server: usize) {
        let mut stream: Option<Stream> = None;
        let mut state = lock(&self.state);
        while !state.is_dropped {
            let now = Instant::now();
            let step = state.session.poll(server, now);
            self.wake(&mut state);
            let result = match step {
                Step::Wait(until) => {
                    let pause = until.map_or(Duration::MAX, |until| until - now);
                    let woken = self.changed[server].wait_timeout(state, pause);
                    (state, _) = woken.unwrap_or_else(PoisonError::into_inner);
                    continue;
                }
                Step::Close => {
                    state.peers[server].connection += 1;
                    state.peers[server].stream = None;
                    drop(state);
                    stream.take().inspect(Stream::end);
                    Ok(())
                }
                Step::Dial(dial) => {
                    let connection = state.peers[server].connection;
                    drop(state);
                    self.dial(server, &dial, connection)
                        .map(|new| stream = Some(new))
                }
                Step::Write(bytes) => {
                    let deadline = now + state.session.io_timeout();
                    drop(state);
                    stream.as_mut().map_or(Ok(()), |stream| {
                        stream.socket.deadline = Some(deadline);
                        stream.write_all(&bytes)
                    })
                }
            };
            state = lock(&self.state);
            if let Err(error) = result {
                state.session.fail(server, Instant::now(), error.into());
            }
        }
        stream.inspect(Stream::end);
    }

    /// Connects, and starts the connection's reader.
    fn dial(self: &Arc<Self>, server: usize, dial: &Dial, connection: u64) -> io::Result<Stream> {
        let tls = lock(&self.state).session.tls().cloned();
        let socket = Socket::connect(&dial.address, dial.deadline)?;
        let mut stream = Stream::new(socket, tls.as_ref())?;
        stream.socket.deadline = None;
        stream.socket().set_read_timeout(None)?;
        lock(&self.state).peers[server].stream = Some(stream.clone());
        let shared = Arc::clone(self);
        let reader = stream.clone();
        spawn("entities-reader", move || {
            shared.read(server, reader, connection)
        })?;
        Ok(stream)
    }

    fn read(self: &Arc<Self>, server: usize, mut stream: Stream, connection: u64) {
        let mut chunk = vec![0; CHUNK_SIZE];
        let mut is_open = true;
        while is_open {
            let read = match stream.read(&mut chunk) {
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                read => read.map(|count| &chunk[..count]),
            };
            let mut state = lock(&self.state);
            is_open = state.peers[server].connection == connection
                && state.session.receive(server, Instant::now(), read);
            self.wake(&mut state);
        }
        stream.end();
    }
}

fn spawn(name: &str, run: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let thread = thread::Builder::new().name(name.into());
    thread.spawn(run).map(drop)
}
