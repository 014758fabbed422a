//! The ordered chat's past messages outlive snapshots: in a crash at any moment, and in a transfer.

use chatroom_core::{LINKS, Node};
use chatroom_machine::Machine;
use chatroom_paxos::{Config, LOG, OrderedChat, Paxos, SNAPSHOT, SUM, StateMachine};
use chatroom_test_drivers::{Disk, Solo};

type Server = Solo<Node<Paxos<OrderedChat>>>;

fn start(servers: u32, disk: Disk) -> Server {
    let mut config = Config::new(0, servers);
    config.incarnation = 9;
    config.protocol.snapshot = 64;
    let mut server = Solo::recovered(Node::new(config).expect("it is valid"), disk);
    settle(&mut server);
    server
}

/// Stores records of the log until no more follow.
fn settle(server: &mut Server) {
    while server.sync_some(LOG, usize::MAX) > 0 {}
}

fn past(server: &mut Server) -> String {
    let client = server.client();
    server.ask(client, "watch 99")
}

#[test]
fn past_texts_survive_a_crash_between_any_two_syncs() {
    for volumes in [[SNAPSHOT, SUM], [SUM, SNAPSHOT]] {
        let mut server = start(1, Disk::default());
        let client = server.client();
        let mut expected = String::new();
        let mut snapshots = 0;
        for number in 0..40 {
            server.send(client, &format!("broadcast a,{number}\n"));
            settle(&mut server);
            expected += &format!("delivered 0 a,{number}\n");
            for volume in volumes {
                snapshots +=
                    u32::from(volume == SNAPSHOT && server.server.unsaved(volume, 0).is_some());
                server.sync(volume);
                assert_eq!(past(&mut start(1, server.disk.clone())), expected);
            }
        }
        assert!(snapshots > 2, "{snapshots}");
    }
}

#[test]
fn the_stored_format_changes_only_for_a_comma_or_a_trim() {
    for command in ["broadcast a,b\n", "trim 99\n"] {
        let mut server = start(1, Disk::default());
        let client = server.client();
        for (line, version) in [("broadcast a\n", 1), (command, 2)] {
            server.send(client, line);
            settle(&mut server);
            assert_eq!(server.server.protocol().machine().rules_version(), version);
        }
    }
}

#[test]
fn a_trim_after_a_restart_leaves_whole_messages() {
    let mut server = start(1, Disk::default());
    let client = server.client();
    for number in 0..20 {
        server.send(client, &format!("broadcast a,{number}\n"));
        settle(&mut server);
        server.sync(SNAPSHOT);
        server.sync(SUM);
    }
    let mut server = start(1, server.disk.clone());
    let client = server.client();
    server.send(client, "trim 7\n");
    settle(&mut server);
    assert_eq!(server.ask(client, "get"), "ok\nmessages a,19\n");
}

#[test]
fn chunks_of_transfers_with_and_without_an_index_are_not_mixed() {
    let plain = "5 2 0 1 2 a,b,c";
    let indexed = format!("~8 0 3 0 1 {plain}");
    let mut server = start(3, Disk::default());
    let [without, with] = [1, 2].map(|peer| {
        let link = server.accept(LINKS);
        let hello = format!("ping {peer}\nhello order 1 3 5 messages=4\n");
        server.send(link, &hello);
        (peer, link)
    });
    for ((peer, link), transfer, range) in [
        (without, plain, 0..10),
        (with, &indexed, 10..plain.len()),
        (with, &indexed, 0..indexed.len()),
    ] {
        let length = transfer.len();
        let at = range.start;
        let chunk = &transfer[range];
        let line = format!("order {peer} piece 5 {length} {at} {chunk}\n");
        server.send(link, &line);
    }
    assert_eq!(past(&mut server), "delivered 0 a\ndelivered 0 b,c\n");
}
