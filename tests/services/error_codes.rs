//! Provokes each error code from a real server. `forbidden` needs certificates, so it is in
//! tests/operations/tls.rs.

use crate::server::{Server, host, run, text};

/// Sends commands on a new connection with error codes enabled, and checks how each reply starts.
fn check(server: &Server, replies: &[(&str, &str)]) {
    let mut master = server.master();
    assert_eq!(master.ask("codes"), "codes");
    for (command, begin) in replies {
        let reply = master.ask(command);
        assert!(reply.starts_with(begin), "{command:?}: {reply}");
    }
    // Clients that have not asked for codes get only the error's description.
    let (command, coded) = replies[0];
    let mut words = coded.splitn(3, ' ');
    let sentence = words.nth(2).unwrap();
    let reply = server.master().ask(command);
    assert!(reply.starts_with(&format!("error {sentence}")), "{reply}");
}

#[test]
fn a_chat_says_why_it_refuses() {
    let host = host();
    let server = Server::new(host, 0, 1, "--max-message 99 --max-log 99 --max-clients 2");
    let long = format!("broadcast {}", "x".repeat(100));
    let full = format!("{}\n{0}", &long[..long.len() - 1]);
    check(
        &server,
        &[
            ("crush", "error invalid unknown command \"crush\": "),
            (&long, "error too-long a text of 100 bytes: expected at "),
            (&full, "error full the log is full: 99 bytes"),
        ],
    );
    let masters = [0; 2].map(|_| {
        let mut master = server.master();
        master.wait_for("alive", "alive 0");
        master
    });
    let mut third = server.master();
    assert_eq!(third.ask("codes"), "codes");
    let reply = third.ask("alive");
    assert!(
        reply.starts_with("error unavailable all 2 places"),
        "{reply}"
    );
    let refused = run(&format!("get {host}:10000"));
    let error = text(&refused.stderr);
    assert!(error.contains("refused: all 2 places"), "{error}");
    assert!(error.contains("hint: --server sets which"), "{error}");
    drop(masters);
}

#[test]
fn a_store_says_whether_a_command_may_have_an_effect() {
    let options = "--protocol kv --durability memory";
    let alone = Server::new(host(), 0, 1, options);
    alone.master().wait_for("put a 1", "ok");
    check(
        &alone,
        &[
            ("add 3", "error rejected no server 3: "),
            ("@9 1 put a 2", "error expired no session 9: "),
            ("get a", "value 1"),
        ],
    );
    let said = run(&format!("say --server {}:10000 hello", alone.host));
    let error = text(&said.stderr);
    assert!(
        error.contains("requires a server with --protocol chat"),
        "{error}"
    );
    let without_quorum = Server::new(host(), 0, 3, options);
    check(
        &without_quorum,
        &[
            ("get a", "error unavailable no quorum: "),
            ("put a 1", "error uncertain no quorum: not decided"),
        ],
    );
}
