//! One chat server with the test as its driver.

use chatroom_chat::{ChatServer, Config, NodeEvent};
use chatroom_core::CloseReason;
use chatroom_machine::Conn;

pub type Solo = chatroom_test_drivers::Solo<ChatServer>;

pub trait ChatSolo: Sized {
    fn with(config: Config) -> Self;

    /// Starts a server with the default configuration.
    fn start(id: u32, servers: u32) -> Self {
        Self::with(Config::new(id, servers))
    }

    /// Returns why `conn` ended; `None` while it is open.
    fn reason(&self, of: Conn) -> Option<CloseReason>;

    fn log(&self) -> String;
}

impl ChatSolo for Solo {
    fn with(config: Config) -> Self {
        Self::started(ChatServer::new(config).expect("a valid configuration"))
    }

    fn reason(&self, of: Conn) -> Option<CloseReason> {
        self.events.iter().find_map(|event| {
            let (NodeEvent::Down { conn, reason, .. } | NodeEvent::Closed { conn, reason, .. }) =
                *event
            else {
                return None;
            };
            (conn == of).then_some(reason)
        })
    }

    fn log(&self) -> String {
        String::from_utf8(self.server.protocol().log()).expect("UTF-8")
    }
}
