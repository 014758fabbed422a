//! The relays between servers. They forward every byte, and can block or delay either direction.

use crate::grid::{Grid, Link};
use crate::lines::Lines;
use crate::link_direction::{LinkDirection, Reception};
use smol::channel::{Receiver, Sender, bounded};
use smol::future::{yield_now, zip};
use smol::io::AsyncWriteExt;
use smol::{Async, Timer};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::rc::Rc;
use std::time::{Duration, Instant};

/// The maximum number of chunks, of at most [`CHUNK_SIZE`] bytes each, that a relay queues per
/// direction of a connection. The rest stays in the sender's socket.
const WAITING: usize = 64;
/// The maximum number of bytes per read.
const CHUNK_SIZE: usize = 32 << 10;
/// How often to check whether a direction is still blocked.
const TICK: Duration = Duration::from_millis(5);
/// How long a dial over a blocked link is held before it is dropped. Servers give up earlier.
const HOLD: Duration = Duration::from_secs(1);
/// The pause after a failed accept, most likely for lack of a descriptor.
const PAUSE: Duration = Duration::from_millis(100);
/// How long an exiting process may take to close its listeners after it has closed its connections.
const EXIT: Duration = Duration::from_millis(2);

/// Accepts the connections from `dialler` to `target`, which listens on `port`.
pub(crate) async fn serve(
    grid: Rc<Grid>,
    dialler: usize,
    target: usize,
    listener: Async<TcpListener>,
    port: u16,
) {
    loop {
        match listener.accept().await {
            Ok((socket, _)) => {
                let task_grid = Rc::clone(&grid);
                let link = async move { link(&task_grid, dialler, target, &socket, port).await };
                grid.spawn(link);
            }
            Err(_) => {
                Timer::after(PAUSE).await;
            }
        }
    }
}

/// Relays one connection, from its dial to its end.
async fn link(grid: &Rc<Grid>, dialler: usize, target: usize, near: &Async<TcpStream>, port: u16) {
    let out = grid.direction(dialler, target);
    let back = grid.direction(target, dialler);
    let since = Instant::now();
    while out.cut.get() || back.cut.get() {
        if since.elapsed() > HOLD {
            return;
        }
        Timer::after(TICK).await;
    }
    // If nobody listens there, the dialler's connection ends at once, which it treats as a refusal.
    let Ok(far) = grid.dial_server(target, port).await else {
        return;
    };
    let _ = near.get_ref().set_nodelay(true);
    let _ = far.get_ref().set_nodelay(true);
    let reception = match grid.foreign() {
        Some(_) => Reception::unused,
        None => Reception::new,
    };
    let there = reception(out);
    let here = reception(back);
    zip(
        forward(grid, out, near, &far, &there, &here),
        forward(grid, back, &far, near, &here, &there),
    )
    .await;
}

/// Forwards the data from one end. `reception` tracks whether the receiver hears the sender on this
/// connection, and `answer` the opposite direction.
async fn forward(
    grid: &Rc<Grid>,
    direction: &LinkDirection,
    from: &Async<TcpStream>,
    to: &Async<TcpStream>,
    reception: &Reception<'_>,
    answer: &Reception<'_>,
) {
    let (queue, queued) = bounded(WAITING);
    let waiting = Cell::new(0);
    let reading = async {
        read(grid, direction, from, to, reception, &queue, &waiting).await;
        answer.end();
        grid.settle_relays().await;
        queue.close();
    };
    zip(reading, write(direction, to, reception, &queued, &waiting)).await;
}

/// The time at which a chunk was read, and its bytes.
type Chunk = (Instant, Vec<u8>);

async fn read(
    grid: &Grid,
    direction: &LinkDirection,
    from: &Async<TcpStream>,
    to: &Async<TcpStream>,
    reception: &Reception<'_>,
    queue: &Sender<Chunk>,
    waiting: &Cell<usize>,
) {
    thread_local!(static BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; CHUNK_SIZE]));
    let mut lines = Lines::default();
    loop {
        let rest = BUFFER.with_borrow_mut(|buffer| {
            let count = from.get_ref().read(buffer)?;
            let bytes = &buffer[..count];
            grid.inspect(direction, &mut lines, bytes);
            // Bypass the queue if nothing is waiting and the direction is neither blocked nor
            // delayed.
            let mut sent = 0;
            if waiting.get() == 0
                && !direction.cut.get()
                && direction.lag.get().is_zero()
                && count > 0
            {
                sent = to.get_ref().write(bytes).unwrap_or(0);
                if sent > 0 {
                    reception.begin();
                }
            }
            Ok((count, bytes[sent..].to_vec()))
        });
        match rest {
            Ok((0, _)) => return,
            Ok((_, rest)) if rest.is_empty() => yield_now().await,
            Ok((_, rest)) => {
                waiting.set(waiting.get() + 1);
                if queue.send((Instant::now(), rest)).await.is_err() {
                    return;
                }
            }
            Err(error) if is_transient(&error) => {
                if from.readable().await.is_err() {
                    return;
                }
            }
            Err(_) => return,
        }
    }
}

fn is_transient(error: &std::io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted)
}

async fn write(
    direction: &LinkDirection,
    mut to: &Async<TcpStream>,
    reception: &Reception<'_>,
    queued: &Receiver<Chunk>,
    waiting: &Cell<usize>,
) {
    while let Ok((at, bytes)) = queued.recv().await {
        while let Some(early) = direction.lag.get().checked_sub(at.elapsed())
            && !early.is_zero()
        {
            Timer::after(early.min(TICK * 4)).await;
        }
        wait_until_restored(direction).await;
        if to.write_all(&bytes).await.is_err() {
            queued.close();
            return;
        }
        reception.begin();
        waiting.set(waiting.get() - 1);
    }
    wait_until_restored(direction).await;
    let _ = to.get_ref().shutdown(Shutdown::Write);
}

async fn wait_until_restored(direction: &LinkDirection) {
    while direction.cut.get() {
        Timer::after(TICK).await;
    }
}

impl Grid {
    /// In each server's network namespace, opens a relay for every port on which a peer accepts
    /// links, unless their link is cut in either direction, and closes all other relays. A dial to
    /// a dead server must be refused, because some servers take an open connection for a sign of
    /// life.
    pub(crate) fn update_relays(self: &Rc<Self>) {
        let Some(networks) = self.networks() else {
            return;
        };
        let mut relays = self.links.relays.borrow_mut();
        // The ports on which relays already listen, each with its namespace.
        let held = |relays: &BTreeMap<Link, _>| -> BTreeSet<(usize, u16)> {
            relays.keys().map(|link| (link.0, link.2)).collect()
        };
        let relayed = held(&relays);
        let mut wanted = BTreeSet::new();
        for target in 0..self.n() {
            let ports = networks.of(target).listening_ports().unwrap_or_default();
            let is_own =
                |port: &u16| *port != self.ports[target].0 && !relayed.contains(&(target, *port));
            for port in ports.into_iter().filter(is_own) {
                let is_cut = |from, to| self.direction(from, to).cut.get();
                let dials =
                    |id: &usize| *id != target && !is_cut(*id, target) && !is_cut(target, *id);
                wanted.extend((0..self.n()).filter(dials).map(|id| (id, target, port)));
            }
        }
        relays.retain(|link, _| wanted.contains(link));
        let mut relayed = held(&relays);
        for link @ (dialler, target, port) in wanted {
            if !relayed.insert((dialler, port)) {
                continue;
            }
            let listener = networks.of(dialler).listen(port).and_then(Async::new);
            // The dialler itself may have that port.
            let Ok(listener) = listener else { continue };
            let relay = serve(Rc::clone(self), dialler, target, listener, port);
            relays.insert(link, self.task(relay));
        }
    }

    /// Updates the relays after a server has closed a connection. Waits briefly first, so that an
    /// exiting server has closed its listeners too.
    pub(crate) async fn settle_relays(self: &Rc<Self>) {
        if self.networks().is_some() {
            Timer::after(EXIT).await;
            self.update_relays();
        }
    }

    /// Inspects bytes that pass a relay.
    pub(crate) fn inspect(&self, direction: &LinkDirection, lines: &mut Lines, bytes: &[u8]) {
        let word = self.settings.protocol.word();
        let mut messages = 0;
        if self.foreign().is_some() {
            messages = self.find_messages(direction, bytes);
        } else {
            lines.read(bytes, |line| {
                messages += u64::from(direction.record_line(line, word, self.now()))
            });
        }
        let mut recent = self.recent.borrow_mut();
        recent.messages += messages;
        recent.bytes += bytes.len() as u64;
    }
}
