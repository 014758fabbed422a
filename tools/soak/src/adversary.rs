//! Hostile clients of a soak: connections that send malformed input, and clients that do not read.
//! None of them impersonates a peer: any process of the machine could, and the chat's guarantees do
//! not cover that.

use fastrand::Rng;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle, sleep};
use std::time::{Duration, Instant};

/// The maximum number of hostile connections that are held open.
const MAX_HELD: usize = 24;
/// The maximum time for which a hostile connection is held open.
const MAX_HOLD: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(30);
const TIMEOUT: Duration = Duration::from_millis(200);

pub(crate) struct Adversary {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct Shared {
    stop: AtomicBool,
    paused: AtomicBool,
    /// Whether all connections are closed during a pause.
    disconnected: AtomicBool,
    to_links: AtomicU64,
    to_clients: AtomicU64,
    slow: AtomicU64,
}

impl Adversary {
    pub(crate) fn new(host: Ipv4Addr, links: Vec<u16>, client_ports: Vec<u16>, seed: u64) -> Self {
        let shared = Arc::new(Shared::default());
        let theirs = Arc::clone(&shared);
        let thread = thread::spawn(move || theirs.run(host, &links, &client_ports, seed));
        Self {
            shared,
            thread: Some(thread),
        }
    }

    /// If `paused` is true, closes all connections and waits until they are gone; otherwise allows
    /// new ones.
    pub(crate) fn set_paused(&self, paused: bool) {
        self.shared.disconnected.store(false, Ordering::Release);
        self.shared.paused.store(paused, Ordering::Release);
        while paused && !self.shared.disconnected.load(Ordering::Acquire) {
            sleep(Duration::from_millis(5));
        }
    }

    /// Returns the number of connections to link ports, to client ports, and of clients that do not
    /// read.
    pub(crate) fn counts(&self) -> [u64; 3] {
        let Shared {
            to_links,
            to_clients,
            slow,
            ..
        } = &*self.shared;
        [to_links, to_clients, slow].map(|count| count.load(Ordering::Relaxed))
    }
}

impl Drop for Adversary {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Release);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

impl Shared {
    fn run(&self, host: Ipv4Addr, links: &[u16], client_ports: &[u16], seed: u64) {
        let mut rng = Rng::with_seed(seed);
        let mut held: Vec<(TcpStream, Instant)> = Vec::new();
        while !self.stop.load(Ordering::Acquire) {
            sleep(PAUSE);
            if self.paused.load(Ordering::Acquire) {
                held.clear();
                self.disconnected.store(true, Ordering::Release);
                continue;
            }
            let server = rng.usize(..links.len());
            let kind = rng.usize(..8);
            let (port, counter, line) = match kind {
                0 => (client_ports[server], &self.slow, b"get\n".repeat(50)),
                1 | 2 => (
                    client_ports[server],
                    &self.to_clients,
                    client_input(&mut rng),
                ),
                _ => (
                    links[server],
                    &self.to_links,
                    link_input(&mut rng, server, links.len()),
                ),
            };
            let address = SocketAddr::from((host, port));
            let Ok(mut socket) = TcpStream::connect_timeout(&address, TIMEOUT) else {
                continue;
            };
            counter.fetch_add(1, Ordering::Relaxed);
            let _ = socket.set_write_timeout(Some(TIMEOUT));
            // The server may close the connection in the middle, which is intended.
            let _ = socket.write_all(&line);
            if kind == 0 || rng.bool() {
                let until = Instant::now() + MAX_HOLD.mul_f64(rng.f64());
                held.push((socket, until));
            } else if rng.bool() {
                // Read a little, so that the close leaves input unread and resets the connection.
                let _ = socket.set_read_timeout(Some(Duration::from_millis(5)));
                let _ = socket.read(&mut [0; 16]);
            }
            held.retain(|(_, until)| *until > Instant::now());
            if held.len() > MAX_HELD {
                held.swap_remove(rng.usize(..held.len()));
            }
        }
    }
}

/// Returns input that breaks a rule of the link port of `server` in a grid of `n`.
fn link_input(rng: &mut Rng, server: usize, n: usize) -> Vec<u8> {
    match rng.usize(..12) {
        0 => Vec::new(),
        1 => b"ping\n".to_vec(),
        2 => b"ping ".to_vec(),
        3 => format!("ping {}\n", n + rng.usize(..1000)).into_bytes(),
        4 => format!("ping {server}\n").into_bytes(),
        5 => b"ping -1\nping 01\n".to_vec(),
        6 => format!("msg {}\n", n - 1).into_bytes(),
        7 => b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n".to_vec(),
        8 => vec![b'x'; 200_000],
        9 => b"msg \xff\xfe\n".to_vec(),
        10 if server > 0 => format!("ping {}\n", rng.usize(..server)).into_bytes(),
        _ => {
            // Never a valid line: its first byte is not a letter.
            let mut noise: Vec<u8> = (0..rng.usize(1..2000)).map(|_| rng.u8(..)).collect();
            noise[0] = 0;
            noise.retain(|&byte| byte != b'\n');
            noise.push(b'\n');
            noise
        }
    }
}

/// Returns input that a client must not send.
fn client_input(rng: &mut Rng) -> Vec<u8> {
    match rng.usize(..8) {
        0 => b"broadcast\n".to_vec(),
        1 => b"get all\nalive 1\ncrash now\n".to_vec(),
        2 => vec![b'y'; 300_000],
        3 => b"\xff\xfe\n".to_vec(),
        4 => b"\n\n\n \n".to_vec(),
        5 => b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n".to_vec(),
        6 => b"ge".to_vec(),
        _ => b"alive\nnonsense\n".repeat(500),
    }
}
