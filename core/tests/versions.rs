//! Servers announce the version of their protocol's messages. A protocol learns that of each peer
//! once in a session, and never has to guess.

use chatroom_core::{
    CloseReason, Config, Context, LINKS, Limits, NoEvent, Node, Protocol, Receipt, Resumes,
};
use chatroom_machine::{Checked, Checks, Conn, Incoming, Instant, Machine, Side};
use chatroom_test_drivers::Solo;

/// Records what it is told, with the version that the peer has at that moment.
#[derive(Clone, Debug, Hash)]
struct Recorder<const RESUMES: bool, const OLDEST: u32 = 0> {
    calls: Vec<String>,
}

impl<const RESUMES: bool, const OLDEST: u32> Protocol for Recorder<RESUMES, OLDEST> {
    const WORD: &'static str = "say";
    const VERSION: u32 = 7;
    const OLDEST_VERSION: u32 = OLDEST;
    const RESUMES: Option<Resumes<Self>> = if RESUMES {
        Some(Resumes {
            lost: |_, _, _, _| {},
        })
    } else {
        None
    };
    type Event = NoEvent;
    type Options = ();
    type Command<'a> = ();

    fn new(_: &Config) -> Self {
        Self { calls: Vec::new() }
    }

    fn longest_command(_: &Limits) -> usize {
        16
    }

    fn parse(_: &Limits, _: &str) -> Result<(), String> {
        Ok(())
    }

    fn peer_up(&mut self, cx: &mut Context<'_, NoEvent>, peer: u32) {
        self.calls.push(format!("up {}", cx.version_of(peer)));
    }

    fn peer_version(&mut self, cx: &mut Context<'_, NoEvent>, peer: u32, version: u32) {
        assert_eq!(cx.version_of(peer), version);
        self.calls.push(format!("version {version}"));
    }

    fn peer_down(&mut self, cx: &mut Context<'_, NoEvent>, peer: u32) {
        self.calls.push(format!("down {}", cx.version_of(peer)));
    }

    fn message(
        &mut self,
        cx: &mut Context<'_, NoEvent>,
        peer: u32,
        _: Conn,
        body: &[u8],
    ) -> Result<Receipt, CloseReason> {
        let body = String::from_utf8_lossy(body);
        self.calls.push(format!("{body} {}", cx.version_of(peer)));
        Ok(Receipt::Kept)
    }

    fn command(&mut self, cx: &mut Context<'_, NoEvent>, _: Conn, (): ()) {
        cx.broadcast(b"one\nsay 1 another");
    }
}

/// Sends `chunks` on a link to server 0 and closes it. Returns the calls of server 0's protocol,
/// and what it sent.
fn calls<const RESUMES: bool>(incarnation: u64, chunks: &[&str]) -> (Vec<String>, String) {
    let mut config = Config::new(0, 3);
    config.incarnation = incarnation;
    let node = Node::<Recorder<RESUMES>>::new(config).expect("within bounds");
    let checks = Checks::thorough().panicking().only(Side::Machine);
    let mut node = Checked::new(node, checks);
    let now = Instant::from_micros(5);
    node.handle_start(now);
    while node.poll().is_some() {}
    let conn = node
        .handle_accepted(now, LINKS, Incoming::default())
        .expect("there is room");
    for chunk in chunks {
        while node.poll().is_some() {}
        node.handle_bytes(now, conn, chunk.as_bytes())
            .expect("the link is open");
    }
    while node.poll().is_some() {}
    let sent = String::from_utf8(node.pending(conn, 0).to_vec()).expect("UTF-8");
    let end = chatroom_machine::Disconnect::Broken;
    node.handle_disconnected(now, conn, end)
        .expect("the link is open");
    (node.protocol().calls.clone(), sent)
}

#[test]
#[should_panic = "a message with a newline"]
fn a_newline_begins_no_second_message() {
    let mut node = Node::<Recorder<false>>::new(Config::new(0, 3)).expect("within bounds");
    node.handle_start(Instant::ZERO);
    let client = node.handle_accepted(Instant::ZERO, chatroom_core::MASTERS, Incoming::default());
    let _ = node.handle_bytes(Instant::ZERO, client.expect("there is room"), b"speak\n");
}

#[test]
fn protocol_learns_the_version_of_each_peer_once() {
    const HELLO: &str = "hello say 1 3 9";
    let cases: [(&[&str], &[&str]); 8] = [
        (
            &["ping 2\nhello say 1 3 9 messages=8\nsay 2 a\nsay 2 b\n"],
            &["up 0", "version 8", "a 8", "b 8", "down 0"],
        ),
        (
            &["ping 2\n", HELLO, " later=x messages=4294967295\n"],
            &["up 0", "version 4294967295", "down 0"],
        ),
        // A server that announces no version, and one that sends no `hello`.
        (
            &["ping 2\n", HELLO, "\n", "say 2 a\n"],
            &["up 0", "version 0", "a 0", "down 0"],
        ),
        (
            &["ping 2\n", "ping 2\n", "ping 2\n"],
            &["up 0", "version 0", "down 0"],
        ),
        (&["ping 2\n"], &["up 0", "down 0"]),
        (
            &["say 2 a\nsay 2 b\n"],
            &["up 0", "version 0", "a 0", "b 0", "down 0"],
        ),
        // Only the first `hello` counts.
        (
            &["ping 2\nsay 2 a\n", HELLO, " messages=8\n", "say 2 b\n"],
            &["up 0", "version 0", "a 0", "b 0", "down 0"],
        ),
        // A `hello` of another form is a line of an unknown kind.
        (
            &["ping 2\n", HELLO, " messages=x\nsay 2 a\n"],
            &["up 0", "version 0", "a 0", "down 0"],
        ),
    ];
    for (chunks, expected) in cases {
        for incarnation in [0, 1] {
            let (resuming, _) = calls::<true>(incarnation, chunks);
            let (simple, _) = calls::<false>(incarnation, chunks);
            assert_eq!(resuming, simple, "{chunks:?}");
            // A server that sends no `hello` reads none.
            if incarnation > 0 {
                assert_eq!(simple, expected, "{chunks:?}");
            }
        }
    }
}

#[test]
fn hello_announces_the_version() {
    let (_, sent) = calls::<false>(1, &["ping 2\n"]);
    assert!(
        sent.starts_with("ping 0\nhello say 1 3 1 messages=7 limits="),
        "{sent}"
    );
    let (_, sent) = calls::<true>(1, &["ping 2\n"]);
    assert!(
        sent.starts_with("ping 0\nhello say 1 3 1 resume messages=7 limits="),
        "{sent}"
    );
}

type Demanding = Solo<Node<Recorder<false, 6>>>;

/// Returns server 0, which needs version 6 of its peers.
fn demanding() -> Demanding {
    let mut config = Config::new(0, 3);
    config.incarnation = 1;
    Solo::started(Node::new(config).expect("within bounds"))
}

/// Lets server 2 dial, greet with `hello` and send a message. Returns whether the link stays open.
fn is_served(server: &mut Demanding, hello: &str) -> bool {
    let link = server.accept(LINKS);
    server.bytes(link, format!("ping 2\n{hello}say 2 a\n").as_bytes());
    let answer = server.read(link);
    assert!(answer.contains(" messages=7 "), "{answer}");
    server.open.contains(&link)
}

#[test]
fn an_outdated_peer_is_refused_with_one_warning_until_it_is_upgraded() {
    for (hello, version) in [
        ("hello say 1 3 9 messages=5\n", 5),
        ("hello say 1 3 9\n", 0),
    ] {
        let mut server = demanding();
        let expected = format!(
            "peer 2 is refused, because it has version {version} of the protocol \"say\" and this \
             server needs at least version 6: stop all servers, and start them with this server's release"
        );
        for _ in 0..3 {
            assert!(!is_served(&mut server, hello));
            let warnings = server.server.warnings();
            let texts: Vec<_> = warnings.iter().map(ToString::to_string).collect();
            assert_eq!(texts, [&*expected]);
        }
        // Only its first link began a session, and none delivered a message.
        assert_eq!(server.server.protocol().calls, ["up 0", "down 0"]);

        assert!(is_served(&mut server, "hello say 1 3 10 messages=6\n"));
        assert_eq!(server.server.warnings(), []);
        assert_eq!(
            server.server.protocol().calls[2..],
            ["up 6", "version 6", "a 6"]
        );
    }
}

#[test]
fn a_peer_without_hello_is_never_outdated() {
    let mut server = demanding();
    assert!(is_served(&mut server, ""));
    assert_eq!(server.server.protocol().calls, ["up 0", "version 0", "a 0"]);
}
