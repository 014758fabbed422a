//! The codes of errors, which only clients that ask for them receive.

use crate::harness::ms;
use crate::harness::solo::{ChatSolo, Solo};
use chatroom_chat::*;
use chatroom_core::{ErrorCode, IDLE, PLACE_TIMEOUT};

fn server(clients: usize) -> Solo {
    let mut config = Config::new(0, 1);
    config.protocol.log = 7;
    config.limits.text = 9;
    config.limits.masters = clients;
    Solo::with(config)
}

#[test]
fn errors_have_codes_from_the_request_on_however_it_is_split() {
    let said = "crush\ncodes\n\ncrush\nget 1\nbroadcast 0123456789\nbroadcast 1234567\nbroadcast x\ncodes\n";
    let long = format!("{}\nget\n", "x".repeat(99));
    let said = [said, &long].concat();
    let read = [
        "error unknown command \"crush\"",
        "codes",
        "error invalid unknown command \"\"",
        "error invalid unknown command \"crush\"",
        "error invalid get takes no argument",
        "error too-long a text of 10 bytes: expected at most 9",
        "error full the log is full: 7 bytes",
        "codes",
        "error too-long a line longer than 83 bytes",
        "messages 1234567",
    ];
    for cut in 0..said.len() {
        let mut s = server(9);
        let m = s.client();
        s.bytes(m, &said.as_bytes()[..cut]);
        s.bytes(m, &said.as_bytes()[cut..]);
        let output = s.read(m);
        assert_eq!(output.lines().count(), read.len(), "{cut}: {output}");
        for (line, begin) in output.lines().zip(read) {
            assert!(line.starts_with(begin), "{cut}: {line:?}, not {begin:?}");
        }
    }
}

#[test]
fn refused_clients_learn_that_they_may_come_again() {
    let mut s = server(1);
    let first = s.client();
    let second = s.client();
    assert_eq!(s.ask(first, "codes"), "codes\n");
    assert_eq!(s.ask(first, "alive"), "alive 0\n");
    assert_eq!(s.ask(second, "codes"), "codes\n", "it needs no place");
    assert_eq!(s.ask(second, "alive"), "");
    s.advance(PLACE_TIMEOUT);
    let refused = "error unavailable all 1 places for masters are taken: try again later, or raise --max-clients\n";
    assert_eq!(s.read(second), refused);
    s.advance(IDLE);
    let third = s.client();
    s.bytes(third, b"alive\n");
    s.advance(ms(1));
    assert!(s.read(first).starts_with("error unavailable idle for "));
    assert_eq!(s.read(third), "alive 0\n");
}

#[test]
fn every_code_is_found_by_its_name() {
    for code in ErrorCode::ALL {
        let text = format!("{} no a b", code.name());
        assert_eq!(ErrorCode::split(&text), Some((*code, "no a b")));
    }
    assert_eq!(ErrorCode::split("the log is full"), None);
    assert_eq!(ErrorCode::split("full"), None);
}
