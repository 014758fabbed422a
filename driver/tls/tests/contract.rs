//! Tests that the layer keeps the contract of a machine on real sockets, with both runtimes: two
//! servers communicate through it while every call is checked.

use crate::credentials;
use chatroom_chat::{ChatServer, Config};
use chatroom_core::LINKS;
use chatroom_driver::{Addresses, NoObserver, Outcome, Stop};
use chatroom_kit::{TIMEOUT, connect, host, link_port, master_port, until};
use chatroom_machine::{Checked, Checks, Duration};
use chatroom_tls::rustls::{ClientConnection, StreamOwned, pki_types::ServerName};
use chatroom_tls::{Holder, Layer, Role, Rules, Secured};
use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::thread;

#[test]
fn servers_and_clients_communicate_and_keep_the_contract() {
    let [zero, one, client] = credentials::issue(
        "contract",
        [
            Holder::Node(0),
            Holder::Node(1),
            Holder::Client(Role::Admin),
        ],
    );

    let host = host();
    let links = [0, 1].map(|id| SocketAddr::from((host, link_port(id))));
    let masters = [0, 1].map(|id| SocketAddr::from((host, master_port(id))));
    let mut servers = Vec::new();
    for (id, node) in [(0, zero), (1, one)] {
        let mut config = Config::new(id, 2);
        config.incarnation = 7;
        config.times.suspicion = Duration::from_millis(25_000);
        let rules = Rules {
            grid: "test".to_owned(),
            links: Some(LINKS),
            greeting: |id| format!("ping {id}\n"),
            allows: |_, _| true,
        };
        let layer = Layer::new(rules, node, |_, _, refusal| panic!("{refusal}"));
        let server = Secured::new(ChatServer::new(config).unwrap(), Some(layer));
        let server = Checked::new(server, Checks::thorough().panicking());
        let addresses = Addresses {
            listeners: vec![links[id as usize], masters[id as usize]],
            remotes: links.iter().copied().map(Into::into).collect(),
            state: None,
        };
        let (stopper, stop) = Stop::new().unwrap();
        let thread = thread::spawn(move || match id {
            0 => chatroom_runtime_std::run(server, addresses, NoObserver, &stop),
            _ => chatroom_runtime_smol::run(server, addresses, NoObserver, &stop),
        });
        servers.push((stopper, thread));
    }

    let mut clients = [0, 1].map(|id| {
        let socket = connect(masters[id], TIMEOUT).unwrap();
        let name = ServerName::try_from("node").unwrap();
        let tls = ClientConnection::new(client.client(), name).unwrap();
        BufReader::new(StreamOwned::new(tls, socket))
    });
    let mut request = |id: usize, line: &str| {
        writeln!(clients[id].get_mut(), "{line}").unwrap();
        let mut reply = String::new();
        clients[id].read_line(&mut reply).unwrap();
        reply
    };
    until("both are up", || {
        (0..2).all(|id| request(id, "alive") == "alive 0,1\n")
    });
    // More than the layer encrypts ahead, in both directions.
    let text = "x".repeat(60_000);
    let mut expected = String::from("messages ");
    for i in 0..20 {
        let separator = if i == 0 { "" } else { "," };
        expected += &format!("{separator}{i}{text}");
        assert!(request(i % 2, &format!("broadcast {i}{text}\nalive")).starts_with("alive "));
        until("the message arrives", || {
            request(1 - i % 2, "get").len() == expected.len() + 1
        });
    }
    assert_eq!(request(0, "get").trim_end(), expected);
    drop(clients);
    for (stopper, thread) in servers {
        stopper.request();
        assert_eq!(thread.join().unwrap().unwrap(), Outcome::Done);
    }
}
