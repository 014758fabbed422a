//! Each role with each command of each protocol that a server can run, however the input is split.

use chatroom_chat::Chat;
use chatroom_commit::{Commit, PaxosCommit};
use chatroom_core::{Config, MASTERS, Node, Protocol, ServiceList, Services};
use chatroom_machine::{
    Action, Checked, Checks, Conn, Halt, Incoming, Instant, Machine, Rights, Role, gather,
};
use chatroom_paxos::{ChatRoom, KeyValue, OrderedChat, Paxos, Sessions};
use chatroom_serve::Choice;

/// A server without peers, and one client that has a role.
struct Server<P: Protocol> {
    node: Checked<Node<P>>,
    client: Conn,
    halted: Option<Halt>,
    read: String,
}

impl<P: Protocol> Server<P> {
    fn new(rights: Option<Rights>) -> Self {
        Self::with(P::Options::default(), rights)
    }

    fn with(options: P::Options, rights: Option<Rights>) -> Self {
        let mut config = Config::new(0, 1);
        config.protocol = options;
        config.ephemeral = true;
        config.incarnation = 1;
        let node = Node::new(config).expect("the defaults");
        let mut node = Checked::new(node, Checks::thorough().panicking());
        node.handle_start(Instant::ZERO);
        let client = node.handle_accepted(Instant::ZERO, MASTERS, Incoming::default());
        let client = client.expect("there is room");
        if let Some(rights) = rights {
            let known = node.handle_rights(Instant::ZERO, client, rights);
            known.expect("a node knows roles");
        }
        Self {
            node,
            client,
            halted: None,
            read: String::new(),
        }
    }

    fn send(&mut self, bytes: &[u8]) {
        if self.halted.is_none() && !bytes.is_empty() {
            let handled = self.node.handle_bytes(Instant::ZERO, self.client, bytes);
            handled.expect("it is open");
        }
        while let Some(action) = self.node.poll() {
            if let Action::Halt(halt) = action {
                self.halted = Some(halt);
            } else if let Action::Send(conn) = action {
                let sent = gather(&self.node, conn, usize::MAX).into_owned();
                let taken = self.node.handle_sent(Instant::ZERO, conn, sent.len());
                taken.expect("it was pending");
                self.read += &String::from_utf8(sent).expect("UTF-8");
            }
        }
    }
}

/// Checks that clients can send each command with the role that it needs and with those above it.
fn check<P: Protocol>(commands: &[(&str, Role)]) {
    for (command, needed) in commands {
        let word = command.split(' ').next().unwrap_or_default();
        for role in Role::ALL {
            let lines = format!("codes\n \t{command}\r\n");
            let begin = format!("error forbidden {word:?} is not allowed for the role ");
            let refusal = format!("{begin}{}: expected {}\n", role.name(), needed.name());
            for cut in 0..lines.len() {
                let mut server = Server::<P>::new(Some(Rights::of(role)));
                server.send(&lines.as_bytes()[..cut]);
                server.send(&lines.as_bytes()[cut..]);
                let is_refused = server.read == format!("codes\n{refusal}");
                let read = &server.read;
                let context = format!("{} {command:?} with {role:?} at {cut}: {read}", P::WORD);
                assert_eq!(is_refused, role < *needed, "{context}");
                assert!(!read.contains("invalid"), "{context}");
                let crashed = *command == "crash" && role == Role::Admin;
                assert_eq!(server.halted.is_some(), crashed, "{context}");
            }
        }
    }
}

const ADMIN: [(&str, Role); 1] = [("crash", Role::Admin)];
const MEMBERS: [(&str, Role); 3] = [
    ("add 0", Role::Admin),
    ("remove 0", Role::Admin),
    ("replace 0", Role::Admin),
];
const QUERIES: [(&str, Role); 2] = [("alive", Role::Read), ("status", Role::Read)];

#[test]
fn chats() {
    let all = [
        ("get", Role::Read),
        ("watch", Role::Read),
        ("broadcast crash", Role::Speak),
    ];
    check::<Chat>(&[&all[..], &QUERIES, &ADMIN, &[("watch 9", Role::Read)]].concat());
    check::<Paxos<OrderedChat>>(&[&all[..], &QUERIES, &ADMIN, &MEMBERS].concat());
}

#[test]
fn playlists() {
    let all = [
        ("get crash", Role::Read),
        ("add crash url", Role::Speak),
        ("delete crash", Role::Speak),
        ("vote NO", Role::Speak),
        ("crashBeforeVote", Role::Admin),
        ("crashAfterVote", Role::Admin),
        ("crashAfterAck", Role::Admin),
        ("crashVoteREQ 0", Role::Admin),
        ("crashPartialPreCommit 0", Role::Admin),
        ("crashPartialCommit 0", Role::Admin),
    ];
    check::<Commit>(&[&all[..], &QUERIES, &ADMIN].concat());
    check::<PaxosCommit>(&[&all[..], &QUERIES, &ADMIN].concat());
}

#[test]
fn replicated_services() {
    let lab = [
        ("get chatLog", Role::Read),
        ("msg 1 crash", Role::Speak),
        ("crashAfterP1b", Role::Admin),
        ("crashAfterP2b", Role::Admin),
        ("crashP1a 0", Role::Admin),
        ("crashP2a 0", Role::Admin),
        ("crashDecision 0", Role::Admin),
    ];
    check::<Paxos<ChatRoom>>(&[&lab[..], &QUERIES, &ADMIN, &MEMBERS].concat());
    let store = [
        ("get crash", Role::Read),
        ("scan crash", Role::Read),
        ("put crash 1", Role::Speak),
        ("cas crash - 1", Role::Speak),
        ("delete crash", Role::Speak),
        ("session", Role::Speak),
        ("@7 1 put a 1", Role::Speak),
    ];
    check::<Paxos<Sessions<KeyValue>>>(&[&store[..], &QUERIES, &ADMIN, &MEMBERS].concat());
}

#[test]
fn services_of_one_node() {
    let services = ServiceList::new()
        .with::<Chat>("chat", chatroom_chat::Options::default())
        .with::<Commit>("songs", chatroom_commit::Options::default());
    for begin in ["", "service chat\n", "service songs\n"] {
        let lines = format!("{begin}codes\ncrash\nalive\n");
        for cut in 0..lines.len() {
            let rights = Some(Rights::of(Role::Speak));
            let mut server = Server::<Services>::with(services.clone(), rights);
            server.send(&lines.as_bytes()[..cut]);
            server.send(&lines.as_bytes()[cut..]);
            let refusal =
                "error forbidden \"crash\" is not allowed for the role write: expected admin";
            let wanted = format!("codes\n{refusal}\nalive ");
            assert!(
                server.read.starts_with(&wanted),
                "{lines:?} at {cut}: {}",
                server.read
            );
            assert_eq!(server.halted, None);
        }
    }
}

/// A command cannot bypass the role check by nesting one frame in another.
#[test]
fn frames() {
    for (frames, refused) in [
        ("5-crash", 1),
        ("7-5-crash", 1),
        ("9- 5-crash ", 1),
        ("7-put a 16-status5-crash11-3-put 1-a 1", 3),
        ("5-alive14-get 8-greeting", 0),
    ] {
        for cut in 0..frames.len() {
            let mut server = Server::<Paxos<Sessions<KeyValue>>>::new(Some(Rights::of(Role::Read)));
            server.send(&frames.as_bytes()[..cut]);
            server.send(&frames.as_bytes()[cut..]);
            let read = &server.read;
            assert_eq!(server.halted, None, "{frames} at {cut}: {read}");
            let denials = read.matches("is not allowed for the role read").count();
            assert_eq!(denials, refused, "{frames} at {cut}: {read}");
        }
    }
}

/// Neither blanks nor zeros in a frame's length, nor frames for a protocol without any, hide a
/// command.
#[test]
fn padding_hides_no_command() {
    fn check<P: Protocol>(input: &str) {
        for cut in 0..input.len() {
            let mut server = Server::<P>::new(Some(Rights::of(Role::Speak)));
            server.send(&input.as_bytes()[..cut]);
            server.send(&input.as_bytes()[cut..]);
            assert_eq!(server.halted, None, "{input} at {cut}: {}", server.read);
        }
    }
    for input in [
        "8-0- crash".to_owned(),
        format!("205-{}crash", " ".repeat(200)),
        format!("131-{}crash", " ".repeat(126)),
        format!("137-{}5-crash", "0".repeat(130)),
    ] {
        check::<Paxos<Sessions<KeyValue>>>(&input);
    }
    check::<Chat>("10-get\ncrash\n");
}

/// An application can forbid further commands with its own filter.
#[test]
fn own_rules_restrict_further() {
    let rights = Rights {
        role: Role::Speak,
        allows: |_, word| word != b"status" && word != b"broadcast",
    };
    let mut server = Server::<Chat>::new(Some(rights));
    server.send(b"broadcast x\nstatus\nget\n");
    let refused = ["broadcast", "status"]
        .map(|word| format!("error {word:?} is not allowed for the role write\n"));
    assert_eq!(server.read, refused.concat() + "messages \n");
    let mut server = Server::<Chat>::new(None);
    server.send(b"crash\n");
    assert_eq!(server.halted, Some(Halt::Crash), "nobody knows its role");
}

/// A program that relays commands can look up the role that each one needs.
#[test]
fn white_space_does_not_hide_a_command() {
    // Any line may be a message to an agent.
    let others = Choice::ALL
        .iter()
        .filter(|choice| **choice != Choice::Agents);
    for protocol in others {
        for line in ["crash", " crash\n", "\t\x0bcrash \r"] {
            assert_eq!(protocol.needed_role(line), Role::Admin, "{line:?}");
        }
        assert_eq!(protocol.needed_role("crush"), Role::Read);
    }
    assert_eq!(Choice::Kv.needed_role(" remove 1"), Role::Admin);
    assert_eq!(Choice::Commit.needed_role("add crash url"), Role::Speak);
    assert_eq!(Choice::Chat.needed_role("broadcast crash"), Role::Speak);
}
