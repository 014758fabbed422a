//! Servers of atomic commit on a network in memory.

use chatroom_commit::{CommitEvent, CommitServer, Config, NodeEvent, Options};
use chatroom_test_drivers::Net;
use std::ops::{Deref, DerefMut};

pub(crate) struct SteppedGrid {
    net: Net<CommitServer>,
    options: Options,
    /// How often each server has started.
    starts: Vec<u64>,
}

impl SteppedGrid {
    pub(crate) fn new(servers: usize) -> Self {
        Self::with_options(servers, Options::default(), None)
    }

    /// Creates a grid. A seed chooses the order of steps.
    pub(crate) fn with_options(servers: usize, options: Options, seed: Option<u64>) -> Self {
        Self {
            net: Net::new(servers, seed),
            options,
            starts: vec![0; servers],
        }
    }

    pub(crate) fn is_up(&self, at: usize) -> bool {
        self.server(at).is_some()
    }

    pub(crate) fn events(&self, at: usize) -> impl Iterator<Item = &CommitEvent> {
        self.net.events[at].iter().filter_map(|event| {
            let NodeEvent::Protocol(event) = event else {
                return None;
            };
            Some(event)
        })
    }

    /// Starts a server with the contents of its disk.
    pub(crate) fn start(&mut self, at: usize) {
        self.starts[at] += 1;
        let mut config = Config::new(at as u32, self.servers() as u32);
        config.observe = true;
        config.seed = self.starts[at];
        config.incarnation = self.starts[at];
        config.protocol = self.options.clone();
        let server = CommitServer::new(config).expect("within bounds");
        self.net.start(at, server);
    }

    /// Kills a server: bytes it has not written and records it has not stored are lost.
    pub(crate) fn kill(&mut self, at: usize) {
        self.net.kill(at, 8);
    }

    /// Sends a line as a client and returns what it receives within half a second.
    pub(crate) fn request(&mut self, client: usize, line: &str) -> String {
        self.send(client, line);
        self.run(500);
        self.take_replies(client)
    }
}

impl Deref for SteppedGrid {
    type Target = Net<CommitServer>;

    fn deref(&self) -> &Self::Target {
        &self.net
    }
}

impl DerefMut for SteppedGrid {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.net
    }
}
