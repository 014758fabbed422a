//! Membership, line by line: a server that lost its disk has no vote, and a change is in force one
//! window later, once a majority of the new members has promised.

use chatroom_core::{Config, LINKS, Node};
use chatroom_machine::{Conn, Duration};
use chatroom_paxos::{
    Broken, ChatRoom, Defect, InitialQuorum, LOG, NodeEvent, Options, Paxos, PaxosEvent, SNAPSHOT,
};
use chatroom_test_drivers::{Disk, Solo};

/// The distance in slots between a change and the first slot where it is in force.
const WINDOW: u64 = 32;

/// Server 0 of three, with a client, and its link to server 1, whose disk is 7.
struct Server {
    solo: Solo<Node<Paxos<ChatRoom, Broken>>>,
    link: Conn,
    client: Conn,
}

impl Server {
    fn new(bug: Option<Defect>, members: &[u32], records: &[&str]) -> Self {
        let mut config = Config::<Options<Broken>>::new(0, 3);
        config.protocol.rules = Broken(bug);
        config.protocol.members = members.to_vec();
        config.protocol.initial_quorum = InitialQuorum::Majority;
        let node = Node::new(config).expect("valid");
        let mut solo = Solo::recovered(node, Disk::of(LOG, records));
        let link = solo.accept(LINKS);
        let client = solo.client();
        let mut server = Self { solo, link, client };
        server.receive("ping 1\n");
        server
    }

    /// Sends lines from server 1 and stores all records. Returns the response to server 1.
    fn receive(&mut self, lines: &str) -> String {
        self.solo.send(self.link, lines);
        for volume in [LOG, SNAPSHOT].repeat(4) {
            self.solo.sync(volume);
        }
        assert_eq!(self.solo.halt, None);
        self.solo.read(self.link)
    }

    /// Sends a line from the client, and returns the reply.
    fn command(&mut self, line: &str) -> String {
        self.solo.send(self.client, line);
        assert_eq!(self.solo.halt, None);
        self.solo.read(self.client)
    }
}

/// Returns the records of a server with disk 5, whose log has registered the disks of all members.
fn registered() -> Vec<String> {
    let mut records = vec!["i 5".to_owned(), "v 0 +0 0:5,1:7,2:9".to_owned()];
    records.extend((1..WINDOW).map(|slot| format!("v {slot} -")));
    records
}

#[test]
fn loss_of_most_votes_is_reported_once() {
    let records = registered();
    let records: Vec<_> = records.iter().map(String::as_str).collect();
    for (disk, lost) in [(7, None), (8, Some(vec![1]))] {
        let mut server = Server::new(None, &[], &records);
        let status = format!("paxos 1 status - 0 0 {WINDOW}\n");
        server.receive(&format!("paxos 1 disk {disk}\n{status}"));
        for _ in 0..60 {
            server.solo.now = server.solo.now + Duration::from_millis(100);
            server.solo.send(server.link, &status);
            server.solo.tick();
        }
        let mut reported = Vec::new();
        for event in server.solo.events {
            if let NodeEvent::Protocol(PaxosEvent::VotesLost { servers, .. }) = event {
                reported.push(servers);
            }
        }
        assert_eq!(
            reported,
            lost.into_iter().collect::<Vec<_>>(),
            "disk {disk}"
        );
    }
}

#[test]
fn server_with_a_lost_disk_has_no_vote() {
    let records = registered();
    let records: Vec<_> = records.iter().map(String::as_str).collect();
    for (disk, bug, leads) in [
        (7, None, true),
        (8, None, false),
        (8, Some(Defect::LostDiskVotes), true),
    ] {
        let mut server = Server::new(bug, &[], &records);
        server.receive(&format!(
            "paxos 1 disk {disk}\npaxos 1 status - 1 0 {WINDOW}\n"
        ));
        server.receive("paxos 1 yes 1\n");
        server.receive("paxos 1 p1b 1.0\n");
        let report = server.solo.server.protocol().report();
        assert_eq!(report.role == "leader", leads, "disk {disk}, {bug:?}");
        assert_eq!(report.quorum, leads);
    }
}

#[test]
fn a_server_is_ready_once_it_votes_and_has_caught_up() {
    let records = registered();
    let with_disk = |disk: &'static str| {
        let others = records[1..].iter().map(String::as_str);
        [disk].into_iter().chain(others).collect::<Vec<_>>()
    };
    let own = with_disk("i 5");
    let new = with_disk("i 6");
    let lacks = |members: &[u32], records: &[&str], frontier: u64| {
        let mut server = Server::new(None, members, records);
        let alone = server.solo.server.unready().unwrap_or_default();
        assert!(alone.starts_with("no "), "no leader is known yet: {alone}");
        server.receive(&format!(
            "paxos 1 disk 7\npaxos 1 status 1.1 1 1 {frontier}\n"
        ));
        server.solo.server.unready()
    };
    assert_eq!(lacks(&[], &own, WINDOW), None);
    assert_eq!(lacks(&[], &own, 2 * WINDOW), None);
    let behind = lacks(&[], &own, 2 * WINDOW + 1);
    assert_eq!(behind.as_deref(), Some("33 slots behind"));
    let lost = lacks(&[], &new, WINDOW).unwrap_or_default();
    assert!(
        lost.starts_with("no vote, because its files are new"),
        "{lost}"
    );
    // An empty server can't know yet whether it has lost its files.
    let empty = lacks(&[], &[], WINDOW);
    assert_eq!(empty.as_deref(), Some("its vote is not registered yet"));
    // It needs no vote.
    assert_eq!(lacks(&[1, 2], &[], 0), None);
}

/// Creates server 0 as the leader and only member, then adds server 1.
fn add_member(bug: Option<Defect>) -> (Server, String) {
    let mut server = Server::new(bug, &[0], &[]);
    server.receive("paxos 1 disk 7\npaxos 1 status - 0 0 0\n");
    assert_eq!(server.solo.server.protocol().report().role, "leader");
    // The first change registered the server's disk.
    let after = match bug {
        Some(Defect::ChangedAtOnce) => 1,
        _ => WINDOW,
    };
    let output = server.receive(&format!("paxos 1 change 0 +{after} 0:1,1:7\n"));
    (server, output)
}

#[test]
fn new_members_promise_before_proposals() {
    for (bug, asked) in [(None, true), (Some(Defect::NewMembersUnasked), false)] {
        let (mut server, output) = add_member(bug);
        // The change is in the first slot after the window in which the first disk was registered.
        let since = 2 * WINDOW;
        let report = server.solo.server.protocol().report();
        assert_eq!(
            (report.decided, report.members),
            (since, vec![0, 1]),
            "{output}"
        );
        let output = output + &server.receive("paxos 1 request 0 3 1 1 1 0 7 a\n");
        let proposal = format!("p2a 1.0 {since} 3 1 1 1 0 7 a\n");
        assert_eq!(
            output.contains(&format!("p1a 1.0 {since}\n")),
            asked,
            "{output}"
        );
        assert_eq!(output.contains(&proposal), !asked, "{output}");
        // Server 1 promises, and reports a value that it accepted there from an earlier leader.
        let value = "3 1 1 1 0 8 b";
        let output = server.receive(&format!(
            "paxos 1 pvalue 1.0 {since} 0.1 {value}\npaxos 1 p1b 1.0\n"
        ));
        assert_eq!(
            output.contains(&format!("p2a 1.0 {since} {value}\n")),
            asked,
            "{output}"
        );
    }
}

#[test]
fn change_takes_effect_after_the_window() {
    for (bug, later) in [(None, true), (Some(Defect::ChangedAtOnce), false)] {
        let (server, output) = add_member(bug);
        let report = server.solo.server.protocol().report();
        // Server 1 has accepted nothing, so no slot on which it votes is decided.
        let slot = if later { 2 * WINDOW } else { 2 };
        assert_eq!(report.decided, slot, "{output}");
    }
}

#[test]
fn invalid_changes_are_rejected_with_a_hint() {
    let (mut server, _) = add_member(None);
    for (line, reply) in [
        (
            "add\n",
            "error add \"\": expected the id of a server, as in add 2\n",
        ),
        (
            "remove x\n",
            "error remove \"x\": expected the id of a server, as in remove 2\n",
        ),
    ] {
        assert_eq!(server.command(line), reply);
    }
    server.receive("paxos 1 p1b 1.0\n");
    for (line, reply) in [
        ("add 1\n", "ok\n"),
        ("remove 2\n", "ok\n"),
        ("add 2\n", "error server 2 is not up: start it first\n"),
        ("replace 2\n", "error server 2 is not a member: use add 2\n"),
        (
            "add 3\n",
            "error no server 3: the grid has servers 0 to 2\n",
        ),
    ] {
        let early = server.command(line);
        assert_eq!(early, "", "it confirms that it still leads");
        let round = server.receive("");
        let number = round.rsplit_once("confirm 1.0 ").expect("a round").1.trim();
        server.receive(&format!("paxos 1 confirmed 1.0 {number}\n"));
        assert_eq!(server.command(""), reply);
    }
}
