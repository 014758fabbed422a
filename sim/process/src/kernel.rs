//! A simulated kernel: sockets with their buffers, between a driver and the engine's network.
//!
//! A *remote* is a server that can be dialled.

use crate::disk::DriverDisk;
use crate::event::DriverEvent;
use crate::observed::Shared;
use chatroom_driver::{Accept, Attempt, InjectedFault, System, Token};
use chatroom_machine::{Action, Conn, Dialled, Disconnect, Duration, Incoming, Instant};
use chatroom_machine::{ListenerId, RemoteId};
use chatroom_sim::random::Choice;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;

/// The IPv4 address of remote 0, as a number. The other remotes have the following addresses.
const REMOTES: u32 = 0x0a00_0000;
/// The least and the most bytes that fit into each buffer of a socket. Each process draws its own
/// size.
const BUFFER: (u64, u64) = (2 * 1024, 64 * 1024);
/// How many of 1000 sends and receives transfer only a part of what they could.
const SHORT: u32 = 50;

/// Returns the address of remote `id`.
pub(crate) fn address(id: u32) -> SocketAddr {
    (Ipv4Addr::from(REMOTES + id), 1).into()
}

/// A descriptor of a socket. Dropping it closes the socket.
#[derive(Debug)]
pub(crate) struct Descriptor {
    socket: Conn,
    closed: Rc<RefCell<Vec<Conn>>>,
}

impl Drop for Descriptor {
    fn drop(&mut self) {
        self.closed.borrow_mut().push(self.socket);
    }
}

/// The bytes in one buffer of a socket.
#[derive(Debug, Default)]
struct Buffer {
    bytes: Vec<u8>,
    head: usize,
}

impl Buffer {
    fn get(&self) -> &[u8] {
        &self.bytes[self.head..]
    }

    fn add(&mut self, bytes: &[u8]) {
        if self.head == self.bytes.len() {
            self.clear();
        }
        self.bytes.extend_from_slice(bytes);
    }

    fn clear(&mut self) {
        self.bytes.clear();
        self.head = 0;
    }
}

#[derive(Debug)]
struct Socket {
    name: Conn,
    /// Whether the dial succeeded; `None` while it is in progress.
    connected: Option<bool>,
    source: u128,
    input: Buffer,
    /// The other side will send no more.
    finished: bool,
    /// The connection was reset, and the engine has forgotten it.
    broken: bool,
    /// The engine was asked to deliver no more for now.
    paused: bool,
    output: Buffer,
    /// The process will send nothing after this output.
    ending: bool,
    /// The engine was told that the output has ended.
    ended: bool,
    /// Whether the process has a descriptor for this socket.
    has_descriptor: bool,
    /// The driver's handle of the connection, while the driver watches it.
    watched_as: Option<Conn>,
}

impl Socket {
    fn is_readable(&self) -> bool {
        self.unread() != Attempt::Blocked
    }

    fn unread(&self) -> Attempt<usize> {
        match self.input.get().len() {
            0 if self.broken => Attempt::Broken,
            0 if !self.finished => Attempt::Blocked,
            count => Attempt::Done(count),
        }
    }
}

/// The simulated kernel of one process. `INJECTED_BUG` selects a bug to inject into its driver; 0
/// is none.
#[derive(Debug)]
pub(crate) struct Kernel<N, const INJECTED_BUG: u8> {
    shared: Rc<Shared<N>>,
    now: Instant,
    choice: Choice,
    drawn: u64,
    /// The size of each buffer of a socket, in bytes.
    capacity: usize,
    sockets: Vec<Option<Socket>>,
    generations: Vec<u32>,
    backlogs: Vec<VecDeque<Conn>>,
    watched_listener: Option<ListenerId>,
    closed: Rc<RefCell<Vec<Conn>>>,
    /// The sockets whose streams are to be ended, and those that are reset when they are closed.
    ends: VecDeque<Conn>,
    resets: Vec<Conn>,
    /// Whether the process has no descriptors left.
    pub(crate) has_no_descriptors: bool,
    /// Whether the process only waits until everything has been sent. Input is then discarded.
    is_draining: bool,
}

impl<N, const INJECTED_BUG: u8> Kernel<N, INJECTED_BUG> {
    pub(crate) fn new(shared: Rc<Shared<N>>, choice: Choice, listeners: usize) -> Self {
        let capacity = choice.on("buffer").between(BUFFER.0, BUFFER.1);
        Self {
            shared,
            now: Instant::ZERO,
            choice,
            drawn: 0,
            capacity: usize::try_from(capacity).unwrap_or(usize::MAX),
            sockets: Vec::new(),
            generations: Vec::new(),
            backlogs: vec![VecDeque::new(); listeners],
            watched_listener: None,
            closed: Rc::default(),
            ends: VecDeque::new(),
            resets: Vec::new(),
            has_no_descriptors: false,
            is_draining: false,
        }
    }

    /// Sets the time, which never goes back.
    pub(crate) fn set_now(&mut self, now: Instant) {
        self.now = self.now.max(now);
    }

    pub(crate) fn draw(&mut self) -> Choice {
        self.drawn += 1;
        self.choice.at(self.drawn)
    }

    fn socket(&self, name: Conn) -> Option<&Socket> {
        let socket = self.sockets.get(name.slot())?.as_ref()?;
        (socket.name == name).then_some(socket)
    }

    fn socket_mut(&mut self, name: Conn) -> Option<&mut Socket> {
        let socket = self.sockets.get_mut(name.slot())?.as_mut()?;
        (socket.name == name).then_some(socket)
    }

    fn open(&mut self, connected: Option<bool>, source: u128) -> Conn {
        let free = self.sockets.iter().position(Option::is_none);
        let slot = free.unwrap_or_else(|| {
            self.sockets.push(None);
            self.generations.push(0);
            self.sockets.len() - 1
        });
        let name = Conn::new(
            u32::try_from(slot).unwrap_or(u32::MAX),
            self.generations[slot],
        );
        self.generations[slot] += 1;
        self.sockets[slot] = Some(Socket {
            name,
            connected,
            source,
            input: Buffer::default(),
            finished: false,
            broken: false,
            paused: false,
            output: Buffer::default(),
            ending: false,
            ended: false,
            has_descriptor: true,
            watched_as: None,
        });
        name
    }

    /// Removes a socket, and makes the engine close it.
    fn close(&mut self, name: Conn, resets: bool) {
        if resets {
            self.resets.push(name);
        }
        self.sockets[name.slot()] = None;
        self.shared.push(Action::Close(name));
    }

    /// Handles the sockets whose descriptors were closed.
    pub(crate) fn reap(&mut self) {
        loop {
            let Some(name) = self.closed.borrow_mut().pop() else {
                return;
            };
            let is_draining = self.is_draining;
            let Some(socket) = self.socket_mut(name) else {
                continue;
            };
            socket.has_descriptor = false;
            if socket.broken || socket.connected == Some(false) {
                self.sockets[name.slot()] = None;
            } else if socket.connected.is_none() {
                self.close(name, false);
            } else if !socket.input.get().is_empty() && !is_draining {
                // Output that waits to be sent is lost too.
                self.close(name, true);
            } else if socket.output.get().is_empty() && !(is_draining && socket.ending) {
                self.close(name, false);
            }
        }
    }

    /// Resets the connections that an ending process has not accepted.
    pub(crate) fn reset_backlog(&mut self) {
        self.is_draining = true;
        for name in std::mem::take(&mut self.backlogs).into_iter().flatten() {
            match self.socket(name).map(|socket| socket.broken) {
                Some(true) => self.sockets[name.slot()] = None,
                Some(false) => self.close(name, true),
                None => {}
            }
        }
    }

    /// Closes the sockets of an ending process if all their output has been sent, and returns
    /// whether it has. Until then they linger, since the driver's own wait for that takes no
    /// simulated time.
    pub(crate) fn close_if_flushed(&mut self) -> bool {
        let open = self.sockets.iter().flatten();
        if open
            .clone()
            .any(|socket| socket.has_descriptor || !socket.output.get().is_empty())
        {
            return false;
        }
        for name in open.map(|socket| socket.name).collect::<Vec<_>>() {
            self.close(name, false);
        }
        true
    }

    /// Returns whether a connection waits at a listener.
    pub(crate) fn has_waiting(&self, listener: ListenerId) -> bool {
        let backlog = self.backlogs.get(usize::from(listener.0));
        backlog.is_some_and(|backlog| !backlog.is_empty())
    }

    pub(crate) fn is_readable(&self, descriptor: &Descriptor) -> bool {
        let socket = self.socket(descriptor.socket);
        socket.is_some_and(Socket::is_readable)
    }

    /// Returns whether a third of the buffer is free, as on Linux, or a dial has ended.
    pub(crate) fn is_writable(&self, descriptor: &Descriptor) -> bool {
        self.socket(descriptor.socket).is_some_and(|socket| {
            let free = self.capacity - socket.output.get().len().min(self.capacity);
            socket.broken || (socket.connected.is_some() && free >= self.capacity.div_ceil(3))
        })
    }

    /// Returns the next socket whose stream is to be ended after its output.
    pub(crate) fn take_end(&mut self) -> Option<Conn> {
        self.ends.pop_front()
    }

    /// Returns whether closing a socket resets it, because input was left unread.
    pub(crate) fn take_reset(&mut self, name: Conn) -> bool {
        let found = self.resets.iter().position(|reset| *reset == name);
        found.map(|at| self.resets.swap_remove(at)).is_some()
    }

    // Calls by the engine.

    pub(crate) fn accepted(&mut self, listener: ListenerId, remote: Incoming) -> Conn {
        let name = self.open(Some(true), remote.source);
        if let Some(backlog) = self.backlogs.get_mut(usize::from(listener.0)) {
            backlog.push_back(name);
        }
        name
    }

    pub(crate) fn dialled(&mut self, name: Conn, outcome: Dialled) {
        if let Some(socket) = self.socket_mut(name) {
            socket.connected = Some(outcome == Dialled::Connected);
        }
    }

    pub(crate) fn arrived(&mut self, name: Conn, bytes: &[u8]) {
        let capacity = self.capacity;
        let is_draining = self.is_draining;
        let Some(socket) = self.socket_mut(name) else {
            return;
        };
        if is_draining {
            return;
        }
        if !socket.has_descriptor {
            return self.close(name, true);
        }
        socket.input.add(bytes);
        if socket.input.get().len() >= capacity && !socket.paused {
            socket.paused = true;
            self.shared.push(Action::Pause(name));
        }
    }

    pub(crate) fn sent(&mut self, name: Conn, count: usize) {
        let is_draining = self.is_draining;
        let Some(socket) = self.socket_mut(name) else {
            return;
        };
        socket.output.head += count;
        if !socket.output.get().is_empty() {
            return;
        }
        let lingers = is_draining && socket.ending;
        if !socket.has_descriptor && !lingers {
            self.close(name, false);
        } else if socket.ending {
            self.report_end(name);
        }
    }

    pub(crate) fn lost(&mut self, name: Conn, loss: Disconnect) {
        let Some(socket) = self.socket_mut(name) else {
            return;
        };
        match loss {
            Disconnect::Finished => socket.finished = true,
            Disconnect::Broken => {
                socket.broken = true;
                socket.output.clear();
                if !socket.has_descriptor {
                    self.sockets[name.slot()] = None;
                }
            }
        }
    }

    pub(crate) fn pending(&self, name: Conn, skip: usize) -> &[u8] {
        let socket = self.socket(name);
        socket
            .and_then(|socket| socket.output.get().get(skip..))
            .unwrap_or_default()
    }

    fn report_end(&mut self, name: Conn) {
        if let Some(socket) = self.socket_mut(name)
            && !socket.ended
            && !socket.broken
        {
            socket.ended = true;
            self.ends.push_back(name);
        }
    }
}

impl<N: chatroom_machine::Event, const INJECTED_BUG: u8> System for Kernel<N, INJECTED_BUG> {
    type Listener = ListenerId;
    type Stream = Descriptor;
    type Disk = DriverDisk;

    const INJECTED_FAULT: Option<InjectedFault> = match INJECTED_BUG {
        1 => Some(InjectedFault::LostWakeUp),
        2 => Some(InjectedFault::NoLinger),
        3 => Some(InjectedFault::SuspectsUnread),
        _ => None,
    };

    fn now(&self) -> Instant {
        self.now
    }

    fn listen(&mut self, address: SocketAddr) -> io::Result<(ListenerId, SocketAddr)> {
        let listener = u8::try_from(address.port()).map_err(io::Error::other)?;
        Ok((ListenerId(listener), address))
    }

    fn accept(&mut self, listener: &ListenerId) -> Accept<Descriptor> {
        if self.has_no_descriptors {
            return Accept::NoDescriptor;
        }
        let waiting = self.backlogs.get_mut(usize::from(listener.0));
        let Some(socket) = waiting.and_then(VecDeque::pop_front) else {
            return Accept::Blocked;
        };
        let source = self.socket(socket).map_or(0, |socket| socket.source);
        let closed = Rc::clone(&self.closed);
        let from = IpAddr::V6(Ipv6Addr::from_bits(source));
        Accept::Done(Descriptor { socket, closed }, from)
    }

    fn is_gone(&mut self, descriptor: &Descriptor) -> bool {
        // The driver asks this right before it admits a connection, which may be long after
        // `accept`.
        self.shared.admitting.set(descriptor.socket);
        let socket = self.socket(descriptor.socket);
        socket.is_none_or(|socket| socket.finished || socket.broken)
    }

    fn dial(&mut self, address: SocketAddr) -> io::Result<(Descriptor, bool)> {
        let IpAddr::V4(ip) = address.ip() else {
            return Err(io::ErrorKind::AddrNotAvailable.into());
        };
        let socket = self.open(None, 0);
        let conn = self.shared.dialling.get();
        self.shared.bind(conn, socket);
        self.shared.emit(DriverEvent::Dialling { conn, socket });
        self.shared.push(Action::Dial {
            conn: socket,
            to: RemoteId(ip.to_bits() - REMOTES),
        });
        let closed = Rc::clone(&self.closed);
        Ok((Descriptor { socket, closed }, false))
    }

    fn end_dial(&mut self, descriptor: &Descriptor) -> Attempt<()> {
        match self
            .socket(descriptor.socket)
            .map(|socket| socket.connected)
        {
            Some(Some(true)) => Attempt::Done(()),
            Some(None) => Attempt::Blocked,
            Some(Some(false)) | None => Attempt::Broken,
        }
    }

    fn send(&mut self, descriptor: &Descriptor, chunks: &[IoSlice<'_>]) -> Attempt<usize> {
        let choice = self.draw();
        let capacity = self.capacity;
        let Some(socket) = self.socket_mut(descriptor.socket) else {
            return Attempt::Broken;
        };
        if socket.broken || socket.ending {
            return Attempt::Broken;
        }
        let before = socket.output.get().len();
        let total: usize = chunks.iter().map(|chunk| chunk.len()).sum();
        let count = part(total.min(capacity.saturating_sub(before)), choice);
        if count == 0 {
            return Attempt::Blocked;
        }
        let mut left = count;
        for chunk in chunks {
            let taken = &chunk[..chunk.len().min(left)];
            socket.output.add(taken);
            left -= taken.len();
        }
        if before == 0 {
            self.shared.push(Action::Send(descriptor.socket));
        }
        Attempt::Done(count)
    }

    fn receive(&mut self, descriptor: &Descriptor, buffer: &mut [u8]) -> Attempt<usize> {
        let choice = self.draw();
        let capacity = self.capacity;
        let Some(socket) = self.socket_mut(descriptor.socket) else {
            return Attempt::Broken;
        };
        let waiting = socket.input.get();
        if waiting.is_empty() {
            return socket.unread();
        }
        let count = part(waiting.len().min(buffer.len()), choice);
        buffer[..count].copy_from_slice(&waiting[..count]);
        socket.input.head += count;
        if socket.paused && !socket.broken && socket.input.get().len() < capacity.div_ceil(2) {
            socket.paused = false;
            self.shared.push(Action::Resume(descriptor.socket));
        }
        Attempt::Done(count)
    }

    fn shutdown_write(&mut self, descriptor: &Descriptor) {
        if let Some(socket) = self.socket_mut(descriptor.socket) {
            socket.ending = true;
            if socket.output.get().is_empty() {
                self.report_end(descriptor.socket);
            }
        }
    }

    fn shutdown(&mut self, descriptor: &Descriptor) {
        self.shutdown_write(descriptor);
    }

    /// Processes wait here only at their end. Nothing arrives during the wait.
    fn wait(&mut self, descriptors: &[&Descriptor], most: Duration) -> Vec<usize> {
        let ready = |at: &usize| self.is_readable(descriptors[*at]);
        let ready: Vec<usize> = (0..descriptors.len()).filter(ready).collect();
        if ready.is_empty() {
            self.now = self.now + most;
        }
        ready
    }

    /// Always true: the process itself waits [until all is sent](Self::close_if_flushed).
    fn is_acknowledged(&mut self, _: &Descriptor) -> Option<bool> {
        Some(true)
    }

    fn readable_watched(&mut self, most: usize) -> Vec<Token> {
        let sockets = self.sockets.iter().flatten();
        let conns = sockets.filter_map(|socket| socket.watched_as.filter(|_| socket.is_readable()));
        let listener = self.watched_listener.filter(|id| self.has_waiting(*id));
        let tokens = conns.map(Token::Conn).chain(listener.map(Token::Listener));
        tokens.take(most).collect()
    }

    fn watch(&mut self, descriptor: &Arc<Descriptor>, conn: Conn, on: bool) {
        if let Some(socket) = self.socket_mut(descriptor.socket) {
            socket.watched_as = on.then_some(conn);
        }
    }

    fn watch_listener(&mut self, _: &Arc<ListenerId>, id: ListenerId, on: bool) {
        self.watched_listener = on.then_some(id);
    }

    fn peek(&mut self, descriptor: &Descriptor, buffer: &mut [u8]) -> Attempt<usize> {
        match self
            .socket(descriptor.socket)
            .map(|socket| socket.input.get())
        {
            Some(input @ [_, ..]) => {
                let count = input.len().min(buffer.len());
                buffer[..count].copy_from_slice(&input[..count]);
                Attempt::Done(count)
            }
            Some([]) | None => self.unread(descriptor),
        }
    }

    fn unread(&mut self, descriptor: &Descriptor) -> Attempt<usize> {
        let socket = self.socket(descriptor.socket);
        socket.map_or(Attempt::Broken, Socket::unread)
    }
}

/// Returns `count`, or now and then a smaller number.
fn part(count: usize, choice: Choice) -> usize {
    if count == 0 || !choice.chance(SHORT) {
        return count;
    }
    let part = choice.on("part").between(1, count as u64);
    usize::try_from(part).unwrap_or(count)
}
