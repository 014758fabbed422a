//! The floor of the store's processor time: three processes that make only the syncs and socket
//! calls that durable puts and their watchers need, for the bytes that the store's clients send.
//!
//! Server 0 leads. It sends all puts that have arrived to the others as one batch, which each server
//! writes over a file of zeros and syncs. Once one other server has done so, the leader replies.
//! There is no state, checksum, compaction or failure handling, and only one thread.

use super::SERVERS;
use crate::Res;
use crate::grid::TIMEOUT;
use chatroom_kit::master_port;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

/// The size of the file in bytes. The log wraps around at its end.
const LOG_BYTES: usize = 32 << 20;
/// The token of the listener. That of a connection is its index.
const LISTENER: u64 = u64::MAX;

struct Connection {
    socket: TcpStream,
    /// The start of a frame whose end has not arrived.
    input: Vec<u8>,
}

struct Server {
    epoll: Epoll,
    connections: Vec<Option<Connection>>,
    log: File,
    offset: usize,
    /// On the leader, how many batches each of its first connections, the followers, has synced.
    followers: Vec<u64>,
    /// The connections of the clients that have subscribed, and of the followers that have such.
    subscribers: BTreeSet<usize>,
    /// A follower's connection to the leader.
    leader: Option<usize>,
    /// The next batch, and its clients.
    puts: Vec<u8>,
    writers: Vec<usize>,
    /// The number of the last batch, its puts, and its clients until it is decided.
    number: u64,
    batch: Vec<u8>,
    waiting: Vec<usize>,
}

fn frame(head: &str, rest: &[u8]) -> Vec<u8> {
    [
        format!("{}-{head}", head.len() + rest.len()).as_bytes(),
        rest,
    ]
    .concat()
}

/// Splits off the body of the first frame, if it is complete.
fn split_frame(input: &[u8]) -> Option<(&[u8], &[u8])> {
    let hyphen = memchr::memchr(b'-', input)?;
    let length = str::from_utf8(&input[..hyphen]).ok()?.parse().ok()?;
    input[hyphen + 1..].split_at_checked(length)
}

/// Runs server `id` until it is killed, with its file in the current directory.
pub(crate) fn serve(id: usize) -> Res<()> {
    let log = File::create(format!("{id}.log"))?;
    // In pages, since the system may cache a larger write in larger units, which are slower to sync.
    for offset in (0..LOG_BYTES).step_by(4_096) {
        log.write_all_at(&[0; 4_096], offset as u64)?;
    }
    log.sync_all()?;
    let mut server = Server {
        epoll: Epoll::new(EpollCreateFlags::empty())?,
        connections: Vec::new(),
        log,
        offset: 0,
        followers: Vec::new(),
        subscribers: BTreeSet::new(),
        leader: None,
        puts: Vec::new(),
        writers: Vec::new(),
        number: 0,
        batch: Vec::new(),
        waiting: Vec::new(),
    };
    if id == 0 {
        for other in 1..SERVERS {
            server.add(connect(master_port(other))?)?;
            server.followers.push(0);
        }
    }
    server.run(&TcpListener::bind(("127.0.0.1", master_port(id)))?)
}

/// Connects as soon as a server listens. The leader does so last.
pub(super) fn connect(port: u16) -> Res<TcpStream> {
    let begin = Instant::now();
    loop {
        match TcpStream::connect(("127.0.0.1", port)) {
            Err(_) if begin.elapsed() < TIMEOUT => std::thread::sleep(Duration::from_millis(10)),
            outcome => return Ok(outcome?),
        }
    }
}

impl Server {
    fn run(&mut self, listener: &TcpListener) -> Res<()> {
        self.epoll
            .add(listener, EpollEvent::new(EpollFlags::EPOLLIN, LISTENER))?;
        let mut events = [EpollEvent::empty(); 1_024];
        let mut buffer = vec![0; 1 << 20];
        loop {
            let count = self.epoll.wait(&mut events, EpollTimeout::NONE)?;
            for event in &events[..count] {
                match event.data() {
                    LISTENER => self.add(listener.accept()?.0)?,
                    index => self.read(usize::try_from(index)?, &mut buffer)?,
                }
            }
            if self.waiting.is_empty() && !self.writers.is_empty() {
                self.propose()?;
            }
        }
    }

    fn add(&mut self, socket: TcpStream) -> Res<()> {
        socket.set_nodelay(true)?;
        let event = EpollEvent::new(EpollFlags::EPOLLIN, self.connections.len() as u64);
        self.epoll.add(&socket, event)?;
        let input = Vec::new();
        self.connections.push(Some(Connection { socket, input }));
        Ok(())
    }

    /// Sends bytes. A connection that has failed is removed when it is read.
    fn send(&self, to: usize, bytes: &[u8]) {
        if let Some(connection) = &self.connections[to] {
            let _ = (&connection.socket).write_all(bytes);
        }
    }

    fn read(&mut self, from: usize, buffer: &mut [u8]) -> Res<()> {
        let Some(connection) = &mut self.connections[from] else {
            return Ok(());
        };
        let Ok(count @ 1..) = connection.socket.read(buffer) else {
            self.connections[from] = None;
            self.subscribers.remove(&from);
            return Ok(());
        };
        let mut input = std::mem::take(&mut connection.input);
        input.extend_from_slice(&buffer[..count]);
        let mut rest = &input[..];
        while let Some((body, later)) = split_frame(rest) {
            self.handle(from, body)?;
            rest = later;
        }
        input.drain(..input.len() - rest.len());
        if let Some(connection) = &mut self.connections[from] {
            connection.input = input;
        }
        Ok(())
    }

    fn handle(&mut self, from: usize, body: &[u8]) -> Res<()> {
        if body.starts_with(b"@") {
            self.puts.extend_from_slice(body);
            self.writers.push(from);
        } else if let Some(puts) = body.strip_prefix(b"batch ") {
            self.leader = Some(from);
            self.batch.clear();
            self.batch.extend_from_slice(puts);
            self.store()?;
            self.send(from, b"6-synced");
        } else if body == b"synced" {
            self.followers[from] += 1;
            if self.followers[from] == self.number && !self.waiting.is_empty() {
                self.publish(self.waiting.len());
                for client in std::mem::take(&mut self.waiting) {
                    self.send(client, b"2-ok");
                }
            }
        } else if let Some(count) = body.strip_prefix(b"decided ") {
            self.publish(str::from_utf8(count)?.parse()?);
        } else if body.starts_with(b"wait ") {
            // A follower hears of decisions only if it has subscribers.
            if let Some(leader) = self.leader {
                self.send(leader, &frame("", body));
            }
            self.subscribers.insert(from);
        } else {
            // `session` or `revision`.
            self.send(from, &frame(str::from_utf8(body)?, b" 1"));
        }
        Ok(())
    }

    fn propose(&mut self) -> Res<()> {
        self.number += 1;
        self.waiting.append(&mut self.writers);
        std::mem::swap(&mut self.batch, &mut self.puts);
        self.puts.clear();
        let message = frame("batch ", &self.batch);
        for follower in 0..self.followers.len() {
            self.send(follower, &message);
        }
        self.store()
    }

    fn store(&mut self) -> Res<()> {
        if self.offset + self.batch.len() > LOG_BYTES {
            self.offset = 0;
        }
        self.log.write_all_at(&self.batch, self.offset as u64)?;
        self.offset += self.batch.len();
        Ok(self.log.sync_data()?)
    }

    /// Sends the last batch, which has `count` puts, to the subscribers.
    fn publish(&self, count: usize) {
        if self.subscribers.is_empty() {
            return;
        }
        let notice = frame(&format!("decided {count}"), b"");
        let changes = frame(&format!("changes 1 {count} "), &self.batch);
        for &subscriber in &self.subscribers {
            let is_follower = subscriber < self.followers.len();
            self.send(subscriber, if is_follower { &notice } else { &changes });
        }
    }
}
