//! The threads, and the state that they share under a lock.
//!
//! The *machine* is the server's logic without I/O. The *polling thread* serves all sockets, except
//! that a busy connection gets a *reader* thread of its own. A *commit* makes a batch of the
//! machine's records durable.

use crate::waiting::{BATCH, Waiting, is_level_triggered, until_readable};
use chatroom_driver::{
    self as driver, Change, Driver, Error, Events, Files, Interest, Observer, Outcome, Progress,
    Stop, Token,
};
use chatroom_machine::{Conn, Machine};
use chatroom_machine::{Duration, Instant};
use parking_lot::{Condvar, Mutex, MutexGuard};
use std::net::TcpStream;
use std::sync::Arc;
use std::thread::Scope;

/// The stack size of a thread: enough for the machine's calls, including an observer's formatting.
/// Only touched pages use memory.
const STACK: usize = 256 * 1024;
/// How many consecutive read events, each less than [`BUSY_GAP`] after the previous one, make a
/// connection busy enough for its own thread.
///
/// A handshake causes fewer events, and a thread that runs less often would wake up with cold CPU
/// caches. A connection also gets a thread as soon as its input fills the read buffer, or produces
/// records that this thread could commit.
const BUSY_EVENTS: u32 = 10;
const BUSY_GAP: Duration = Duration::from_millis(1);
/// The maximum number of reader threads.
const MAX_READERS: usize = 16;
/// How long the polling thread reads all connections itself after one wait has found more than
/// [`MAX_READERS`] ready. It then rarely sleeps, so readers would only compete for the lock.
const CROWDED: Duration = Duration::from_millis(1000);
/// The time between two attempts to start a reader for a connection.
const RETRY: Duration = Duration::from_millis(100);
/// How long a reader thread may block in a disk commit before the polling thread takes over its
/// connection.
const TAKEOVER_TIMEOUT: Duration = Duration::from_millis(50);
const NEVER: Instant = Instant::from_micros(u64::MAX);

/// The state that all threads share.
pub(crate) struct Runtime<M, O> {
    state: Mutex<State<M, O>>,
    waiting: Waiting,
    /// Wakes the storage thread when there is something to store.
    stores: Condvar,
}

struct State<M, O> {
    driver: Driver<M, O>,
    /// The state of each connection, indexed by its handle's slot.
    watched: Vec<Option<Watched>>,
    /// The number of reader threads.
    readers: usize,
    /// Until when connections get no reader threads, because too many are busy.
    crowded_until: Option<Instant>,
    /// The time that the timer is set to.
    armed: Instant,
    /// An error that ends the run.
    failure: Option<Error>,
    /// The machine's files; `None` during a commit, or if there are none.
    files: Option<Files>,
    /// The connection whose reader thread is committing, and when the polling thread takes it over.
    committing: Option<(Conn, Instant)>,
    /// There is something to store, and no thread was notified yet.
    store_due: bool,
    /// Whether the last batch was small. Only then may a reader commit the next one.
    was_small: bool,
    /// The run has ended, and nothing more is stored.
    ended: bool,
}

/// The polling thread's state for a connection.
struct Watched {
    conn: Conn,
    /// Whether the polling thread waits until the socket is writable.
    writes: bool,
    reader: Reader,
    /// What the poller waits for.
    armed: Interest,
    socket: Arc<TcpStream>,
}

/// Which thread reads from a connection.
enum Reader {
    /// None: the connection is being dialled, or its peer has finished.
    Unassigned,
    /// The polling thread, until the connection is busy and a thread can be started.
    PollingThread(Polled),
    /// A dedicated thread, which waits on this condition variable while the connection is paused.
    OwnThread(Arc<Condvar>),
}

/// The recent activity of a connection that the polling thread reads, to decide when it is busy.
#[derive(Clone, Copy, Debug, Default)]
struct Polled {
    /// The number of read events since the last gap of `BUSY_GAP` or more.
    events: u32,
    last: Instant,
    /// If starting a thread failed: the time of the next attempt.
    retry: Option<Instant>,
}

impl Polled {
    /// Records an event. Returns whether the connection is busy.
    fn record(&mut self, now: Instant) -> bool {
        if now.since(self.last) >= BUSY_GAP {
            self.events = 0;
        }
        self.events += 1;
        self.last = now;
        self.events >= BUSY_EVENTS
    }
}

impl<M: Machine, O: Observer<M>> State<M, O> {
    fn is_crowded(&self) -> bool {
        self.crowded_until
            .is_some_and(|until| self.driver.clock().now() < until)
    }

    fn watched(&mut self, conn: Conn) -> Option<&mut Watched> {
        let watched = self.watched.get_mut(conn.slot())?.as_mut()?;
        (watched.conn == conn).then_some(watched)
    }

    /// Returns `None` if the connection is already closed.
    fn watched_or_new(&mut self, conn: Conn) -> Option<&mut Watched> {
        let slot = conn.slot();
        let socket = self.driver.socket(conn)?;
        if self.watched.len() <= slot {
            self.watched.resize_with(slot + 1, || None);
        }
        Some(self.watched[slot].get_or_insert_with(|| Watched {
            conn,
            writes: false,
            reader: Reader::Unassigned,
            armed: Interest::NONE,
            socket: Arc::clone(socket),
        }))
    }
}

impl<M, O> Runtime<M, O>
where
    M: Machine + Send,
    O: Observer<M> + Send,
{
    pub(crate) fn new(driver: Driver<M, O>, stop: &Stop) -> Result<Self, Error> {
        let waiting = Waiting::new(stop)?;
        for (listener, socket) in driver.listeners() {
            waiting.add_listener(listener, socket)?;
        }
        let state = Mutex::new(State {
            driver,
            watched: Vec::new(),
            readers: 0,
            crowded_until: None,
            armed: NEVER,
            failure: None,
            files: None,
            committing: None,
            store_due: false,
            was_small: true,
            ended: false,
        });
        Ok(Self {
            state,
            waiting,
            stores: Condvar::new(),
        })
    }

    /// Runs the polling loop on the caller's thread.
    pub(crate) fn run<'scope>(
        &'scope self,
        scope: &'scope Scope<'scope, '_>,
        stop: &Stop,
    ) -> Result<Outcome, Error> {
        let mut state = self.state.lock();
        state.driver.start_patiently(stop)?;
        state.files = state.driver.take_files();
        if state.files.is_some() {
            std::thread::Builder::new()
                .stack_size(STACK)
                .spawn_scoped(scope, move || self.store())
                .map_err(Error::system("start the storage thread"))?;
        }
        let mut events = Events::with_capacity(BATCH);
        let end = loop {
            self.settle(&mut state);
            if let Some(failure) = state.failure.take() {
                break Err(failure);
            }
            if state.driver.outcome().is_some() {
                break Ok(());
            }
            let waited = MutexGuard::unlocked(&mut state, || self.waiting.wait(&mut events));
            if let Err(failure) = waited {
                break Err(failure);
            }
            if events.len() > MAX_READERS {
                state.crowded_until = Some(state.driver.clock().now() + CROWDED);
            }
            for event in events.iter() {
                state.driver.continue_batch(events.len());
                match Token::of(event.key) {
                    Token::Timer => state.armed = NEVER,
                    Token::Stop => state.driver.stop(),
                    // Unused here: readers wake the polling thread by setting its timer.
                    Token::Wake => {}
                    Token::Listener(listener) => {
                        // The next wait reports any connections that are left.
                        let _ = state.driver.accept(listener);
                    }
                    Token::Conn(conn) => self.serve(&mut state, scope, conn, event),
                }
            }
            state.driver.expire();
            self.take_over_from_reader(&mut state);
        };
        state.ended = true;
        self.stores.notify_one();
        for (listener, _) in state.driver.listeners() {
            self.waiting.forget(Token::Listener(listener));
        }
        let outcome = state.driver.finish();
        self.settle(&mut state);
        end.and_then(|()| state.driver.check_refusal())
            .map(|()| outcome)
    }

    /// Runs the storage thread, which commits everything that readers do not.
    fn store(&self) {
        let mut state = self.state.lock();
        while !state.ended {
            if !self.commit(&mut state) {
                self.stores.wait(&mut state);
            }
        }
    }

    /// Makes a batch of unsaved records durable, without the lock, then reports it and handles the
    /// consequences. Records that become unsaved in the meantime wait for the next commit. Returns
    /// `false` if there is nothing to store, another thread is committing, or a commit has failed.
    fn commit(&self, state: &mut MutexGuard<'_, State<M, O>>) -> bool {
        if state.files.is_none() {
            return false;
        }
        let Some(batch) = state.driver.take_batch() else {
            return false;
        };
        let Some(mut files) = state.files.take() else {
            return false;
        };
        state.was_small = batch.is_small();
        match MutexGuard::unlocked(state, || files.commit(&batch)) {
            Ok(()) => {
                state.files = Some(files);
                state.driver.stored(batch);
            }
            Err(failure) => state.failure = Some(failure),
        }
        self.settle(state);
        true
    }

    /// Commits a batch on a connection's reader thread. Returns false if the polling thread took
    /// over the connection meanwhile, in which case the reader must exit.
    fn commit_as_reader(&self, state: &mut MutexGuard<'_, State<M, O>>, conn: Conn) -> bool {
        if state.files.is_none() {
            return true;
        }
        let until = state.driver.clock().now() + TAKEOVER_TIMEOUT;
        state.committing = Some((conn, until));
        self.wake_by(state, until);
        self.commit(state);
        state.committing.take().is_some()
    }

    /// Moves a connection back to the polling thread if its reader has been committing for too
    /// long. The disk may be hung, and the connection must still be served.
    fn take_over_from_reader(&self, state: &mut State<M, O>) {
        let clock = state.driver.clock();
        if let Some((conn, _)) = state.committing.take_if(|(_, until)| *until <= clock.now()) {
            self.return_to_polling_thread(state, conn);
        }
    }

    fn return_to_polling_thread(&self, state: &mut State<M, O>, conn: Conn) {
        if let Some(watched) = state.watched(conn) {
            watched.reader = Reader::PollingThread(Polled::default());
            self.watch(state, conn);
        }
    }

    /// Handles an event of a connection on the polling thread.
    fn serve<'scope>(
        &'scope self,
        state: &mut State<M, O>,
        scope: &'scope Scope<'scope, '_>,
        conn: Conn,
        event: driver::Readiness,
    ) {
        // The slot may belong to another connection by now.
        let Some(watched) = state.watched(conn) else {
            return;
        };
        if !is_level_triggered(watched.armed) {
            watched.armed = Interest::NONE;
        }
        if watched.writes && (event.broken || event.ready.write) {
            watched.writes = false;
            state.driver.writable(conn);
            self.settle(state);
        }
        let watched = state.watched(conn);
        let polls =
            watched.is_some_and(|watched| matches!(watched.reader, Reader::PollingThread(_)));
        if (event.broken || event.ready.read) && polls {
            let progress = state.driver.readable(conn);
            self.apply_changes(state);
            let is_busy = progress == Progress::More || state.store_due;
            self.wake_others(state);
            if progress != Progress::Over {
                let now = state.driver.clock().now();
                if let Some(watched) = state.watched(conn)
                    && let Reader::PollingThread(polled) = &mut watched.reader
                    && (polled.record(now) || is_busy)
                {
                    self.start_reader(state, scope, conn, now);
                }
            } else if let Some(watched) = state.watched(conn) {
                // The end of the input stays readable, so the next wait would return immediately.
                watched.reader = Reader::Unassigned;
            }
        }
        self.watch(state, conn);
    }

    /// Runs the reader thread of a connection.
    fn read(&self, conn: Conn, socket: &TcpStream, resumed: &Condvar) {
        loop {
            let is_intact = until_readable(socket);
            let mut state = self.state.lock();
            if !is_intact {
                state.driver.abandon(conn);
                self.settle(&mut state);
                return;
            }
            if state.is_crowded() {
                self.return_to_polling_thread(&mut state, conn);
                self.settle(&mut state);
                return;
            }
            loop {
                let progress = state.driver.readable(conn);
                self.apply_changes(&mut state);
                let is_quiet = progress == Progress::Wait && state.was_small;
                let commits = is_quiet && std::mem::take(&mut state.store_due);
                self.wake_others(&mut state);
                // Commit on this thread: the connection has no more input, and waking the storage
                // thread would add latency.
                if commits && !self.commit_as_reader(&mut state, conn) {
                    return;
                }
                match progress {
                    Progress::More => MutexGuard::bump(&mut state),
                    Progress::Wait => break,
                    Progress::Idle => {
                        while state.driver.is_paused(conn) {
                            resumed.wait(&mut state);
                        }
                    }
                    Progress::Over => return,
                }
            }
        }
    }

    /// Applies the driver's changes, then wakes the threads that they concern.
    fn settle(&self, state: &mut State<M, O>) {
        self.apply_changes(state);
        self.wake_others(state);
    }

    /// Wakes the storage thread if there is something to store, and the polling thread at the
    /// deadline.
    fn wake_others(&self, state: &mut State<M, O>) {
        if std::mem::take(&mut state.store_due) {
            self.stores.notify_one();
        }
        let deadline = match state.failure {
            Some(_) => Instant::ZERO,
            None => {
                let takeover_at = state.committing.map_or(NEVER, |(_, until)| until);
                state.driver.deadline().min(takeover_at)
            }
        };
        self.wake_by(state, deadline);
    }

    /// Sets the timer of the polling thread if the deadline has become earlier. A later deadline
    /// costs at most one unnecessary wake-up, which is cheaper than setting the timer.
    fn wake_by(&self, state: &mut State<M, O>, deadline: Instant) {
        if deadline < state.armed {
            match self.waiting.set_timer(state.driver.clock().until(deadline)) {
                Ok(()) => state.armed = deadline,
                Err(failure) => state.failure = Some(failure),
            }
        }
    }

    fn apply_changes(&self, state: &mut State<M, O>) {
        while let Some(changes) = state.driver.take_changes() {
            for change in changes {
                self.apply_change(state, change);
            }
        }
    }

    fn apply_change(&self, state: &mut State<M, O>, change: Change) {
        match change {
            Change::Opened(conn) => {
                if let Some(watched) = state.watched_or_new(conn) {
                    watched.reader = Reader::PollingThread(Polled::default());
                    self.watch(state, conn);
                }
            }
            Change::Write(conn) => {
                if let Some(watched) = state.watched_or_new(conn) {
                    watched.writes = true;
                    self.watch(state, conn);
                }
            }
            // The reading thread finds out with its next call.
            Change::Paused(_) => {}
            Change::Resumed(conn) => match state.watched(conn).map(|watched| &watched.reader) {
                Some(Reader::OwnThread(resumed)) => {
                    resumed.notify_one();
                }
                Some(Reader::PollingThread(_)) => self.watch(state, conn),
                Some(Reader::Unassigned) | None => {}
            },
            Change::Closed(conn) => {
                if state.watched(conn).is_some()
                    && let Some(watched) = state.watched[conn.slot()].take()
                {
                    self.waiting.unwatch(conn, &watched.socket);
                    if let Reader::OwnThread(resumed) = watched.reader {
                        resumed.notify_one();
                    }
                }
            }
            Change::Store => state.store_due = true,
            Change::PauseAccept(listener) | Change::ResumeAccept(listener) => {
                let open = matches!(change, Change::ResumeAccept(_));
                for (at, socket) in state.driver.listeners() {
                    if at == listener
                        && let Err(cause) = self.waiting.set_listener(listener, socket, open)
                    {
                        state.failure = Some(Error::system("watch a listener")(cause));
                    }
                }
            }
        }
    }

    /// Makes the polling thread wait for the events that a connection needs, if any.
    fn watch(&self, state: &mut State<M, O>, conn: Conn) {
        let paused = state.driver.is_paused(conn);
        let Some(watched) = state.watched(conn) else {
            return;
        };
        let interest = Interest {
            read: matches!(watched.reader, Reader::PollingThread(_)) && !paused,
            write: watched.writes,
        };
        if std::mem::replace(&mut watched.armed, interest) != interest
            && self.waiting.watch(conn, &watched.socket, interest).is_err()
        {
            state.driver.abandon(conn);
        }
    }

    /// Starts a reader for a busy connection. If that fails, the polling thread
    /// reads on, and tries again when more input arrives.
    fn start_reader<'scope>(
        &'scope self,
        state: &mut State<M, O>,
        scope: &'scope Scope<'scope, '_>,
        conn: Conn,
        now: Instant,
    ) {
        if state.readers >= MAX_READERS || state.is_crowded() {
            return;
        }
        let Some(socket) = state.driver.socket(conn).map(Arc::clone) else {
            return;
        };
        let Some(watched) = state.watched(conn) else {
            return;
        };
        let Reader::PollingThread(polled) = watched.reader else {
            return;
        };
        if polled.retry.is_some_and(|at| now < at) {
            return;
        }
        let resumed = Arc::new(Condvar::new());
        let reader_resumed = Arc::clone(&resumed);
        let started =
            std::thread::Builder::new()
                .stack_size(STACK)
                .spawn_scoped(scope, move || {
                    self.read(conn, &socket, &reader_resumed);
                    self.state.lock().readers -= 1;
                });
        if started.is_ok() {
            watched.reader = Reader::OwnThread(resumed);
            state.readers += 1;
            return;
        }
        watched.reader = Reader::PollingThread(Polled {
            retry: Some(now + RETRY),
            ..polled
        });
        // Reported once per connection. Otherwise the listeners would not resume while threads are
        // scarce.
        if polled.retry.is_none() {
            state.driver.report_exhaustion();
            self.settle(state);
        }
    }
}

#[test]
fn connection_is_busy_after_events_without_a_pause() {
    let pause = BUSY_GAP.as_micros();
    for (apart, busy_after) in [
        (pause - 1, Some(BUSY_EVENTS)),
        (pause, None),
        (pause + 1, None),
    ] {
        let mut polled = Polled::default();
        let is_busy = |event: &u32| polled.record(Instant::from_micros(u64::from(*event) * apart));
        assert_eq!((1..=2 * BUSY_EVENTS).find(is_busy), busy_after);
    }
}
