//! Who campaigns and when. These rules affect availability, but not safety.

use super::*;
use crate::Disk;
use crate::Message::{Nack, PreVote, PreVoteGranted, Tip};
use crate::Output::Deposed;
use crate::Record::Promised;

fn leaderless() -> Message<Bytes> {
    Message::Status(Status {
        quorate: true,
        ..Status::default()
    })
}

fn grants(server: &mut Server, peer: u32) -> bool {
    server.receive(peer, PreVote(7, 0)) == [Send(peer, PreVoteGranted(7))]
}

#[test]
fn ballots_are_ordered_by_round_and_then_by_server() {
    assert!(ballot(1, 1) < ballot(1, 2) && ballot(1, 2) < ballot(2, 0));
    assert_eq!("3.1".parse(), Ok(ballot(3, 1)));
}

#[test]
fn a_ballot_begins_only_after_a_majority_grants_the_pre_vote() {
    let mut server = Server::new();
    assert_eq!(server.update_candidacy(), [Broadcast(PreVote(1, 0))]);
    assert_eq!(server.after(199).update_candidacy(), []);
    assert_eq!(
        server.after(1).update_candidacy(),
        [Broadcast(PreVote(1, 0))]
    );
    assert_eq!(server.receive(0, PreVoteGranted(0)), []);
    assert_eq!(server.receive(3, PreVoteGranted(1)), []);
    assert_eq!(
        server.receive(0, PreVoteGranted(1)),
        [Store(Promised(ballot(1, ME)))]
    );
}

#[test]
fn a_peer_with_a_lower_id_may_campaign_first() {
    let mut server = Server::new();
    server.receive(0, leaderless());
    assert_eq!(server.update_candidacy(), []);
    assert_eq!(server.after(599).update_candidacy(), []);
    assert_eq!(
        server.after(1).update_candidacy(),
        [Broadcast(PreVote(1, 0))]
    );
}

#[test]
fn a_working_leader_is_not_challenged() {
    let mut server = Server::new();
    server.receive(0, leading(ballot(1, 0), 0));
    server.receive(2, leading(ballot(1, 2), 0));
    assert_eq!(server.update_candidacy(), []);
    assert!(!grants(&mut server, 0) && grants(&mut server, 2));
    assert!(!grants(&mut Server::new().leader(), 0));
    assert!(!grants(&mut Server::new().candidate(), 0));
}

#[test]
fn a_promised_candidate_gets_time_to_win_while_it_is_up() {
    let mut server = Server::new();
    server.receive(0, P1a(ballot(1, 0), 0));
    assert_eq!(server.update_candidacy(), []);
    assert_eq!(server.take_over(), []);
    assert!(grants(&mut server, 0));
    assert!(!grants(server.after(199), 2));
    assert!(grants(server.after(1), 2));
    server.receive(0, P1a(ballot(2, 0), 0));
    server.consensus.handle_peer_down(0);
    assert!(grants(&mut server, 2));
}

#[test]
fn outdated_candidates_and_leaders_are_told_so() {
    let mut server = Server::recovered(&[Promised(ballot(2, 2))]);
    server.learn_below(1);
    server.consensus.forget_below(1);
    assert_eq!(server.receive(0, PreVote(1, 0)), [Send(0, Tip(1))]);
    assert_eq!(
        server.receive(0, leading(ballot(1, 0), 0)),
        [Send(0, Nack(ballot(2, 2)))]
    );
    assert_eq!(server.receive(2, leading(ballot(2, 2), 0)), []);
}

#[test]
fn a_candidate_yields_to_a_leader_elected_during_its_sync_unless_it_takes_over() {
    for takes_over in [false, true] {
        let mut server = Server::new();
        if takes_over {
            server.take_over();
        } else {
            server.update_candidacy();
            server.receive(2, PreVoteGranted(1));
        }
        assert_eq!(server.update_candidacy(), []);
        server.receive(0, leading(ballot(1, 0), 0));
        server.update_candidacy();
        assert_eq!(server.consensus.is_candidate(), takes_over);
    }
}

#[test]
fn a_leader_steps_down_without_a_majority() {
    let mut server = Server::new().leader();
    server.consensus.handle_peer_down(0);
    assert_eq!(server.update_candidacy(), []);
    server.consensus.handle_peer_down(2);
    assert_eq!(server.update_candidacy(), [Deposed(OWN)]);
    assert_eq!(
        server.offer(&[]),
        [Broadcast(Message::Status(Status::default()))]
    );
}

#[test]
fn a_leader_whose_disk_hangs_steps_down_once_others_decide_without_it() {
    let mut server = Server::new().leader();
    server.consensus.set_disk(Disk {
        hangs: true,
        ..Disk::default()
    });
    server.propose(&["a"]);
    server.receive(0, P2b(OWN, 0, 1));
    assert_eq!(server.update_candidacy(), []);
    server.receive(2, P2b(OWN, 0, 1));
    assert_eq!(server.update_candidacy(), [Deposed(OWN)]);
}

#[test]
fn the_backoff_doubles_with_each_failed_ballot() {
    let mut server = Server::new().candidate();
    // Server 1 of 5 waits a fifth longer than server 0.
    for (round, backoff) in [(10, 240), (20, 480), (30, 960)] {
        server.receive(0, Nack(ballot(round, 0)));
        server.tick();
        assert_eq!(server.after(backoff - 1).take_over(), []);
        assert_eq!(
            server.after(1).take_over(),
            [Store(Promised(ballot(round + 1, ME)))]
        );
    }
}

#[test]
fn a_new_connection_ends_a_long_backoff() {
    let mut server = Server::new().candidate();
    for round in 1..12 {
        server.receive(0, Nack(ballot(10 * round, 0)));
        assert_ne!(server.after(100_000).take_over(), []);
    }
    server.receive(0, Nack(ballot(200, 0)));
    server.connect(2);
    assert_eq!(server.take_over(), [Store(Promised(ballot(201, ME)))]);
    server.receive(0, Nack(ballot(210, 0)));
    assert_eq!(server.after(959).take_over(), []);
    assert_ne!(server.after(1).take_over(), []);
}

#[test]
fn a_deposed_leader_backs_off_only_if_it_proposed_and_decided_nothing() {
    for (texts, decided, backs_off) in [
        (&[][..], 0, false),
        (&["a", "b"], 0, true),
        (&["a", "b"], 1, false),
    ] {
        let mut server = Server::new().leader();
        server.propose(texts);
        server.sync();
        server.receive(0, P2b(OWN, 0, decided));
        server.after(1_000).receive(0, Nack(ballot(10, 0)));
        assert_eq!(
            server.take_over().is_empty(),
            backs_off,
            "{decided} of {texts:?}"
        );
    }
}

#[test]
fn the_backoff_shrinks_when_a_slow_disk_recovers() {
    let mut server = Server::new().candidate();
    server.consensus.set_disk(Disk {
        time: Duration::from_millis(60_000),
        ..Disk::default()
    });
    server.receive(0, Nack(ballot(10, 0)));
    assert_eq!(server.after(10_000).take_over(), []);
    server.consensus.set_disk(Disk::default());
    server.tick();
    assert_eq!(
        server.after(1_600).take_over(),
        [Store(Promised(ballot(11, ME)))]
    );
}

#[test]
fn a_rejected_candidate_gets_no_time_to_win() {
    let mut server = Server::recovered(&[Promised(ballot(2, 2))]);
    server.receive(0, P1a(ballot(1, 0), 0));
    assert!(grants(&mut server, 2));
}
