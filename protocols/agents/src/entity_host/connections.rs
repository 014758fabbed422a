//! Counts the open requests of the host's connections, and writes to them.

use crate::event::Cx;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_entity_protocol::limits::MAX_OPEN;
use chatroom_entity_protocol::{Code, Failure, Reply};
use chatroom_machine::Conn;
use chatroom_store::replica::framing;

/// How many requests all connections may have open, including closed ones. Further requests get
/// `unavailable`.
const MAX_OPEN_IN_ALL: usize = 4 * MAX_OPEN;

#[derive(Debug, Default)]
pub(super) struct Connections {
    /// The number of open requests of each connection.
    by_client: BTreeMap<Conn, usize>,
    open: usize,
}

/// A request that waits for its reply.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Waiter {
    pub(super) client: Conn,
    tag: String,
}

impl Waiter {
    pub(super) fn new(client: Conn, tag: &str) -> Self {
        Self {
            client,
            tag: tag.into(),
        }
    }
}

/// Sends a message as one frame or line.
pub(super) fn send(cx: &mut Cx<'_>, client: Conn, mut message: Vec<u8>) {
    if cx.is_framed(client) {
        let mut frame = Vec::with_capacity(message.len() + framing::SPARE);
        framing::push_frame(&message, &mut frame);
        message = frame;
    } else {
        message.push(b'\n');
    }
    cx.reply(client, &message);
}

impl Connections {
    pub(super) fn add(&mut self, client: Conn) {
        self.by_client.entry(client).or_default();
    }

    pub(super) fn remove(&mut self, client: Conn) {
        self.by_client.remove(&client);
    }

    pub(super) fn contains(&self, client: Conn) -> bool {
        self.by_client.contains_key(&client)
    }

    pub(super) fn owes(&self, client: Conn) -> bool {
        self.by_client.get(&client).is_some_and(|open| *open > 0)
    }

    pub(super) const fn have_open(&self) -> bool {
        self.open > 0
    }

    /// Counts a request as open until it is [answered](Self::answer), even if it exceeds a limit.
    pub(super) fn open(&mut self, client: Conn) -> Result<(), Failure> {
        let own = self.by_client.entry(client).or_default();
        *own += 1;
        self.open += 1;
        if *own > MAX_OPEN || self.open > MAX_OPEN_IN_ALL {
            let reason = format!(
                "{own} requests are open on this connection and {} on the server: expected at most {MAX_OPEN} and {MAX_OPEN_IN_ALL}",
                self.open
            );
            // This may be a retry, so the code must not say that the call had no effect for good.
            return Err(Failure::new(Code::Unavailable, reason));
        }
        Ok(())
    }

    pub(super) fn answer(&mut self, cx: &mut Cx<'_>, waiter: &Waiter, result: impl AsRef<[u8]>) {
        self.open -= 1;
        if let Some(open) = self.by_client.get_mut(&waiter.client) {
            *open -= 1;
            send(
                cx,
                waiter.client,
                Reply::encode(&waiter.tag, result.as_ref()),
            );
        }
    }

    pub(super) fn fail(&mut self, cx: &mut Cx<'_>, waiter: &Waiter, failure: &Failure) {
        self.answer(cx, waiter, failure.to_result());
    }
}
