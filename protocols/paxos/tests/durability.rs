//! Messages that a server may send only after a sync, checked line by line by a test that plays its
//! peer. Servers with an injected bug that send them too early must fail.

use chatroom_core::{Config, LINKS, Node, PEER_TEXT};
use chatroom_machine::{Conn, Instant};
use chatroom_paxos::{Broken, ChatRoom, Defect, InitialQuorum, LOG, Options, Paxos, SNAPSHOT};
use chatroom_test_drivers::{Disk, Solo};

/// Server 0 of three, with its link to server 1.
struct LinkedServer {
    solo: Solo<Node<Paxos<ChatRoom, Broken>>>,
    link: Conn,
}

impl LinkedServer {
    fn new(bug: Option<Defect>) -> Self {
        Self::recovered(bug, Disk::default())
    }

    /// Creates a server that recovers from this disk.
    fn recovered(bug: Option<Defect>, disk: Disk) -> Self {
        Self::started(bug, disk, false)
    }

    fn started(bug: Option<Defect>, disk: Disk, ephemeral: bool) -> Self {
        let mut config = Config::<Options<Broken>>::new(0, 3);
        config.ephemeral = ephemeral;
        config.protocol.rules = Broken(bug);
        config.protocol.snapshot = 200;
        config.protocol.initial_quorum = InitialQuorum::Majority;
        let mut solo = Solo::recovered(Node::new(config).expect("the defaults"), disk);
        let link = solo.accept(LINKS);
        let mut linked = Self { solo, link };
        linked.receive("ping 1\npaxos 1 status - 1 0 0\n");
        linked
    }

    /// Sends lines from server 1, and returns the response of server 0.
    fn receive(&mut self, lines: &str) -> String {
        self.solo.send(self.link, lines);
        self.output()
    }

    fn sync(&mut self) -> String {
        self.solo.sync(LOG);
        self.solo.sync(SNAPSHOT);
        self.output()
    }

    fn output(&mut self) -> String {
        self.solo.read(self.link)
    }
}

/// Lets a client of server 0 send a crash command and a message, and server 1 agree to everything.
/// Returns what server 1 received, and whether server 0 ended.
fn crash(command: &str) -> (String, bool) {
    let mut server = LinkedServer::new(None);
    let client = server.solo.client();
    server.solo.send(client, &format!("{command}\nmsg 7 a\n"));
    let mut output = server.output() + &server.sync();
    for answer in [
        "yes 1",
        "p1b 1.0",
        "p2b 1.0 0 1",
        "p1a 7.1 0",
        "p2a 7.1 0 3 1 1 1 0 7 a",
    ] {
        if !server.solo.open.contains(&server.link) || server.solo.halt.is_some() {
            return (output, true);
        }
        output += &server.receive(&format!("paxos 1 {answer}\n"));
        output += &server.sync();
        // It ends once its client has read everything too.
        server.solo.read(client);
    }
    (output, false)
}

#[test]
fn server_ends_at_the_step_that_the_client_chose() {
    let [p1a, p2a, decide] = ["p1a 1.0 0", "p2a 1.0 0 3 0 1 1 0 7 a", "decide 1.0 0"];
    for (command, last) in [
        ("crashP1a 1", p1a),
        ("crashP1a 2", "disk 1"),
        ("crashP1a", "disk 1"),
        ("crashP2a 1", p2a),
        ("crashP2a 2", "status 1.0 1 1 0"),
        ("crashDecision 1", decide),
        ("crashDecision 2", p2a),
        // It answers its own P1a and P2a too, and announces what it decides with the second answer.
        ("crashAfterP1b", p1a),
        ("crashAfterP2b", decide),
    ] {
        let (output, ended) = crash(command);
        // The checksums of a new leader belong to none of these steps.
        let received = output.lines().rfind(|line| !line.contains(" sums "));
        assert_eq!(received, Some(&*format!("paxos 0 {last}")), "{command}");
        assert!(ended, "{command}");
    }
    assert!(!crash("get chatLog").1);
}

/// Returns whether the answer to `lines` is sent only after a sync. It must be sent exactly once,
/// before or after.
fn waits(bug: Option<Defect>, lines: &str, answer: &str) -> bool {
    let mut server = LinkedServer::new(bug);
    let early = server.receive(lines).contains(answer);
    let late = server.sync().contains(answer);
    assert!(early != late, "{answer:?} is sent once");
    late
}

#[test]
fn promises_and_acceptances_wait_for_the_disk() {
    for (lines, answer, bug) in [
        ("paxos 1 p1a 5.1 0\n", "p1b 5.1\n", Defect::PromiseUnstored),
        (
            "paxos 1 p2a 5.1 0 3 1 1 1 0 7 a\n",
            "p2b 5.1 0 1\n",
            Defect::AcceptUnstored,
        ),
        // The server has already asked whether it may lead.
        ("paxos 1 yes 1\n", "p1a 1.0 0\n", Defect::BallotReused),
    ] {
        assert!(waits(None, lines, answer), "{answer:?}");
        assert!(!waits(Some(bug), lines, answer), "{bug} is not noticed");
    }
}

#[test]
fn lower_ballots_are_rejected() {
    for (lines, answer, bug) in [
        ("paxos 1 p1a 4.1 0\n", "p1b 4.1\n", Defect::StalePromised),
        (
            "paxos 1 p2a 4.1 0 3 1 1 1 0 7 a\n",
            "p2b 4.1 0 1\n",
            Defect::StaleAccepted,
        ),
    ] {
        for broken in [None, Some(bug)] {
            let mut server = LinkedServer::new(broken);
            server.receive("paxos 1 p1a 5.2 0\n");
            server.sync();
            let output = server.receive(lines) + &server.sync();
            assert_eq!(output.contains(answer), broken.is_some(), "{output}");
            assert_eq!(output.contains("nack 5.2\n"), broken.is_none(), "{output}");
        }
    }
}

#[test]
fn acceptor_that_is_far_behind_learns_first() {
    // With many accepted values, the limit is lower.
    for (accepted, most) in [(4_095, 65_536), (4_096, 4_096)] {
        for (slot, accepts) in [(most, true), (most + 1, false)] {
            let mut server = LinkedServer::new(None);
            let lines =
                (10_000..10_000 + accepted).map(|slot| format!("paxos 1 p2a 5.1 {slot} -\n"));
            let output = server.receive(&lines.collect::<String>());
            assert!(!output.contains("tip 0\n"), "{output}");
            assert!(server.sync().contains("p2b 5.1 "));
            let output = server.receive(&format!("paxos 1 p2a 5.1 {slot} -\n"));
            assert_eq!(output.contains("tip 0\n"), !accepts, "{output}");
            assert_eq!(server.sync().contains("p2b 5.1 "), accepts);
        }
    }
}

#[test]
fn promises_survive_a_restart() {
    for records in [&["p 5.2"][..], &["p 1.2", "a 3 5.2 3 1 1 2 1 8 b"]] {
        for (bug, word) in [
            (None, "nack 5.2\n"),
            (Some(Defect::PromiseForgotten), "p1b 4.1\n"),
        ] {
            let mut server = LinkedServer::recovered(bug, Disk::of(LOG, records));
            let output = server.receive("paxos 1 p1a 4.1 0\n") + &server.sync();
            assert!(output.contains(word), "{output}");
        }
    }
}

#[test]
fn decisions_far_beyond_a_gap_are_recovered() {
    // Only the last record says that the value accepted for slot 0 was decided.
    let learned = (1..5_000).map(|slot| format!("v {slot} -"));
    let records = ["a 0 1.1 -".to_owned()].into_iter().chain(learned);
    let records: Vec<_> = records.chain(["d 5000".to_owned()]).collect();
    let records: Vec<_> = records.iter().map(String::as_str).collect();
    let mut server = LinkedServer::recovered(None, Disk::of(LOG, &records));
    let output = server.receive("paxos 1 learn 4999\n");
    assert!(output.contains("chosen 4999 -\n"), "{output}");
}

#[test]
fn promise_reports_accepted_and_decided_values() {
    let records = ["a 0 1.2 3 1 1 1 0 7 a", "d 1", "a 1 1.2 3 1 1 2 1 8 b"];
    for (bug, told) in [(None, true), (Some(Defect::AcceptedHidden), false)] {
        let mut server = LinkedServer::recovered(bug, Disk::of(LOG, &records));
        let output = server.receive("paxos 1 p1a 5.1 0\n") + &server.sync();
        assert!(output.contains("chosen 0 3 1 1 1 0 7 a\n"), "{output}");
        assert_eq!(
            output.contains("pvalue 5.1 1 1.2 3 1 1 2 1 8 b\n"),
            told,
            "{output}"
        );
        assert!(output.ends_with("p1b 5.1\n"), "{output}");
    }
}

#[test]
fn new_leader_adopts_the_highest_ballot() {
    let adopts = |bug| {
        let mut server = LinkedServer::new(bug);
        server.receive("paxos 1 yes 1\n");
        server.sync();
        server.receive(
            "paxos 1 pvalue 1.0 1 0.2 5 1 1 1 0 8 new\npaxos 1 pvalue 1.0 1 0.1 5 1 1 1 0 9 old\npaxos 1 p1b 1.0\n",
        )
    };
    let output = adopts(None);
    assert!(output.contains("p2a 1.0 0 -\n"), "the hole: {output}");
    assert!(output.contains("p2a 1.0 1 5 1 1 1 0 8 new\n"), "{output}");
    assert!(adopts(Some(Defect::LowestAdopted)).contains("p2a 1.0 1 5 1 1 1 0 9 old\n"));
    assert!(adopts(Some(Defect::NothingAdopted)).contains("p2a 1.0 1 -\n"));
}

#[test]
fn repeated_acceptances_count_once() {
    for (bug, decides) in [(None, false), (Some(Defect::CountedTwice), true)] {
        let mut server = LinkedServer::new(bug);
        server.receive("paxos 1 yes 1\n");
        server.sync();
        server.receive("paxos 1 pvalue 1.0 0 0.1 3 1 1 1 0 9 a\npaxos 1 p1b 1.0\n");
        // The server's own acceptance is not durable yet.
        let output = server.receive("paxos 1 p2b 1.0 0 1\npaxos 1 p2b 1.0 0 1\n");
        assert_eq!(output.contains("decide 1.0 0\n"), decides, "{output}");
        let output = output + &server.sync();
        assert!(output.contains("decide 1.0 0\n"), "{output}");
    }
}

#[test]
fn repeated_commands_are_proposed_once() {
    let mut server = LinkedServer::new(None);
    server.receive("paxos 1 yes 1\n");
    server.sync();
    server.receive("paxos 1 p1b 1.0\n");
    for (request, value) in [
        ("3 1 5 1 0 7 a3 =8 b", "3 1 5 1 0 7 a3 =8 b"),
        ("3 1 5 1 0 7 a3 =8 b3 =9 c3 =6 d", "3 1 5 3 2 9 c3 =6 d"),
    ] {
        let output = server.receive(&format!("paxos 1 request 0 {request}\n"));
        assert!(output.contains(&format!(" {value}\n")), "{output}");
    }
}

#[test]
fn many_waiting_commands_are_repeated_less_often() {
    for (commands, repetitions) in [(10, 2), (4_000, 1)] {
        let mut server = LinkedServer::new(None);
        server.sync();
        server.receive("paxos 1 status 5.1 1 1 0\n");
        let client = server.solo.client();
        let word = "x".repeat(1_000);
        let lines = (0..commands).map(|id| format!("msg {id} {word}\n"));
        server.solo.send(client, &lines.collect::<String>());
        assert!(server.output().contains(" request "), "the first time");
        let mut repeated = 0;
        for tick in 1..=16 {
            server.solo.now = Instant::from_micros(tick * 100_000);
            server.solo.send(server.link, "ping 1\n");
            server.solo.tick();
            repeated += usize::from(server.output().contains(" request "));
        }
        assert_eq!(repeated, repetitions, "{commands}");
    }
}

/// Sends enough decisions to make a server take snapshots and drop slots.
fn snapshots(server: &mut LinkedServer) {
    for slot in 0..40 {
        let number = slot + 1;
        let value = format!("10 1 1 {number} {slot} {} word", 10_000 + slot);
        server.receive(&format!("paxos 1 chosen {slot} {value}\n"));
        server.sync();
    }
    let report = server.solo.server.protocol().report();
    assert!(report.first > 0 && report.decided == 40, "{report}");
}

#[test]
fn promises_survive_a_snapshot() {
    for (bug, word) in [
        (None, "nack 5.2\n"),
        (Some(Defect::PromiseTruncated), "p1b 4.1\n"),
    ] {
        let mut server = LinkedServer::new(bug);
        server.receive("paxos 1 p1a 5.2 0\n");
        server.sync();
        snapshots(&mut server);
        let mut server = LinkedServer::recovered(None, server.solo.disk);
        let output = server.receive("paxos 1 p1a 4.1 40\n") + &server.sync();
        assert!(output.contains(word), "{output}");
    }
}

#[test]
fn accepted_values_survive_a_snapshot() {
    for (bug, survives) in [(None, true), (Some(Defect::UndecidedTruncated), false)] {
        let mut server = LinkedServer::new(bug);
        server.receive("paxos 1 p2a 5.1 40 3 1 1 99 0 7 a\n");
        server.sync();
        snapshots(&mut server);
        let mut server = LinkedServer::recovered(None, server.solo.disk);
        let output = server.receive("paxos 1 p1a 6.1 40\n") + &server.sync();
        let told = output.contains("pvalue 6.1 40 5.1 3 1 1 99 0 7 a\n");
        assert_eq!(told, survives, "{output}");
    }
}

#[test]
fn no_promise_to_a_server_that_needs_a_snapshot() {
    for (bug, promises) in [(None, false), (Some(Defect::SnapshotHidden), true)] {
        let mut server = LinkedServer::new(bug);
        snapshots(&mut server);
        let output = server.receive("paxos 1 p1a 9.1 0\n") + &server.sync();
        assert_eq!(output.contains("p1b 9.1\n"), promises, "{output}");
        assert_eq!(output.contains("tip 40\n"), !promises, "{output}");
        let output = server.receive("paxos 1 learn 0\n");
        assert!(
            output.contains("piece "),
            "it learns from the snapshot: {output}"
        );
    }
}

#[test]
fn snapshot_without_a_disk_is_written_when_a_peer_needs_it() {
    let mut server = LinkedServer::started(None, Disk::default(), true);
    snapshots(&mut server);
    let output = server.receive("paxos 1 learn 0\n");
    assert!(output.contains("piece 40 "), "it is current: {output}");
    // The peer continues with the same snapshot, although another slot is decided meanwhile.
    server.receive("paxos 1 chosen 40 -\n");
    let output = server.receive("paxos 1 fetch 40 9\n");
    assert!(output.contains("piece 40 "), "{output}");
}

/// Whenever one peer needs a snapshot, the slots before the next one are kept for the others.
#[test]
fn snapshot_for_one_peer_leaves_slots_for_others() {
    for asked in 30..50 {
        let mut server = LinkedServer::started(None, Disk::default(), true);
        for slot in 0..70 {
            // The same message again and again, so the state stays small.
            let number = slot + 1;
            server.receive(&format!(
                "paxos 1 chosen {slot} 3 1 1 {number} {slot} 7 a\n"
            ));
            if slot == asked {
                let output = server.receive("paxos 1 learn 0\n");
                assert!(output.contains("piece "), "{output}");
            }
            let report = server.solo.server.protocol().report();
            let kept = report.decided - report.first;
            assert!(report.first == 0 || kept > 10, "{asked}: {report}");
        }
    }
}

#[test]
fn reads_wait_for_confirmation_by_a_majority() {
    for (bug, waits) in [
        (None, true),
        (Some(Defect::ReadUnconfirmed), false),
        (Some(Defect::LeaseTrusted), false),
    ] {
        let mut server = LinkedServer::new(bug);
        server.receive("paxos 1 yes 1\n");
        server.sync();
        server.receive("paxos 1 p1b 1.0\n");
        let output = server.receive("paxos 1 read 1 1 5 1\n");
        assert_eq!(output.contains("confirm 1.0 1\n"), waits, "{output}");
        assert_eq!(output.contains("readat 1 5 1 0\n"), !waits, "{output}");
        let output = server.receive("paxos 1 confirmed 1.0 1\n");
        assert_eq!(output.contains("readat 1 5 1 0\n"), waits, "{output}");
    }
}

/// Without TLS, anyone can pose as a peer.
#[test]
fn impossible_messages_do_not_end_a_server() {
    let most = u64::MAX - 1;
    let chunk = |state: String| {
        let length = state.len();
        format!("paxos 1 piece {most} {length} 0 {state}\n")
    };
    for line in [
        format!("paxos 1 chosen {most} -\n"),
        chunk(format!("{most} 0 3 0 0 0 0 0 0 0 ")),
        chunk(format!("+40 0:0,9:0 0:0,9:0 {most} 0 3 0 0 0 0 0 0 0 ")),
    ] {
        let mut server = LinkedServer::new(None);
        server.receive(&format!("{line}paxos 1 yes 1\n"));
        server.sync();
        server.receive(&format!("{line}paxos 1 p1b 1.0\n"));
        let output = server.receive("paxos 1 learn 0\n");
        assert!(output.contains("paxos 0 tip "), "{line}{output}");
    }
    // The answer to a P1a would repeat this value, in a longer message.
    let mut server = LinkedServer::new(None);
    let command = format!("7 {}", "x".repeat(PEER_TEXT - 40));
    let length = command.len();
    server.receive(&format!("paxos 1 p2a 1.1 0 {length} 1 1 1 0 {command}\n"));
    assert_eq!(server.solo.server.alive(), [0]);
}

#[test]
fn maximum_numbers_do_not_overflow() {
    let most = u64::MAX;
    for lines in [
        format!("paxos 1 chosen 0 3 0 {most} 1 0 7 a\n"),
        format!("paxos 1 ask {most} 0\npaxos 1 nack {most}.1\npaxos 1 yes 1\n"),
    ] {
        let mut server = LinkedServer::new(None);
        server.sync();
        server.receive(&lines);
        server.sync();
        server.solo.now = Instant::from_micros(600_000);
        server.solo.tick();
        assert!(server.output().contains("paxos 0 "), "it goes on");
    }
}
