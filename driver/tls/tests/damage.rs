//! Feeds the layer a client's bytes in chunks of any size, with records of any size, and with a
//! flipped bit at any position. No input may cause a panic.

use crate::credentials;
use chatroom_chat::{ChatServer, Config};
use chatroom_core::{LINKS, MASTERS};
use chatroom_machine::{Incoming, Instant, Machine};
use chatroom_tls::rustls::{ClientConfig, ClientConnection, pki_types::ServerName};
use chatroom_tls::{Credentials, Holder, Layer, Role, Rules, Secured};
use proptest::prelude::*;
use std::io::{Read, Write};
use std::sync::{Arc, LazyLock};

/// The credentials of a node and of a client.
static CREDENTIALS: LazyLock<[Credentials; 2]> =
    LazyLock::new(|| credentials::issue("damage", [Holder::Node(0), Holder::Client(Role::Read)]));

/// Lets a client send `alive` (which asks who is up) three times. Returns what it received.
fn converse(record: usize, pieces: &[usize], flip: Option<usize>) -> String {
    let [node, client] = &*CREDENTIALS;
    let rules = Rules {
        grid: "test".to_owned(),
        links: Some(LINKS),
        greeting: |id| format!("ping {id}\n"),
        allows: |_, _| true,
    };
    let layer = Layer::new(rules, node.clone(), |_, _, _| {});
    let server = ChatServer::new(Config::new(0, 1)).unwrap();
    let mut server = Secured::new(server, Some(layer));
    let now = Instant::ZERO;
    server.handle_start(now);
    let conn = server
        .handle_accepted(now, MASTERS, Incoming::default())
        .unwrap();
    let mut config = ClientConfig::clone(&client.client());
    config.max_fragment_size = Some(record);
    let name = ServerName::try_from("node").unwrap();
    let mut tls = ClientConnection::new(Arc::new(config), name).unwrap();
    let mut sent = 0;
    let mut received = String::new();
    let mut sizes = pieces.iter().cycle();
    for _ in 0..3 {
        tls.writer().write_all(b"alive\n").unwrap();
        while tls.wants_write() {
            let mut bytes = Vec::new();
            tls.write_tls(&mut bytes).unwrap();
            if let Some(bit) = flip.and_then(|bit| bit.checked_sub(sent * 8))
                && let Some(byte) = bytes.get_mut(bit / 8)
            {
                *byte ^= 1 << (bit % 8);
            }
            sent += bytes.len();
            let mut rest = &bytes[..];
            while !rest.is_empty() {
                let (chunk, more) = rest.split_at(rest.len().min(*sizes.next().unwrap()));
                rest = more;
                if server.handle_bytes(now, conn, chunk).is_err() {
                    return received;
                }
                while server.poll().is_some() {}
                let reply = server.pending(conn, 0).to_vec();
                let _ = server.handle_sent(now, conn, reply.len());
                while server.poll().is_some() {}
                let mut reply = &reply[..];
                while !reply.is_empty() && tls.read_tls(&mut reply).unwrap() > 0 {
                    let Ok(state) = tls.process_new_packets() else {
                        return received;
                    };
                    let mut plain = vec![0; state.plaintext_bytes_to_read()];
                    tls.reader().read_exact(&mut plain).unwrap();
                    received += str::from_utf8(&plain).unwrap();
                }
            }
        }
    }
    received
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn input_may_arrive_in_any_chunks(
        record in 32..2000_usize,
        pieces in prop::collection::vec(1..700_usize, 1..9),
    ) {
        prop_assert_eq!(converse(record, &pieces, None), "alive 0\n".repeat(3));
    }

    #[test]
    fn a_flipped_bit_ends_the_connection(
        record in 32..2000_usize,
        pieces in prop::collection::vec(1..700_usize, 1..9),
        bit in 0..16_000_usize,
    ) {
        let received = converse(record, &pieces, Some(bit));
        prop_assert!("alive 0\n".repeat(3).starts_with(&received));
    }
}
