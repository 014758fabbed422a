//! Messages to one peer, in sessions that resume. The test plays the peer, line by line.

use crate::durable::{Puppet, Server};
use chatroom_core::{HEARTBEAT, SHUTDOWN, SUSPICION};
use chatroom_machine::{Conn, Disconnect, Duration, Halt, Machine};

type Resuming = Server<Puppet<false, false, true>>;

/// Returns a server, its client, and its link with a peer that resumes.
fn linked() -> (Resuming, Conn, Conn) {
    let mut server = Resuming::with(|config| {
        config.incarnation = 1;
        config.ephemeral = true;
    });
    let client = server.client();
    let link = server.link();
    server.input(link, "hello say 1 2 9 resume\nfrom 0 0\n");
    server.take(link);
    (server, client, link)
}

/// The peer keeps running, and would refuse a stream that begins before its position.
#[test]
fn position_of_a_peer_outlasts_its_removal() {
    let (mut server, client, link) = linked();
    server.input(client, "send first\n");
    assert_eq!(server.take(link), "say 0 first\n");
    for servers in [1, 2] {
        let result = server.node.handle_remotes(server.now, servers);
        result.expect("it can be resized");
        server.drain();
    }
    let link = server.link();
    server.input(link, "hello say 1 2 9 resume=1.1.12\n");
    server.input(client, "send second\n");
    assert_eq!(server.take(link), "from 1 12\nsay 0 second\n");
}

#[test]
fn shutdown_is_unfinished_if_a_message_still_waits_for_a_hello() {
    for command in ["all text\n", "send text\n"] {
        let (mut server, client, link) = linked();
        server.disconnect(link, Disconnect::Broken);
        server.link();
        server.input(client, command);
        // The peer is suspected before the shutdown runs out of time.
        server.wait(Duration::from_micros(SUSPICION.as_micros() - 1));
        server.node.handle_shutdown(server.now);
        server.drain();
        server.wait(SHUTDOWN);
        assert_eq!(server.halt, Some(Halt::Unfinished), "{command}");
    }
}

/// Without them, the peer would exceed its lag limit and stop retaining what is in flight.
#[test]
fn queued_messages_do_not_suppress_acknowledgements() {
    let (mut server, client, link) = linked();
    server.input(link, "say 1 text\n");
    let burst = format!("send {}\n", "x".repeat(1000)).repeat(100);
    // Nothing is sent until the heartbeat is due.
    let node = &mut server.node;
    let result = node.handle_bytes(server.now, client, burst.as_bytes());
    result.expect("it is open");
    server.now = server.now + HEARTBEAT;
    node.handle_timeout(server.now);
    server.drain();
    assert!(server.take(link).ends_with("x\nack 11\n"));
}
