//! The ordered chat's past messages outlive snapshots: in a crash at any moment, and in a transfer.

use crate::disk::Disk;
use chatroom_machine::{Conn, Incoming, Instant, ListenerId, Machine};
use chatroom_paxos::{Config, LINKS, LOG, MASTERS, Node, OrderedChat, Paxos, SNAPSHOT, SUM};

type Server = Node<Paxos<OrderedChat>>;

fn start(servers: u32, disk: &mut Disk) -> Server {
    let mut config = Config::new(0, servers);
    config.incarnation = 9;
    config.protocol.snapshot = 64;
    let mut server = Server::new(config).expect("it is valid");
    disk.recover(&mut server);
    server.handle_start(Instant::ZERO);
    settle(&mut server, disk);
    server
}

/// Stores records of the log until no more follow.
fn settle(server: &mut Server, disk: &mut Disk) {
    while server.poll().is_some() || server.unsaved(LOG, 0).is_some() {
        disk.sync(server, LOG);
    }
}

fn connect(server: &mut Server, listener: ListenerId) -> Conn {
    let conn = server.handle_accepted(Instant::ZERO, listener, Incoming::default());
    conn.expect("there is room")
}

fn send(server: &mut Server, conn: Conn, lines: &str) {
    let handled = server.handle_bytes(Instant::ZERO, conn, lines.as_bytes());
    handled.expect("it is open");
    while server.poll().is_some() {}
}

fn past(server: &mut Server) -> String {
    let client = connect(server, MASTERS);
    send(server, client, "watch 99\n");
    String::from_utf8_lossy(server.pending(client, 0)).into_owned()
}

#[test]
fn past_texts_survive_a_crash_between_any_two_syncs() {
    for volumes in [[SNAPSHOT, SUM], [SUM, SNAPSHOT]] {
        let mut disk = Disk::default();
        let mut server = start(1, &mut disk);
        let client = connect(&mut server, MASTERS);
        let mut expected = String::new();
        let mut snapshots = 0;
        for number in 0..40 {
            send(&mut server, client, &format!("broadcast a,{number}\n"));
            settle(&mut server, &mut disk);
            expected += &format!("delivered 0 a,{number}\n");
            for volume in volumes {
                snapshots += u32::from(volume == SNAPSHOT && server.unsaved(volume, 0).is_some());
                disk.sync(&mut server, volume);
                assert_eq!(past(&mut start(1, &mut disk.clone())), expected);
            }
        }
        assert!(snapshots > 2, "{snapshots}");
    }
}

#[test]
fn chunks_of_transfers_with_and_without_an_index_are_not_mixed() {
    let plain = "5 2 0 1 2 a,b,c";
    let indexed = format!("~8 0 3 0 1 {plain}");
    let mut server = start(3, &mut Disk::default());
    let [old, new] = [(1, 2), (2, 3)].map(|(peer, version)| {
        let link = connect(&mut server, LINKS);
        let hello = format!("ping {peer}\nhello order 1 3 5 messages={version}\n");
        send(&mut server, link, &hello);
        (peer, link)
    });
    for ((peer, link), transfer, range) in [
        (old, plain, 0..10),
        (new, &indexed, 10..plain.len()),
        (new, &indexed, 0..indexed.len()),
    ] {
        let length = transfer.len();
        let at = range.start;
        let chunk = &transfer[range];
        let line = format!("order {peer} piece 5 {length} {at} {chunk}\n");
        send(&mut server, link, &line);
    }
    assert_eq!(past(&mut server), "delivered 0 a\ndelivered 0 b,c\n");
}
