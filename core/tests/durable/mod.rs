//! Output that waits for the disk leaves as soon as the records before it are durable, and no
//! sooner.

mod server;

pub(crate) use server::{Puppet, Server};

use chatroom_core::{IDLE, PLACE_TIMEOUT, SHUTDOWN, SUSPICION, ServiceList, Services};
use chatroom_machine::{Conn, Disconnect, Halt, Machine};
use proptest::collection::vec;
use proptest::prelude::*;
use std::collections::{BTreeMap, VecDeque};

const ALL: usize = usize::MAX;

/// What the disk and the outbox should contain.
#[derive(Default)]
struct Model {
    stored: [usize; 2],
    durable: [usize; 2],
    /// How many records of each volume must be durable before new output is released.
    needed: [usize; 2],
    /// The needed records, the connection (`None` for the server itself) and the text.
    held: VecDeque<([usize; 2], Option<Conn>, String)>,
}

impl Model {
    fn release(&mut self) -> BTreeMap<Option<Conn>, String> {
        let mut released = BTreeMap::<_, String>::new();
        while let Some((needed, ..)) = self.held.front()
            && (0..2).all(|volume| needed[volume] <= self.durable[volume])
            && let Some((_, to, text)) = self.held.pop_front()
        {
            *released.entry(to).or_default() += &text;
        }
        released
    }
}

proptest! {
    /// A power cut may follow any step, so no step may reveal more than the model does.
    #[test]
    fn output_is_released_exactly_when_durable(
        steps in vec((0..10, 0..2usize, 1..4usize), 1..60),
    ) {
        let mut server = <Server>::new();
        let mut model = Model::default();
        let mut link = server.link();
        let mut clients = [server.client(), server.client()];
        for (step, (kind, which, count)) in steps.into_iter().enumerate() {
            let client = clients[which];
            let calls = server.protocol().calls.len();
            let mut hold = |word, to, text| {
                model.held.push_back((model.needed, to, text));
                format!("{word} {step}\n")
            };
            match kind {
                0 => server.input(client, &hold("own", None, format!("0: {step}"))),
                1 => {
                    let word = ["send", "all"][which];
                    server.input(client, &hold(word, Some(link), format!("say 0 {step}\n")));
                }
                2 => server.input(client, &hold("reply", Some(client), format!("{step}\n"))),
                3 | 4 => {
                    server.input(client, &format!("store {which}\n"));
                    model.stored[which] += 1;
                    model.needed[which] = model.stored[which];
                }
                5 => {
                    server.input(client, &format!("aside {which}\n"));
                    model.stored[which] += 1;
                }
                6 => {
                    server.disconnect(link, Disconnect::Broken);
                    link = server.link();
                }
                7 => {
                    server.disconnect(client, Disconnect::Broken);
                    clients[which] = server.client();
                }
                _ => model.durable[which] += server.sync(which as u8, count),
            }
            let mut released = model.release();
            let mut expected = |to| released.remove(&to).unwrap_or_default();
            for conn in [link, clients[0], clients[1]] {
                prop_assert_eq!(server.take(conn), expected(Some(conn)));
            }
            let puppet = server.protocol();
            let own = puppet.calls[calls..].concat();
            prop_assert_eq!(own.trim_start_matches("stored"), expected(None));
            prop_assert_eq!(puppet.flushed, puppet.calls.len());
        }
        server.sync(0, ALL);
        server.sync(1, ALL);
        prop_assert_eq!(server.node.machine().client_usage().memory, 0);
    }
}

#[test]
fn own_messages_are_not_delivered_re_entrantly() {
    let mut server = <Server>::new();
    let client = server.client();
    server.input(client, "own again\nown second\n");
    let calls = &server.protocol().calls;
    assert_eq!(*calls, ["0: again", "0: second", "0: once more"]);
}

#[test]
#[should_panic(expected = "server 0 rejected its own message \"invalid\"")]
fn rejecting_an_own_message_is_a_bug() {
    let mut server = <Server>::new();
    let client = server.client();
    server.input(client, "own invalid\n");
}

#[test]
#[should_panic(expected = "a message with a newline")]
fn invalid_message_panics_before_it_is_held() {
    let mut server = <Server>::new();
    let client = server.client();
    server.input(client, "store 0\nsend two|lines\n");
}

#[test]
fn held_messages_may_contain_any_bytes() {
    let mut server = Server::<Puppet<false, true>>::new();
    let link = server.link();
    let client = server.client();
    server.input(client, "send two|lines\n");
    let frame = server.take(link);
    assert!(frame.contains("two\nlines"));
    server.input(client, "store 0\nsend two|lines\nown two|lines\n");
    server.sync(0, ALL);
    assert_eq!(server.take(link), frame);
    assert_eq!(server.protocol().calls, ["stored", "0: two\nlines"]);
}

#[test]
fn held_message_outlasts_a_session_that_resumes() {
    let mut server = Server::<Puppet<false, false, true>>::with(|config| config.incarnation = 1);
    let client = server.client();
    let link = server.link();
    server.input(link, "hello say 1 2 9 resume\nfrom 0 0\n");
    server.input(client, "all first\nstore 0\nsend second\nall third\n");
    server.disconnect(link, Disconnect::Broken);
    server.sync(0, ALL);
    let link = server.link();
    server.input(link, "hello say 1 2 9 resume=1.1.12\n");
    assert_eq!(server.take(link), "from 1 12\nsay 0 second\nsay 0 third\n");
}

#[test]
fn rejected_message_ends_its_batch_and_its_link() {
    let mut server = <Server>::new();
    let link = server.link();
    let bodies = ["first", "again", "invalid", "never read, and long enough"];
    server.input(link, &bodies.map(|body| format!("say 1 {body}\n")).concat());
    assert_eq!(server.protocol().calls, ["1: first", "1: again"]);
    assert!(server.closed.contains(&link));
}

#[test]
fn ephemeral_records_delay_nothing() {
    let mut server: Server = Server::with(|config| config.ephemeral = true);
    let client = server.client();
    server.input(client, "store 0\nreply first\nnow second\nown vote\n");
    assert_eq!(server.take(client), "first\nsecond\n");
    assert_eq!(server.protocol().calls, ["stored", "0: vote"]);
}

#[test]
fn records_of_the_node_itself_delay_nothing() {
    let mut server: Server = Server::with(|config| config.incarnation = 1);
    let client = server.client();
    server.input(client, "reply ok\n");
    assert_eq!(server.take(client), "ok\n");
    assert_eq!(server.sync(2, ALL), 1);
}

#[test]
fn errors_and_status_wait_for_held_replies() {
    let mut server = <Server>::new();
    let client = server.client();
    server.input(client, "store 0\nreply ok\nnonsense\nstatus\n");
    assert_eq!(server.take(client), "");
    server.sync(0, ALL);
    let replies = server.take(client);
    assert!(replies.starts_with("ok\nerror no argument\nstatus id=0 "));
}

#[test]
fn half_closed_client_gets_every_held_reply() {
    let mut server: Server = Server::with(|config| config.limits.masters = 1);
    let client = server.client();
    server.input(client, "store 0\nreply first\nstore 0\nreply second\n");
    server.disconnect(client, Disconnect::Finished);
    server.wait(IDLE);
    let rival = server.client();
    server.input(rival, "now hello\n");
    server.wait(PLACE_TIMEOUT);
    assert!(server.take(rival).starts_with("error "));
    for reply in ["first\n", "second\n"] {
        assert!(!server.closed.contains(&client));
        server.sync(0, 1);
        assert_eq!(server.take(client), reply);
    }
    assert!(server.closed.contains(&client));
}

#[test]
fn held_replies_pause_their_client() {
    let mut server: Server = Server::with(|config| config.limits.replies = 1000);
    let client = server.client();
    let requests: String = (0..100).map(|number| format!("reply {number}\n")).collect();
    server.input(client, &format!("store 0\n{requests}now last\n"));
    assert!(server.paused.contains(&client));
    assert_eq!(server.take(client), "");
    server.sync(0, ALL);
    assert_eq!(
        server.take(client),
        requests.replace("reply ", "") + "last\n"
    );
    assert!(server.paused.is_empty());
}

#[test]
fn held_messages_are_bounded_by_the_lag_limit() {
    let mut server: Server = Server::with(|config| {
        config.limits.text = 1000;
        config.limits.high_water = 2000;
        config.limits.lag = 4000;
    });
    let link = server.link();
    let clients = [(); 4].map(|()| server.client());
    let text = "x".repeat(1000);
    server.input(clients[0], "store 0\n");
    for client in clients {
        server.input(client, &format!("send {text}\nown {text}\n"));
        assert!(server.paused.contains(&client));
    }
    assert!(!server.closed.contains(&link));
    let client = server.client();
    server.input(client, "send more\nown more\n");
    assert!(server.closed.contains(&link));
    server.sync(0, ALL);
    assert_eq!(server.protocol().calls.len(), 1 + clients.len());
    assert_eq!(server.node.machine().counters().missed, 1);
    assert!(server.paused.is_empty());
}

#[test]
fn failure_drops_held_messages_but_not_replies() {
    let mut server = Server::<Puppet<true>>::new();
    let client = server.client();
    server.input(client, "store 0\nown vote\nreply ok\n");
    server.wait(SUSPICION);
    server.sync(0, ALL);
    assert_eq!(server.protocol().calls, ["stored"]);
    assert_eq!(server.take(client), "ok\n");
}

#[test]
fn shutdown_waits_for_held_output() {
    let mut server = <Server>::new();
    let link = server.link();
    let client = server.client();
    server.input(client, "store 0\nsend vote\nreply ok\nfinally reply\n");
    server.node.handle_shutdown(server.now);
    server.drain();
    server.sync(0, ALL);
    assert_eq!(server.take(link), "say 0 vote\n");
    assert_eq!(server.take(client), "ok\n");
    assert_eq!(server.halt, None);
    server.sync(0, ALL);
    assert_eq!(server.take(client), "bye\n");
    assert_eq!(server.halt, Some(Halt::Done));
}

#[test]
fn shutdown_with_a_stalled_disk_reveals_nothing() {
    let mut server = <Server>::new();
    let client = server.client();
    server.input(client, "store 0\nreply ok\n");
    server.node.handle_shutdown(server.now);
    server.drain();
    server.wait(SHUTDOWN);
    assert_eq!(server.take(client), "");
    assert_eq!(server.halt, Some(Halt::Unfinished));
}

#[test]
fn service_waits_only_for_its_own_records() {
    let services = ServiceList::new().with::<Puppet>("a", ());
    let services = services.with::<Puppet>("b", ());
    let mut server = Server::<Services>::with(|config| config.protocol = services);
    let [writer, reader] = [(); 2].map(|()| server.client());
    server.input(writer, "service a\nstore 1\nreply written\n");
    server.disconnect(writer, Disconnect::Finished);
    server.input(reader, "service b\nreply read\n");
    assert_eq!(server.take(writer), "");
    assert_eq!(server.take(reader), "read\n");
    server.sync(0, ALL);
    assert_eq!(server.take(writer), "written\n");
    assert!(server.closed.contains(&writer));
}
