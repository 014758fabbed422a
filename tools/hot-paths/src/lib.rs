//! The hot paths of the core as functions, counted by `benches/instructions.rs`.

use chatroom_chat::{ChatServer, Config};
use chatroom_core::{LINKS, MASTERS};
use chatroom_machine::{Action, Conn, Duration, Incoming, Instant, Machine};

/// Server 0 of a grid, linked to all its peers, with one client. Methods that drive it return the
/// number of bytes sent.
#[derive(Debug)]
pub struct Hub {
    server: ChatServer,
    now: Instant,
    links: Vec<Conn>,
    master: Conn,
}

/// The length of each message in bytes.
pub const TEXT: usize = 64;

impl Hub {
    /// Creates a hub with `peers` links.
    ///
    /// # Panics
    /// If the core rejects a correct call, which would be a bug in it.
    #[must_use]
    pub fn new(peers: u32) -> Self {
        let mut server = ChatServer::new(Config::new(0, peers + 1)).expect("a good configuration");
        let now = Instant::ZERO;
        server.handle_start(now);
        let master = server
            .handle_accepted(now, MASTERS, Incoming::default())
            .expect("room");
        let mut hub = Self {
            server,
            now,
            links: Vec::new(),
            master,
        };
        // One after the other, because the number of unidentified links is limited.
        for i in 1..=peers {
            let link = hub
                .server
                .handle_accepted(now, LINKS, Incoming::default())
                .expect("room");
            hub.links.push(link);
            hub.receive(link, format!("ping {i}\n").as_bytes());
        }
        hub.perform_actions();
        // Warm up: a client's first command takes a connection slot, and the first messages
        // allocate.
        hub.get();
        hub.deliver(&Self::messages(100));
        hub
    }

    fn receive(&mut self, conn: Conn, bytes: &[u8]) {
        self.server
            .handle_bytes(self.now, conn, bytes)
            .expect("an open connection");
    }

    /// Performs all actions, like a driver whose transport takes everything.
    fn perform_actions(&mut self) -> usize {
        let mut sent = 0;
        while let Some(action) = self.server.poll() {
            if let Action::Send(conn) = action {
                loop {
                    let count = self.server.pending(conn, 0).len();
                    if count == 0 {
                        break;
                    }
                    sent += count;
                    self.server
                        .handle_sent(self.now, conn, count)
                        .expect("pending bytes");
                }
            }
        }
        std::hint::black_box(self.server.poll_timeout());
        sent
    }

    /// Returns `count` messages of the first peer, as sent on its link.
    #[must_use]
    pub fn messages(count: usize) -> Vec<u8> {
        let line = format!("msg 1 {}\n", "x".repeat(TEXT));
        line.repeat(count).into_bytes()
    }

    /// Returns `count` broadcasts of a client, as sent on its connection.
    #[must_use]
    pub fn broadcasts(count: usize) -> Vec<u8> {
        let line = format!("broadcast {}\n", "x".repeat(TEXT));
        line.repeat(count).into_bytes()
    }

    /// Handles bytes of the first peer, in one read.
    pub fn deliver(&mut self, bytes: &[u8]) -> usize {
        self.receive(self.links[0], bytes);
        self.perform_actions()
    }

    /// Handles bytes of the client, in one read, and broadcasts to all peers.
    pub fn broadcast(&mut self, bytes: &[u8]) -> usize {
        self.receive(self.master, bytes);
        self.perform_actions()
    }

    /// Answers a `get`.
    pub fn get(&mut self) -> usize {
        self.receive(self.master, b"get\n");
        self.perform_actions()
    }

    /// Handles a heartbeat of every peer, and sends this server's.
    ///
    /// # Panics
    /// If a peer is suspected, which would be a bug in the core.
    pub fn heartbeats(&mut self) -> usize {
        self.now = self.now + Duration::from_millis(450);
        for i in 0..self.links.len() {
            let id = [b"ping ", format!("{}", i + 1).as_bytes(), b"\n"].concat();
            self.receive(self.links[i], &id);
        }
        self.server.handle_timeout(self.now);
        let sent = self.perform_actions();
        assert_eq!(self.server.gauges().peers, self.links.len());
        sent
    }

    /// Handles a timeout when nothing is due.
    pub fn scan(&mut self) -> usize {
        self.server.handle_timeout(self.now);
        self.perform_actions()
    }
}
