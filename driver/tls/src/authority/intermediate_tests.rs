//! Chains with an intermediate certificate, which [`Authority`] itself never issues.

use super::*;
use crate::{Credentials, Files, Holder, Layer, Role, Rules, Secured};
use chatroom_chat::{ChatServer, Config};
use chatroom_core::{LINKS, MASTERS};
use chatroom_kit::repeat_if_stalled;
use chatroom_machine::{Action, Incoming, Instant, Machine};
use rustls::ClientConnection;
use std::{fs, iter, thread};

/// Returns credentials of a server and a client, whose intermediate certificate ends at `expiry`.
fn credentials(expiry: OffsetDateTime) -> [Credentials; 2] {
    let authority_params = |name: &str, key| {
        let mut params = params(name, key, 1).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params
    };
    let root_key = Key::generate().unwrap();
    let (authority, _) = Authority::new("test", 1).unwrap();
    let root_params = authority_params("root", &root_key);
    let root = root_params.self_signed(&root_key).unwrap();
    let mut intermediate = authority_params(&authority.name(), &authority.key);
    intermediate.not_after = expiry;
    let issuer = Issuer::new(root_params, &root_key);
    let intermediate = intermediate.signed_by(&authority.key, &issuer).unwrap();

    let folder = tempfile::tempdir().unwrap();
    let files = Files {
        certificate: folder.path().join("chain"),
        key: folder.path().join("key"),
        roots: folder.path().join("root"),
        revoked: None,
    };
    fs::write(&files.roots, pem("CERTIFICATE", root.der())).unwrap();
    [Holder::Node(0), Holder::Client(Role::Admin)].map(|holder| {
        let grid = "test".to_owned();
        let issued = authority.issue("x", &Identity { grid, holder }, 1).unwrap();
        let chain = issued.certificate + &pem("CERTIFICATE", intermediate.der());
        fs::write(&files.certificate, chain).unwrap();
        fs::write(&files.key, issued.key).unwrap();
        Credentials::read(&files).unwrap()
    })
}

#[test]
fn connection_ends_with_its_intermediate_certificate() {
    repeat_if_stalled(|| {
        let expiry = OffsetDateTime::now_utc() + Duration::seconds(3);
        let [node, client] = credentials(expiry);
        let rules = Rules {
            grid: "test".to_owned(),
            links: Some(LINKS),
            greeting: |_| String::new(),
            allows: |_, _| true,
        };
        let layer = Layer::new(rules, node, |_, _, refusal| {
            assert_eq!(refusal.kind(), "no_longer_trusted")
        });
        let mut server = Secured::new(ChatServer::new(Config::new(0, 1)).unwrap(), Some(layer));
        let mut now = Instant::ZERO;
        server.handle_start(now);
        let conn = server
            .handle_accepted(now, MASTERS, Incoming::default())
            .unwrap();
        let mut tls = ClientConnection::new(client.client(), "node".try_into().unwrap()).unwrap();
        while tls.wants_write() {
            let mut bytes = Vec::new();
            tls.write_tls(&mut bytes).unwrap();
            server.handle_bytes(now, conn, &bytes).unwrap();
            let count = tls.read_tls(&mut server.pending(conn, 0)).unwrap();
            server.handle_sent(now, conn, count).unwrap();
            tls.process_new_packets().unwrap();
        }
        while !iter::from_fn(|| server.poll()).any(|action| action == Action::Close(conn)) {
            assert!(
                OffsetDateTime::now_utc() < expiry + Duration::seconds(30),
                "the connection is still open"
            );
            // Certificates expire by the real clock.
            thread::sleep(std::time::Duration::from_millis(20));
            now = server.poll_timeout().unwrap().at;
            server.handle_timeout(now);
        }
        assert!(OffsetDateTime::now_utc() >= expiry);
    });
}
