//! A single wait for all sockets of a machine (a server's logic without I/O). A *turn* of the event
//! loop polls the sockets once, and serves those that are ready.

use crate::alarm::Alarm;
use crate::sockets::Sockets;
use chatroom_driver::{
    Change, Driver, Error, Events, Interest, Observer, PollMode, Progress, Readiness, Stop, Timer,
    Token,
};
use chatroom_machine::{Conn, Duration, Instant, ListenerId, Machine};
use smol::future;
use std::future::Future;
use std::io::Read;
use std::net::{TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration as StdDuration;

/// The maximum number of sockets served in one turn. The others are served in the next.
pub(crate) const TURN: usize = 256;
/// The timer is not set again if it would fire less than this long before the deadline. A busy
/// server moves its deadline with each turn, and an idle one must not wake for nothing.
const EARLY: Duration = Duration::from_millis(100);

/// Returns whether a timer that is set to `armed` can stay as it is: it fires at `deadline`, or
/// less than `EARLY` before it.
fn serves(armed: Instant, deadline: Instant) -> bool {
    (armed..armed + EARLY).contains(&deadline)
}

/// The result of a turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Load {
    /// No socket was ready.
    Idle,
    /// All ready sockets were served completely.
    Light,
    /// A socket has more input.
    Busy,
}

/// Finds out which sockets are ready, and waits for the events that the driver requests.
pub(crate) struct Reactor<'a> {
    sockets: Sockets,
    /// Ends a wait. A time limit for each wait would cost the kernel a timer for each.
    timer: Timer,
    armed: Option<Instant>,
    stop: &'a Stop,
    commits: Option<Arc<UnixStream>>,
    listeners: Vec<Arc<TcpListener>>,
    connections: Vec<Option<Connection>>,
}

struct Connection {
    conn: Conn,
    /// Kept until it is removed from the poller.
    socket: Arc<TcpStream>,
    wanted: Interest,
    /// The interest registered with the poller. A socket without interest is removed, because the
    /// poller would report a broken connection again and again.
    watched: Interest,
}

impl<'a> Reactor<'a> {
    /// Starts to wait for the listeners of `driver`, and for `stop`.
    pub(crate) fn new<M: Machine, O: Observer<M>>(
        driver: &Driver<M, O>,
        stop: &'a Stop,
    ) -> Result<Self, Error> {
        let sockets = Sockets::new(stop)?;
        let timer = sockets.timer(Token::Timer.key());
        let timer = timer.map_err(Error::system("create a timer"))?;
        let always = PollMode::Level;
        sockets
            .add(stop.source(), Token::Stop.key(), Interest::READ, always)
            .map_err(Error::system("watch for a request to stop"))?;
        let mut listeners = Vec::new();
        for (listener, socket) in driver.listeners() {
            sockets
                .add(
                    socket,
                    Token::Listener(listener).key(),
                    Interest::READ,
                    always,
                )
                .map_err(Error::system("watch a listening socket"))?;
            listeners.push(Arc::clone(socket));
        }
        Ok(Self {
            sockets,
            timer,
            armed: None,
            stop,
            commits: None,
            listeners,
            connections: Vec::new(),
        })
    }

    /// Adds the socket that becomes readable when a commit has ended.
    pub(crate) fn add_commits(&mut self, source: &Arc<UnixStream>) -> Result<(), Error> {
        let key = Token::Wake.key();
        let added = self
            .sockets
            .add(source, key, Interest::READ, PollMode::Level);
        added.map_err(Error::system("watch for the end of a commit"))?;
        self.commits = Some(Arc::clone(source));
        Ok(())
    }

    /// Waits until any socket is ready or `alarm` fires. May return too early.
    pub(crate) async fn wait(&self, alarm: &mut Alarm) -> Result<(), Error> {
        let mut ready = pin!(self.sockets.ready());
        let mut polled = false;
        let waited = future::poll_fn(|cx| {
            // Return after any wake-up: the next turn finds out the reason. Polling again would
            // make async-io wait once more, because it ignores events from a wait that was in
            // progress at that time.
            let again = std::mem::replace(&mut polled, true);
            if again || alarm.has_fired(cx) {
                return Poll::Ready(Ok(()));
            }
            ready.as_mut().poll(cx)
        });
        waited.await.map_err(Error::system("wait for sockets"))
    }

    /// Serves up to `TURN` ready sockets, each for a limited amount. If none is ready and `until`
    /// is given, waits for the first, at most until that time.
    pub(crate) fn turn<M: Machine, O: Observer<M>>(
        &mut self,
        driver: &mut Driver<M, O>,
        events: &mut Events,
        until: Option<Instant>,
    ) -> Result<Load, Error> {
        let is_set = |until| self.armed.is_some_and(|armed| serves(armed, until));
        if let Some(until) = until.filter(|until| !is_set(*until)) {
            let set = self.timer.set(driver.clock().until(until));
            set.map_err(Error::system("set a timer"))?;
            self.armed = Some(until);
        }
        self.sockets
            .wait(events, until.is_none().then_some(StdDuration::ZERO))
            .map_err(Error::system("poll the sockets"))?;
        let mut load = Load::Idle;
        for event in events.iter() {
            driver.continue_batch(events.len());
            let progress = match Token::of(event.key) {
                Token::Timer => {
                    self.armed = None;
                    continue;
                }
                Token::Stop => {
                    // The source stays readable, but one request is enough.
                    let _ = self.sockets.delete(self.stop.source(), Token::Stop.key());
                    driver.stop();
                    Progress::Over
                }
                Token::Wake => {
                    // The main loop checks for finished commits after each turn.
                    if let Some(mut ended) = self.commits.as_deref() {
                        let _ = ended.read(&mut [0; 8]);
                    }
                    Progress::Wait
                }
                Token::Listener(listener) => driver.accept(listener),
                Token::Conn(conn) => self.serve(driver, conn, event),
            };
            load = if progress == Progress::More || load == Load::Busy {
                Load::Busy
            } else {
                Load::Light
            };
            self.apply_changes(driver);
        }
        Ok(load)
    }

    /// Waits from now on for the events that `driver` requests.
    pub(crate) fn apply_changes<M: Machine, O: Observer<M>>(&mut self, driver: &mut Driver<M, O>) {
        // Giving up a connection causes further changes, but each time there are fewer connections.
        while let Some(changes) = driver.take_changes() {
            for change in changes {
                match change {
                    Change::Opened(conn) | Change::Resumed(conn) => {
                        self.add_interest(driver, conn, Interest::READ);
                    }
                    Change::Write(conn) => self.add_interest(driver, conn, Interest::WRITE),
                    Change::Paused(conn) => self.remove_interest(conn, Interest::READ),
                    Change::Closed(conn) => self.forget(conn),
                    Change::PauseAccept(listener) => self.set_open(listener, false),
                    Change::ResumeAccept(listener) => self.set_open(listener, true),
                    // The main loop checks for this after each turn.
                    Change::Store => {}
                }
            }
        }
    }

    fn serve<M: Machine, O: Observer<M>>(
        &mut self,
        driver: &mut Driver<M, O>,
        conn: Conn,
        event: Readiness,
    ) -> Progress {
        let Some(connection) = self.connection(conn) else {
            return Progress::Over;
        };
        let Interest { read, write } = event.ready;
        let reads = connection.wanted.read && (event.broken || read);
        let writes = connection.wanted.write && (event.broken || write);
        if writes {
            // Writability is reported only once. The poller is updated after the call, which may
            // request it again.
            connection.wanted.write = false;
            driver.writable(conn);
            self.apply_changes(driver);
            self.update_interest(conn);
        }
        if !reads {
            return Progress::Wait;
        }
        let progress = driver.readable(conn);
        if matches!(progress, Progress::Idle | Progress::Over) {
            self.remove_interest(conn, Interest::READ);
        }
        progress
    }

    fn add_interest<M: Machine, O: Observer<M>>(
        &mut self,
        driver: &mut Driver<M, O>,
        conn: Conn,
        interest: Interest,
    ) {
        // The connection may already be closed.
        let Some(socket) = driver.socket(conn) else {
            return;
        };
        let slot = conn.slot();
        if self.connections.len() <= slot {
            self.connections.resize_with(slot + 1, || None);
        }
        let connection = self.connections[slot].get_or_insert_with(|| Connection {
            conn,
            socket: Arc::clone(socket),
            wanted: Interest::NONE,
            watched: Interest::NONE,
        });
        connection.wanted = connection.wanted.with(interest);
        if !self.update_interest(conn) {
            driver.abandon(conn);
        }
    }

    fn remove_interest(&mut self, conn: Conn, interest: Interest) {
        if let Some(connection) = self.connection(conn) {
            connection.wanted = connection.wanted.without(interest);
            self.update_interest(conn);
        }
    }

    fn forget(&mut self, conn: Conn) {
        self.remove_interest(
            conn,
            Interest {
                read: true,
                write: true,
            },
        );
        if self.connection(conn).is_some() {
            self.connections[conn.slot()] = None;
        }
    }

    /// Updates the poller's interest in a connection. Returns `false` if the system refuses.
    fn update_interest(&mut self, conn: Conn) -> bool {
        let connection = self
            .connections
            .get_mut(conn.slot())
            .and_then(Option::as_mut);
        let Some(connection) = connection.filter(|connection| connection.conn == conn) else {
            return true;
        };
        if connection.wanted == connection.watched {
            return true;
        }
        let key = Token::Conn(conn).key();
        let wanted = connection.wanted;
        let updated = if connection.watched.is_none() {
            self.sockets
                .add(&connection.socket, key, wanted, PollMode::Level)
        } else if wanted.is_none() {
            self.sockets.delete(&connection.socket, key)
        } else {
            self.sockets
                .modify(&connection.socket, key, wanted, PollMode::Level)
        };
        if updated.is_ok() {
            connection.watched = connection.wanted;
        }
        updated.is_ok()
    }

    fn connection(&mut self, conn: Conn) -> Option<&mut Connection> {
        let connection = self.connections.get_mut(conn.slot())?.as_mut()?;
        (connection.conn == conn).then_some(connection)
    }

    fn set_open(&mut self, listener: ListenerId, open: bool) {
        let Some(socket) = self.listeners.get(usize::from(listener.0)) else {
            return;
        };
        let key = Token::Listener(listener).key();
        let interest = if open { Interest::READ } else { Interest::NONE };
        // This cannot fail. Removing the listener and adding it again could, for lack of the same
        // resource that made it pause.
        let _ = self.sockets.modify(socket, key, interest, PollMode::Level);
    }
}

#[test]
fn timer_is_never_late_and_not_much_too_early() {
    let armed = 1_000;
    let early = EARLY.as_micros();
    let deadlines = [
        armed - 1,
        armed,
        armed + early - 1,
        armed + early,
        armed + early + 1,
    ];
    let served = deadlines.map(|at| serves(Instant::from_micros(armed), Instant::from_micros(at)));
    assert_eq!(served, [false, true, true, false, false]);
}
