//! Tests which clients may connect to a machine that does not enforce permissions.

use crate::credentials;
use chatroom_machine::{
    Action, ApiMisuse, Conn, Dialled, Disconnect, Event, Incoming, Instant, Level, ListenerId,
    Machine, Refused, Timeout,
};
use chatroom_tls::rustls::{ClientConnection, pki_types::ServerName};
use chatroom_tls::{Holder, Layer, Role, Rules, Secured};
use std::fmt;
use std::io::Write;
use std::sync::mpsc;

#[derive(Debug, PartialEq)]
enum Never {}

impl fmt::Display for Never {
    fn fmt(&self, _: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {}
    }
}

impl Event for Never {
    fn level(&self) -> Level {
        match *self {}
    }
}

/// Keeps what its only client sends.
#[derive(Default)]
struct Ear(Vec<u8>);

impl Machine for Ear {
    type Event = Never;

    fn handle_start(&mut self, _: Instant) {}

    fn handle_accepted(&mut self, _: Instant, _: ListenerId, _: Incoming) -> Result<Conn, Refused> {
        Ok(Conn::new(0, 0))
    }

    fn handle_accept_failed(&mut self, _: Instant, _: ListenerId) {}

    fn handle_dialled(&mut self, _: Instant, _: Conn, _: Dialled) -> Result<(), ApiMisuse> {
        Err(ApiMisuse::Stale)
    }

    fn handle_bytes(&mut self, _: Instant, _: Conn, bytes: &[u8]) -> Result<(), ApiMisuse> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }

    fn handle_sent(&mut self, _: Instant, _: Conn, _: usize) -> Result<(), ApiMisuse> {
        Ok(())
    }

    fn handle_disconnected(&mut self, _: Instant, _: Conn, _: Disconnect) -> Result<(), ApiMisuse> {
        Ok(())
    }

    fn handle_timeout(&mut self, _: Instant) {}

    fn handle_shutdown(&mut self, _: Instant) {}

    fn poll(&mut self) -> Option<Action<Never>> {
        None
    }

    fn pending(&self, _: Conn, _: usize) -> &[u8] {
        &[]
    }

    fn poll_timeout(&self) -> Option<Timeout> {
        None
    }
}

#[test]
fn only_administrators() {
    let [node, reader, speaker, admin] = credentials::issue(
        "rights",
        [
            Holder::Node(0),
            Holder::Client(Role::Read),
            Holder::Client(Role::Speak),
            Holder::Client(Role::Admin),
        ],
    );
    for (client, is_let_in) in [(reader, false), (speaker, false), (admin, true)] {
        let rules = Rules {
            grid: "test".to_owned(),
            links: None,
            greeting: |_| String::new(),
            allows: |_, _| true,
        };
        let (refuse, refusals) = mpsc::channel();
        let layer = Layer::new(rules, node.clone(), move |_, _, refusal| {
            refuse.send(refusal.kind()).unwrap();
        });
        let mut machine = Secured::new(Ear::default(), Some(layer));
        let now = Instant::ZERO;
        let conn = machine.handle_accepted(now, ListenerId(0), Incoming::default());
        let conn = conn.unwrap();
        let name = ServerName::try_from("node").unwrap();
        let mut tls = ClientConnection::new(client.client(), name).unwrap();
        tls.writer().write_all(b"crash\n").unwrap();
        let mut is_closed = false;
        while tls.wants_write() && !is_closed {
            let mut bytes = Vec::new();
            tls.write_tls(&mut bytes).unwrap();
            machine.handle_bytes(now, conn, &bytes).unwrap();
            let reply = machine.pending(conn, 0).to_vec();
            machine.handle_sent(now, conn, reply.len()).unwrap();
            while let Some(action) = machine.poll() {
                is_closed |= action == Action::Close(conn);
            }
            tls.read_tls(&mut &reply[..]).unwrap();
            tls.process_new_packets().unwrap();
        }
        let heard: &[u8] = if is_let_in { b"crash\n" } else { b"" };
        assert_eq!(machine.machine().0, heard);
        assert_eq!(is_closed, !is_let_in);
        let refused = (!is_let_in).then_some("not_expected");
        assert_eq!(refusals.try_recv().ok(), refused);
    }
}
