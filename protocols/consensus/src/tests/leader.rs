//! Both phases on the leader: which values it may propose, and when they are decided.

use super::*;
use crate::ALPHA;
use crate::Message::{Decide, Nack, Pvalue};
use crate::Output::{Decided, Deposed, Leading};
use crate::Record::{Accepted, Promised};

/// An earlier ballot of the server under test.
const STALE: Ballot = ballot(1, ME);

#[test]
fn a_ballot_is_durable_before_it_is_used_and_is_never_reused() {
    let mut server = Server::new();
    for round in 1..=3 {
        let ballot = ballot(round, ME);
        assert_eq!(server.take_over(), [Store(Promised(ballot))]);
        assert!(!server.connect(0).contains(&Send(0, P1a(ballot, 0))));
        assert_eq!(server.receive(3, P1b(ballot)), []);
        assert_eq!(server.sync(), [Broadcast(P1a(ballot, 0))]);
        assert!(server.connect(0).contains(&Send(0, P1a(ballot, 0))));
        server = Server::recovered(&server.records);
    }
}

#[test]
fn phase_1_needs_a_majority_of_distinct_members_for_the_same_ballot() {
    let mut server = Server::with_members(members(&[0, 1, 2, 3])).candidate();
    for (peer, ballot) in [(0, OWN), (0, OWN), (4, OWN), (2, STALE)] {
        assert_eq!(server.receive(peer, P1b(ballot)), []);
        assert_eq!(server.propose(&["a"]), []);
    }
    assert!(server.consensus.is_candidate() && !server.consensus.has_settled());
    assert_eq!(
        server.receive(2, P1b(OWN)),
        [Broadcast(leading(OWN, 0)), Leading(OWN)]
    );
    assert!(!server.consensus.is_candidate() && server.consensus.has_settled());
}

#[test]
fn phase_2_needs_a_majority_of_distinct_members_for_the_same_ballot_and_slot() {
    let mut server = Server::new().leader();
    server.propose(&["a", "b"]);
    for (peer, ballot, slot) in [
        (0, OWN, 0),
        (0, OWN, 0),
        (4, OWN, 0),
        (2, STALE, 0),
        (2, OWN, 1),
    ] {
        assert_eq!(server.receive(peer, P2b(ballot, slot, 1)), []);
    }
    assert_eq!(
        server.receive(2, P2b(OWN, 0, 1)),
        [Broadcast(Decide(OWN, 0)), Decided(0, value("a"))]
    );
    assert_eq!(
        server.sync(),
        [Broadcast(Decide(OWN, 1)), Decided(1, value("b"))]
    );
}

#[test]
fn the_value_of_the_highest_ballot_is_adopted_in_any_order() {
    for [own, first, second] in [[1, 2, 3], [1, 3, 2], [3, 1, 2]] {
        let of = |round| value(if round == 3 { "newest" } else { "older" });
        let mut server = Server::recovered(&[Accepted(0, ballot(own, 0), of(own))]).candidate();
        server.receive(2, Pvalue(OWN, 0, ballot(first, 0), of(first)));
        server.receive(0, Pvalue(OWN, 0, ballot(second, 0), of(second)));
        server.receive(0, P1b(OWN));
        assert_eq!(server.propose(&[]), [(0, value("newest"))]);
    }
}

#[test]
fn a_new_leader_fills_gaps_and_skips_decided_slots() {
    let mut server = Server::new().candidate();
    server.receive(0, Chosen(3, value("decided")));
    server.receive(0, Pvalue(OWN, 1, STALE, value("accepted")));
    server.receive(0, P1b(OWN));
    let inherited: Vec<_> = server.consensus.inherited(0).collect();
    assert_eq!(inherited, [&value("accepted"), &value("decided")]);
    assert_eq!(
        server.propose(&["new"]),
        [
            (0, Bytes::Noop),
            (1, value("accepted")),
            (2, Bytes::Noop),
            (4, value("new"))
        ]
    );
}

#[test]
fn reads_are_safe_only_once_inherited_slots_are_decided() {
    let mut server = Server::recovered(&[Accepted(0, STALE, value("a"))]).leader();
    server.propose(&[]);
    assert!(!server.consensus.has_settled());
    server.accept_with(0);
    assert!(server.consensus.has_settled());
}

#[test]
fn reports_for_another_ballot_or_a_proposed_slot_are_ignored() {
    let mut server = Server::new().candidate();
    let report = Pvalue(STALE, 0, ballot(1, 0), value("old"));
    server.receive(0, report.clone());
    server.receive(0, P1b(OWN));
    server.receive(2, report);
    assert_eq!(server.propose(&["a"]), [(0, value("a"))]);
    server.receive(2, Pvalue(OWN, 0, STALE, value("old")));
    assert!(server.consensus.has_settled());
    assert_eq!(server.propose(&["b"]), [(1, value("b"))]);
}

#[test]
fn slots_that_were_learned_and_compacted_are_not_proposed() {
    let mut server = Server::new().leader();
    server.learn_below(2);
    server.consensus.forget_below(2);
    assert_eq!(server.propose(&["a"]), [(2, value("a"))]);
}

#[test]
fn at_most_four_new_values_are_in_flight() {
    let mut server = Server::new().leader();
    assert_eq!(server.propose(&["a"; 9]).len(), 4);
    server.sync();
    server.receive(0, P2b(OWN, 1, 2));
    assert_eq!(
        server.propose(&["b"; 9]),
        [(4, value("b")), (5, value("b"))]
    );
}

#[test]
fn no_slot_is_proposed_before_its_voters_are_known() {
    let mut server = Server::recovered(&[Accepted(2 * ALPHA, STALE, value("a"))]).leader();
    assert_eq!(server.propose(&[]).pop(), Some((ALPHA - 1, Bytes::Noop)));
    server.learn_below(1);
    assert_eq!(server.propose(&[]), [(ALPHA, Bytes::Noop)]);
}

#[test]
fn a_leader_steps_down_only_on_evidence_of_a_higher_ballot() {
    let higher = ballot(OWN.round, 2);
    for (message, deposes) in [
        (Nack(STALE), false),
        (Nack(OWN), false),
        (Nack(higher), true),
        (leading(ballot(1, 2), 0), false),
        (leading(higher, 0), true),
        (Chosen(0, value("a")), false),
        (Chosen(0, value("b")), true),
    ] {
        let mut server = Server::new().leader();
        server.propose(&["a"]);
        let outputs = server.receive(2, message.clone());
        assert_eq!(outputs.contains(&Deposed(OWN)), deposes, "{message:?}");
        assert_eq!(server.propose(&["c"]).is_empty(), deposes, "{message:?}");
    }
}

#[test]
fn a_proposal_is_resent_with_backoff_to_peers_that_have_not_accepted_it() {
    let mut server = Server::new().leader();
    assert!(!server.consensus.needs_ticks());
    server.propose(&["a"]);
    assert!(server.consensus.needs_ticks());
    server.receive(0, P2b(OWN, 0, 1));
    let resent = [2, 3, 4].map(|peer| Send(peer, P2a(OWN, 0, value("a"))));
    for timeout in [1_000, 2_000] {
        assert_eq!(server.after(timeout - 1).tick(), []);
        assert_eq!(server.after(1).tick(), resent);
    }
    assert_eq!(
        server.connect(2),
        [
            Send(2, Message::Disk(disk(ME))),
            Send(2, leading(OWN, 0)),
            resent[0].clone()
        ]
    );
}

#[test]
fn a_candidate_that_has_caught_up_asks_again_once_its_ballot_is_durable() {
    let mut server = Server::new();
    let asks = |outputs: Outputs| {
        outputs
            .iter()
            .any(|output| matches!(output, Send(_, P1a(..))))
    };
    server.take_over();
    server.receive(0, Chosen(0, value("a")));
    assert!(!asks(server.after(1_000).tick()), "not durable");
    server.sync();
    assert!(server.tick().contains(&Send(0, P1a(ballot(1, ME), 1))));
    server.learn_below(2);
    assert!(!asks(server.after(1_999).tick()), "not due");
    assert!(asks(server.after(1).tick()));
    assert!(!asks(server.after(60_000).tick()), "nothing was learned");
}

#[test]
fn a_refused_takeover_asks_again_as_soon_as_it_has_caught_up() {
    let mut server = Server::new().candidate();
    let again = Send(0, P1a(OWN, 1));
    server.receive(0, Message::Tip(1));
    assert!(!server.tick().contains(&Send(0, P1a(OWN, 0))));
    server.receive(0, Chosen(0, value("a")));
    server.receive(0, Message::Tip(1));
    assert!(server.tick().contains(&again));
    server.learn_below(2);
    assert!(!server.tick().contains(&Send(0, P1a(OWN, 2))), "not due");
}

#[test]
fn a_candidate_that_compacts_during_its_sync_starts_from_a_later_slot() {
    let mut server = Server::new();
    let ballot = ballot(1, ME);
    server.take_over();
    server.receive(0, Chosen(0, value("a")));
    server.consensus.forget_below(1);
    assert_eq!(server.sync(), [Store(Promised(ballot))]);
    assert_eq!(server.sync(), [Broadcast(P1a(ballot, 1))]);
}

#[test]
#[should_panic(expected = "ignores the value that this server accepted for slot 0")]
fn losing_the_own_acceptors_report_violates_an_invariant() {
    let mut server = Server::recovered(&[Accepted(0, STALE, value("a"))]);
    server.take_over();
    server.consensus.handle_stored(1);
    assert!(matches!(
        server.consensus.poll(),
        Some(Send(ME, Pvalue(..)))
    ));
    server.outputs();
}
