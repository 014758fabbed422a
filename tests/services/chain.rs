//! What clients of a chain see beyond the lab's scripts: referrals, the order of replies, limits,
//! frames.

use crate::server::{self, Master, RUNTIMES, SLOW_SUSPICION, Server, host};
use std::io::Read;

fn lines(master: &mut Master, count: usize) -> Vec<String> {
    (0..count).map(|_| master.read_line().unwrap()).collect()
}

#[test]
fn requests_wait_for_the_chain_and_are_answered_in_order() {
    for runtime in RUNTIMES {
        let host = host();
        let options = format!("--protocol chain --runtime {runtime} {SLOW_SUSPICION}");
        let first = Server::new(host, 0, 3, &options);
        let mut tail = first.master();
        assert_eq!(tail.ask("add a 1"), "ack commit");
        let second = Server::new(host, 1, 3, &options);
        let mut head = second.master();
        head.send("add b 2\nadd b\ndelete a\nget b\nsnapshot");
        let history = "<<add:a:1><add:b:2><delete:a>>";
        let snapshot = format!("snapshot {history}{history}");
        let replies = lines(&mut head, 5);
        assert!(replies[1].starts_with("error invalid command \"add b\": expected add SONG URL"));
        let referral = "error replica 1 is not the tail: ask replica 0";
        assert_eq!(
            replies,
            ["ack commit", &replies[1], "ack commit", referral, &snapshot]
        );
        assert_eq!(lines(&mut tail, 1), [snapshot]);
        assert_eq!(
            tail.ask("delete b"),
            "error replica 0 is not the head: ask replica 1"
        );
        assert_eq!(tail.ask("get b"), "resp 2");
    }
}

#[test]
fn a_full_history_refuses_updates_and_is_copied_whole() {
    let host = host();
    let options = format!("--protocol chain {SLOW_SUSPICION}");
    let first = Server::new(host, 0, 2, &options);
    let mut master = first.master();
    let url = "u".repeat(1024);
    let too_long = master.ask(&format!("add s {url}u"));
    assert_eq!(
        too_long,
        "error a word of 1025 bytes: expected at most 1024"
    );
    // Each of these counts as 2,048 bytes.
    let add = |number: u32| format!("add {number:0960} {url}");
    master.send(&(0..2048).map(add).collect::<Vec<_>>().join("\n"));
    assert_eq!(lines(&mut master, 2048), ["ack commit"; 2048]);
    let full = "error the history is full: it holds at most 4194304 bytes";
    assert_eq!(master.ask(&add(2048)), full);
    let second = Server::new(host, 1, 2, &options);
    let mut master = second.master();
    assert_eq!(master.ask("delete s"), full);
    drop(first);
    master.wait_for(&format!("get {:0960}", 2047), &format!("resp {url}"));
}

#[test]
fn replies_may_follow_their_length() {
    let server = Server::new(host(), 0, 1, "--protocol chain --framing length");
    let mut master = server.master();
    master.send("add a 1\nget a\nsnapshot\nget");
    let expected = "10-ack commit6-resp 131-snapshot <<add:a:1>><<add:a:1>>139-error invalid";
    let mut replies = vec![0; expected.len()];
    master.reader.read_exact(&mut replies).unwrap();
    assert_eq!(server::text(&replies), expected);
}

#[test]
fn the_chat_frames_its_replies_like_a_chain() {
    let server = Server::new(host(), 0, 1, "--framing length");
    let mut master = server.master();
    master.send("alive\nget\nbroadcast é\nget\nwatch 1\nbroadcast b");
    let expected = "7-alive 09-messages 11-messages é14-delivered 0 é13-delivered 0 b";
    let mut replies = vec![0; expected.len()];
    master.reader.read_exact(&mut replies).unwrap();
    assert_eq!(server::text(&replies), expected);
}
