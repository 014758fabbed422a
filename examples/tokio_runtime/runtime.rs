//! Runs a machine on tokio. The driver makes all system calls, so this file only waits.

use chatroom_core::{Conn, ListenerId, Machine};
use chatroom_driver::{
    Addresses, Change, Driver, Error, Observer, Outcome, Progress, ReadMode, Runtime, Stop,
};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::net::{TcpListener, TcpStream};
use std::os::fd::AsRawFd;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::unix::AsyncFd;
use tokio::task::{coop, spawn_blocking, yield_now};

pub(crate) struct Tokio;

impl Runtime for Tokio {
    fn run<M: Machine, O: Observer<M>>(
        machine: M,
        addresses: Addresses,
        observer: O,
        stop: &Stop,
    ) -> Result<Outcome, Error> {
        // `new`, `start` and `finish` may block, so they are called outside the task.
        let mut driver = Driver::new(machine, addresses, observer, ReadMode::Ready)?;
        driver.start_patiently(stop)?;
        let tokio = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(Error::system("start tokio"))?;
        tokio.block_on(serve(&mut driver, stop))?;
        // This waits for a commit that is still in progress.
        drop(tokio);
        let outcome = driver.finish();
        driver.check_refusal().map(|()| outcome)
    }
}

async fn serve<M: Machine, O: Observer<M>>(
    driver: &mut Driver<M, O>,
    stop: &Stop,
) -> Result<(), Error> {
    let mut sockets = Sockets::new(driver)?;
    let stop = register(stop.source()).map_err(Error::system("watch the stop"))?;
    let mut is_stopping = false;
    let mut idle_files = driver.take_files();
    let mut commit = None;
    while driver.outcome().is_none() {
        sockets.apply_changes(driver);
        // The driver has no further batch until this one is stored.
        if let Some(batch) = driver.take_batch() {
            let mut files = idle_files.take().expect("one commit at a time");
            commit = Some(spawn_blocking(move || {
                files.commit(&batch).map(|()| (files, batch))
            }));
        }
        let mut timer = pin!(tokio::time::sleep(driver.clock().until(driver.deadline())));
        let turn = poll_fn(|cx| {
            if !is_stopping && stop.poll_read_ready(cx).is_ready() {
                is_stopping = true;
                driver.stop();
                return Poll::Ready(Ok(()));
            }
            let mut has_worked = sockets.serve_ready(driver, cx);
            if let Some(Poll::Ready(done)) = commit.as_mut().map(|task| Pin::new(task).poll(cx)) {
                commit = None;
                let (files, batch) = done.expect("a commit does not panic")?;
                idle_files = Some(files);
                driver.stored(batch);
                has_worked = true;
            }
            if has_worked {
                return Poll::Ready(Ok(()));
            }
            timer.as_mut().poll(cx).map(Ok)
        });
        // With a budget, tokio would starve the last sockets of a busy server.
        coop::unconstrained(turn).await?;
        driver.expire();
        yield_now().await;
    }
    Ok(())
}

/// Tokio requires that the descriptor stays open while it is registered, which the `Arc` ensures.
#[allow(deprecated, reason = "its replacement needs `unsafe`")]
fn register<T: AsRawFd>(socket: &Arc<T>) -> io::Result<AsyncFd<Arc<T>>> {
    AsyncFd::new(Arc::clone(socket))
}

struct Sockets {
    listeners: BTreeMap<ListenerId, Watched<TcpListener>>,
    connections: BTreeMap<Conn, Watched<TcpStream>>,
}

/// A socket, and what the driver wants to know about it.
struct Watched<T: AsRawFd> {
    socket: AsyncFd<Arc<T>>,
    reads: bool,
    writes: bool,
}

impl Sockets {
    fn new<M: Machine, O: Observer<M>>(driver: &Driver<M, O>) -> Result<Self, Error> {
        let mut listeners = BTreeMap::new();
        for (id, socket) in driver.listeners() {
            let listener = Watched {
                socket: register(socket).map_err(Error::system("watch a listener"))?,
                reads: true,
                writes: false,
            };
            listeners.insert(id, listener);
        }
        Ok(Self {
            listeners,
            connections: BTreeMap::new(),
        })
    }

    fn apply_changes<M: Machine, O: Observer<M>>(&mut self, driver: &mut Driver<M, O>) {
        while let Some(changes) = driver.take_changes() {
            for change in changes {
                match change {
                    Change::Opened(conn) | Change::Resumed(conn) => {
                        self.watch(driver, conn, |watched| watched.reads = true);
                    }
                    Change::Paused(conn) => {
                        self.watch(driver, conn, |watched| watched.reads = false);
                    }
                    Change::Write(conn) => {
                        self.watch(driver, conn, |watched| watched.writes = true);
                    }
                    Change::Closed(conn) => drop(self.connections.remove(&conn)),
                    Change::PauseAccept(id) => self.set_accepting(id, false),
                    Change::ResumeAccept(id) => self.set_accepting(id, true),
                    // Every turn asks for a batch.
                    Change::Store => {}
                }
            }
        }
    }

    fn set_accepting(&mut self, id: ListenerId, accepts: bool) {
        if let Some(listener) = self.listeners.get_mut(&id) {
            listener.reads = accepts;
        }
    }

    /// Registers a connection anew, so that tokio reports its present state. Tokio is edge-triggered,
    /// and the driver may ask to write to a socket that has never been full.
    fn watch<M: Machine, O: Observer<M>>(
        &mut self,
        driver: &mut Driver<M, O>,
        conn: Conn,
        edit: fn(&mut Watched<TcpStream>),
    ) {
        let old = self.connections.remove(&conn);
        let (reads, writes) = old.map_or((false, false), |old| (old.reads, old.writes));
        match driver.socket(conn).map(register) {
            Some(Ok(socket)) => {
                let mut watched = Watched {
                    socket,
                    reads,
                    writes,
                };
                edit(&mut watched);
                self.connections.insert(conn, watched);
            }
            Some(Err(_)) => driver.abandon(conn),
            // The connection is already closed.
            None => {}
        }
    }

    /// Serves each ready socket once, and returns whether there was any.
    fn serve_ready<M: Machine, O: Observer<M>>(
        &mut self,
        driver: &mut Driver<M, O>,
        cx: &mut Context<'_>,
    ) -> bool {
        let mut has_worked = false;
        for (&id, listener) in &self.listeners {
            if listener.reads
                && let Poll::Ready(Ok(mut ready)) = listener.socket.poll_read_ready(cx)
            {
                has_worked = true;
                if driver.accept(id) == Progress::Wait {
                    ready.clear_ready();
                }
            }
        }
        for (&conn, watched) in &mut self.connections {
            if watched.writes && watched.socket.poll_write_ready(cx).is_ready() {
                has_worked = true;
                watched.writes = false;
                driver.writable(conn);
            }
            if watched.reads
                && let Poll::Ready(Ok(mut ready)) = watched.socket.poll_read_ready(cx)
            {
                has_worked = true;
                match driver.readable(conn) {
                    Progress::More => {}
                    Progress::Wait => ready.clear_ready(),
                    Progress::Idle | Progress::Over => watched.reads = false,
                }
            }
        }
        has_worked
    }
}
