//! A leader whose voters change: bootstrapping, lost disks and membership changes.

use super::*;
use crate::Message::Pvalue;
use crate::Output::Deposed;
use crate::{ALPHA, Change, Memberships};
use alloc::string::String;

fn change(after: u64, ids: &[u32]) -> Change {
    Change {
        after,
        members: members(ids),
    }
}

/// Returns a leader that has decided all slots before these members take over.
fn changed_to(ids: &[u32]) -> Server {
    let mut server = Server::new().leader();
    server.consensus.propose_change(change(0, ids));
    assert_eq!(server.propose(&[]), [(0, Bytes::Change(change(0, ids)))]);
    server.accept_with(0);
    server.tick();
    assert!(server.consensus.needs_ticks(), "slots remain to be filled");
    let fillers: Vec<_> = (1..ALPHA).map(|slot| (slot, Bytes::Noop)).collect();
    assert_eq!(server.propose(&[]), fillers);
    server.accept_with(3);
    assert_eq!(server.consensus.frontier(), 1, "server 3 does not vote yet");
    server.accept_with(0);
    assert_eq!(server.consensus.frontier(), ALPHA);
    server
}

#[test]
fn a_new_group_needs_all_members_and_takes_no_values_until_their_disks_are_registered() {
    for is_reserved in [false, true] {
        let mut server = Server::with_members(Members::initial(0..3)).candidate();
        server.consensus.reserve(is_reserved);
        assert_eq!(server.receive(0, P1b(OWN)), []);
        server.consensus.handle_peer_up(2);
        server.receive(2, P1b(OWN));
        assert_eq!(server.propose(&["a"]), [], "one disk is unknown");
        server.receive(2, Message::Disk(disk(2)));
        assert_eq!(
            server.propose(&["a"]),
            [(0, Bytes::Change(change(0, &[0, 1, 2])))]
        );
        server.accept_with(0);
        assert_eq!(server.consensus.frontier(), 0);
        server.accept_with(2);
        let fillers: Vec<_> = (1..ALPHA).map(|slot| (slot, Bytes::Noop)).collect();
        assert_eq!(server.propose(&["a"]), fillers);
        server.learn_below(ALPHA);
        assert_eq!(server.propose(&["a"]), [(ALPHA, value("a"))]);
    }
}

#[test]
fn registering_a_disk_never_replaces_a_lost_one() {
    let mut initial = members(&[0, 1, 2]);
    initial.insert(0, 0);
    let mut server = Server::with_members(initial);
    *server.consensus.quorums_mut() = InitialQuorum::Majority;
    let mut server = server.leader();
    server.receive(2, Message::Disk(7));
    server.consensus.reserve(true);
    assert_eq!(server.propose(&[]), []);
    server.consensus.reserve(false);
    assert_eq!(
        server.propose(&[]),
        [(0, Bytes::Change(change(0, &[0, 1, 2])))]
    );
}

#[test]
fn a_peer_with_another_or_an_unknown_disk_votes_in_neither_phase() {
    for disk in [Some(7), None] {
        let mut server = Server::new().candidate();
        server.consensus.handle_peer_up(2);
        if let Some(disk) = disk {
            server.receive(2, Message::Disk(disk));
        }
        server.receive(2, P1b(OWN));
        assert_eq!(server.consensus.leads(), None);
        server.receive(0, P1b(OWN));
        assert_eq!(server.propose(&["a"]), [(0, value("a"))]);
        server.accept_with(2);
        assert_eq!(server.consensus.frontier(), 0);
        server.consensus.handle_peer_down(0);
        assert!(!server.consensus.has_quorum());
    }
}

#[test]
fn a_server_that_lost_its_disk_does_not_campaign() {
    let mut server = Server::new();
    server.consensus.set_disk_id(7);
    assert_eq!(server.outputs(), [Broadcast(Message::Disk(7))]);
    assert_eq!(server.take_over(), []);
    assert_eq!(server.update_candidacy(), []);
}

#[test]
fn new_members_promise_and_report_before_they_get_proposals() {
    let mut server = changed_to(&[1, 3, 4]);
    assert!(!server.consensus.has_settled());
    assert_eq!(server.offer(&["a"]), [Broadcast(P1a(OWN, ALPHA))]);
    server.receive(2, P1b(OWN));
    server.receive(3, P1b(ballot(1, ME)));
    assert_eq!(server.offer(&["a"]), []);
    assert_eq!(
        server.after(1_000).offer(&["a"]),
        [Broadcast(P1a(OWN, ALPHA))]
    );
    assert!(server.connect(3).contains(&Send(3, P1a(OWN, ALPHA))));
    server.receive(3, Pvalue(OWN, ALPHA, ballot(1, 4), value("old")));
    assert_eq!(server.consensus.inherited(ALPHA).next(), None);
    server.receive(3, P1b(OWN));
    assert!(!server.consensus.has_settled());
    assert_eq!(
        server.propose(&["a"]),
        [(ALPHA, value("old")), (ALPHA + 1, value("a"))]
    );
    server.accept_with(0);
    assert_eq!(
        server.consensus.frontier(),
        ALPHA,
        "server 0 no longer votes"
    );
    server.accept_with(3);
    assert_eq!(server.consensus.frontier(), ALPHA + 2);
}

#[test]
fn a_removed_leader_proposes_nothing_more() {
    let mut server = changed_to(&[0]);
    assert_eq!(server.propose(&["a"]), []);
    assert_eq!(server.update_candidacy(), [Deposed(OWN)]);
}

#[test]
fn changes_are_proposed_one_at_a_time() {
    let mut server = Server::new().leader();
    let request = |server: &mut Server, after| {
        server.consensus.propose_change(change(after, &[1]));
        server.propose(&[])
    };
    server.consensus.reserve(true);
    server.consensus.propose_change(change(0, &[0, 1]));
    assert_eq!(
        request(&mut server, 0),
        [(0, Bytes::Change(change(0, &[0, 1])))]
    );
    assert_eq!(request(&mut server, 0), [], "the first is undecided");
    server.accept_with(0);
    assert_eq!(request(&mut server, ALPHA), [], "the first is not in force");
    server.learn_below(ALPHA);
    assert_eq!(request(&mut server, 0), [], "based on former members");
    assert_eq!(
        request(&mut server, ALPHA),
        [(ALPHA, Bytes::Change(change(ALPHA, &[1])))]
    );
}

#[test]
fn replacing_the_members_directly_needs_a_new_election() {
    let mut server = Server::new().leader();
    server.consensus.add_servers(SERVERS + 1);
    server
        .consensus
        .set_members(server.now, members(&[ME, SERVERS]));
    assert_eq!(server.outputs(), [Deposed(OWN)]);
    assert_eq!(server.take_over(), []);
    server.connect(SERVERS);
    assert_eq!(
        server.take_over(),
        [Store(Record::Promised(ballot(OWN.round + 1, ME)))]
    );
    assert_eq!(server.consensus.group().peers().len(), 6);
}

/// Majorities, with a window of this length.
#[derive(Clone, Debug, Hash)]
struct Window(u64);

impl Quorums for Window {
    fn has_begun(&self, _: &Members) -> bool {
        true
    }

    fn size(&self, members: &Members) -> usize {
        InitialQuorum::Majority.size(members)
    }

    fn window(&self) -> u64 {
        self.0
    }
}

#[test]
fn a_change_is_safe_with_any_window() {
    for window in 0..=2 * ALPHA {
        let first = members(&[0, 1, 2]);
        let mut server = Server::with_quorums(first.clone(), Window(window)).leader();
        server.consensus.propose_change(change(0, &[1, 3, 4]));
        let mut proposed = 0;
        for _ in 0..=window {
            proposed += server.propose(&["a"; 8]).len() as u64;
            server.accept_with(0);
        }
        // The change's own slot always belongs to the former members.
        let end = window.max(1);
        assert_eq!(proposed, end, "the new members have not promised");
        assert_eq!(server.consensus.frontier(), end);

        server.receive(3, P1b(OWN));
        assert_eq!(server.propose(&["b"]), [(end, value("b"))]);

        let memberships = server.consensus.group().memberships();
        let mut snapshot = String::new();
        memberships.write(&mut snapshot);
        let restored = Memberships::read(&mut snapshot.as_bytes(), &first);
        assert_eq!(restored.as_ref(), Some(memberships));
    }
}
