//! What operators rely on with every protocol that has no such test of its own.

use chatroom_agents::{AgentSpec, Agents, Composition};
use chatroom_chain::Chain;
use chatroom_commit::{Commit, PaxosCommit};
use chatroom_core::{Config, LINKS, Node, Protocol};
use chatroom_machine::{Action, Duration, Incoming, Instant, Machine, VolumeId};
use chatroom_paxos::{KeyValue, Paxos};

/// Starts server 0 on a disk with these records in its first volume.
fn started<P: Protocol>(servers: u32, records: &[&str]) -> Node<P> {
    let mut config = Config::new(0, servers);
    config.incarnation = 9;
    recovered(Node::new(config).expect("the defaults"), records)
}

fn recovered<P: Protocol>(mut server: Node<P>, records: &[&str]) -> Node<P> {
    for (number, record) in (0..).zip(records) {
        server.handle_recovered(Instant::ZERO, VolumeId(0), number, record.as_bytes());
    }
    for volume in 0..server.volumes().len() {
        let next = if volume == 0 { records.len() as u64 } else { 0 };
        server.handle_recovery_done(Instant::ZERO, VolumeId(volume as u8), next);
    }
    server.handle_start(Instant::ZERO);
    server
}

/// Returns whether a server keeps its link with a peer that is so many versions ahead, and sends an
/// unknown message.
fn keeps_link<P: Protocol>(ahead: u32) -> bool {
    let version = P::VERSION + ahead;
    let mut server = started::<P>(3, &[]);
    let now = Instant::ZERO;
    let word = P::WORD;
    let link = server.handle_accepted(now, LINKS, Incoming::default());
    let link = link.expect("there is room");
    let lines =
        format!("ping 1\nhello {word} 1 3 5 messages={version}\n{word} 1 later 1 2\nping 1\n");
    server
        .handle_bytes(now, link, lines.as_bytes())
        .expect("it is open");
    !std::iter::from_fn(|| server.poll())
        .any(|action| matches!(action, Action::Close(conn) if conn == link))
}

#[test]
fn unknown_messages_are_skipped_only_if_the_peer_is_newer() {
    let protocols = [
        keeps_link::<Commit>,
        keeps_link::<PaxosCommit>,
        keeps_link::<Chain>,
        keeps_link::<Agents>,
    ];
    assert_eq!(protocols.map(|keeps| keeps(1_000)), [true; 4]);
    assert_eq!(protocols.map(|keeps| keeps(0)), [false; 4]);
}

#[test]
fn commit_refuses_a_record_that_it_does_not_know() {
    let record = ["later secret"];
    let one = started::<Commit>(3, &record);
    let other = started::<PaxosCommit>(3, &record);
    for refusal in [one.refusal(), other.refusal()] {
        assert!(
            refusal.is_some_and(|reason| !reason.contains("secret")),
            "{refusal:?}"
        );
    }
}

#[test]
fn agents_report_whether_they_have_a_quorum() {
    let quorum = |servers| {
        let mut config = Config::<Composition>::new(0, servers);
        config.incarnation = 9;
        let mut store = AgentSpec::new("store", "kv");
        store.voters = servers;
        config.protocol.types = chatroom_agents::types();
        config.protocol.agents = vec![store];
        let mut server = recovered(Node::<Agents>::new(config).expect("the defaults"), &[]);
        store_all(&mut server, Instant::ZERO);
        let mut gauges = server.protocol().metrics().gauges.into_iter();
        gauges
            .find(|metric| metric.name == "quorum")
            .map(|metric| metric.values[0].1)
    };
    assert_eq!([quorum(1), quorum(3)], [Some(1), Some(0)]);
}

/// Stores all records, until no new ones follow.
fn store_all<P: Protocol>(server: &mut Node<P>, now: Instant) {
    loop {
        while server.poll().is_some() {}
        let mut volumes = (0..server.volumes().len()).map(|index| VolumeId(index as u8));
        let Some(volume) = volumes.find(|volume| server.unsaved(*volume, 0).is_some()) else {
            return;
        };
        server.handle_stored(now, volume, 1).expect("it is unsaved");
    }
}

/// Returns why a single server is not ready while a write waits for its disk, and afterwards.
fn unready_while_its_disk_hangs<P: Protocol>(write: &str) -> [Option<String>; 2] {
    let mut server = started::<P>(1, &[]);
    let mut now = Instant::ZERO;
    let mut wait = |server: &mut Node<P>, stores: bool| {
        for _ in 0..20 {
            now = now + Duration::from_millis(100);
            server.handle_timeout(now);
            while server.poll().is_some() {}
            if stores {
                store_all(server, now);
            }
        }
        now
    };
    let ready = wait(&mut server, true);
    assert_eq!(server.unready(), None);
    let client = server.handle_accepted(ready, chatroom_core::MASTERS, Incoming::default());
    let sent = server.handle_bytes(ready, client.expect("there is room"), write.as_bytes());
    sent.expect("it is open");
    [false, true].map(|stores| {
        wait(&mut server, stores);
        server.unready()
    })
}

#[test]
fn a_server_whose_disk_hangs_is_not_ready() {
    for [hanging, later] in [
        unready_while_its_disk_hangs::<Paxos<KeyValue>>("put a 1\n"),
        unready_while_its_disk_hangs::<PaxosCommit>("add a 1\n"),
    ] {
        assert!(
            hanging
                .as_ref()
                .is_some_and(|reason| reason.contains("the disk has stored nothing")),
            "{hanging:?}"
        );
        assert_eq!(later, None);
    }
}
