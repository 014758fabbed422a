//! Local reads: the server answers read-only requests from its own replica, without the log.

use super::Clients;
use crate::agent::BucketAddress;
use crate::event::{AgentsEvent, Cx};
use crate::message::Endpoint;
use crate::state::Scope;
use alloc::sync::Arc;
use chatroom_machine::Conn;

impl Clients<'_> {
    /// Answers a read-only request from the local replica. Returns `None` if it must go through the
    /// log.
    ///
    /// The replica may lag behind the leader, but reads are monotonic, because the client's earlier
    /// replies came from the same replica. The client must have no other open request.
    pub(crate) fn read_locally(
        &mut self,
        cx: &mut Cx<'_>,
        client: Conn,
        (agent, address): (usize, BucketAddress),
        message: &[u8],
    ) -> Option<()> {
        let directory = Arc::clone(&self.groups.directory);
        let agent = &directory.agents[agent];
        if !agent.kind.is_read(&agent.name, message) {
            return None;
        }
        let group = self.groups.group_of(Endpoint::Agent(address))?;
        let scope = Scope::new(&directory, group);
        let state = &mut self.groups.replicas[group].as_mut()?.state;
        // During a reconfiguration, replies may come from the leader and be ahead of this replica.
        let is_steady = !scope.group.is_changing
            && state.assignment.version == scope.group.version
            && state.assignment.steady.contains(&self.groups.setup.id);
        let (answer, mut observed) =
            is_steady.then(|| state.peek(scope, address.bucket, message))??;
        let (request, replies) = self.tracker.answer(client, answer);
        if cx.observes() {
            observed.sender = self.tracker.sender(request);
            observed.message = message.into();
            let agent = Arc::clone(&agent.name);
            cx.emit(AgentsEvent::Read {
                client,
                agent,
                observed,
            });
        }
        self.reply(cx, replies);
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use crate::{Agent, AgentSpec, AgentType, Agents, Composition, Turn, types};
    use alloc::string::String;
    use alloc::vec::Vec;
    use chatroom_core::{Config, MASTERS, Node, Protocol};
    use chatroom_machine::{Action, Incoming, Instant, Machine, gather};
    use std::borrow::ToOwned;

    /// Sends lines to a single server. Returns its replies, and how many messages went through the
    /// log.
    fn ask(local_reads: bool, lines: &[&str]) -> (String, u64) {
        ask_of(types(), local_reads, lines)
    }

    fn ask_of(types: Vec<AgentType>, local_reads: bool, lines: &[&str]) -> (String, u64) {
        let mut config = Config::new(0, 1);
        config.ephemeral = true;
        config.incarnation = 1;
        config.protocol = Composition {
            types,
            agents: [AgentSpec {
                local_reads,
                ..AgentSpec::new("store", "kv")
            }]
            .into(),
            ..Composition::default()
        };
        let mut node = Node::<Agents>::new(config).expect("the defaults");
        node.handle_start(Instant::ZERO);
        let client = node.handle_accepted(Instant::ZERO, MASTERS, Incoming::default());
        let client = client.expect("there is room");
        let mut read = String::new();
        for line in lines {
            let handled = node.handle_bytes(Instant::ZERO, client, line.as_bytes());
            handled.expect("it is open");
            while let Some(action) = node.poll() {
                if let Action::Send(conn) = action {
                    let sent = gather(&node, conn, usize::MAX).into_owned();
                    let taken = node.handle_sent(Instant::ZERO, conn, sent.len());
                    taken.expect("it was pending");
                    read += &String::from_utf8(sent).expect("UTF-8");
                }
            }
        }
        let gauges = node.protocol().metrics().named_gauges;
        let leads = gauges.iter().find(|gauge| gauge.name == "agent_leads");
        assert_eq!(leads.expect("a gauge").values, [("store".into(), 1)]);
        let handled = gauges.iter().find(|gauge| gauge.name == "agent_messages");
        (read, handled.map_or(0, |gauge| gauge.values[0].1))
    }

    #[derive(Clone, Debug, Default, Hash)]
    struct Fragile(u8);

    impl Agent for Fragile {
        const MESSAGES: &'static [&'static str] = &["count"];

        fn handle(&mut self, turn: &mut Turn<'_>, message: &[u8]) {
            self.0 += 1;
            turn.reply([b'0' + self.0]);
            assert_eq!(message, b"count");
        }

        fn snapshot(&self, out: &mut Vec<u8>) {
            out.push(self.0);
        }

        fn restore(snapshot: &[u8]) -> Option<Self> {
            snapshot.first().copied().map(Self)
        }
    }

    #[test]
    fn a_guarded_agent_goes_on_after_a_panic() {
        let kind = AgentType::of::<Fragile>("kv")
            .guarded(|call| std::panic::catch_unwind(core::panic::AssertUnwindSafe(call)).is_ok());
        let (answers, handled) = ask_of([kind].into(), false, &["count\n", "poison\n", "count\n"]);
        assert_eq!(
            answers,
            "1\nerror the agent has failed on this message\n3\n"
        );
        assert_eq!(handled, 3);
    }

    #[derive(Clone, Debug, Default, Hash)]
    struct Talkative;

    impl Agent for Talkative {
        const MESSAGES: &'static [&'static str] = &["read"];

        fn handle(&mut self, turn: &mut Turn<'_>, _: &[u8]) {
            turn.reply("one");
            turn.reply("two");
        }

        fn snapshot(&self, _: &mut Vec<u8>) {}

        fn restore(_: &[u8]) -> Option<Self> {
            Some(Self)
        }

        fn changes(message: &[u8]) -> bool {
            message != b"read"
        }
    }

    #[test]
    fn a_local_read_has_all_lines_of_its_answer() {
        let types = [AgentType::of::<Talkative>("kv")].into();
        let answered = ask_of(types, true, &["write\n", "read\n"]);
        assert_eq!(answered, ("one\ntwo\n".repeat(2), 1));
    }

    /// Calls all its messages reads, though only `get` is one.
    #[derive(Clone, Debug, Default, Hash)]
    struct Impure(u8);

    impl Agent for Impure {
        const MESSAGES: &'static [&'static str] = &["get"];

        fn handle(&mut self, turn: &mut Turn<'_>, message: &[u8]) {
            match message {
                b"add" => self.0 += 1,
                b"wake" => turn.wake(chatroom_machine::Duration::from_millis(1_000), "add"),
                b"index" => return turn.reply([b'0' + turn.index() as u8]),
                _ => {}
            }
            turn.reply([b'0' + self.0]);
        }

        fn snapshot(&self, out: &mut Vec<u8>) {
            out.push(self.0);
        }

        fn restore(snapshot: &[u8]) -> Option<Self> {
            snapshot.first().copied().map(Self)
        }

        fn changes(_: &[u8]) -> bool {
            false
        }
    }

    #[test]
    fn a_read_with_effects_goes_through_the_log() {
        let lines = ["add\n", "add\n", "get\n", "wake\n", "index\n"];
        let answered = ask_of([AgentType::of::<Impure>("kv")].into(), false, &lines);
        assert_eq!(answered, ("1\n2\n2\n2\n3\n".into(), 4));
    }

    #[test]
    fn pipelined_reads_keep_their_order_among_writes() {
        let (answers, logged) = ask(false, &["put a 1\nget a\nput a 2\nget a\nget b\n"]);
        assert_eq!((&*answers, logged), ("ok\nvalue 1\nok\nvalue 2\nnone\n", 3));
    }

    #[test]
    fn reads_do_without_the_log() {
        let lines = ["put a 1\n", "get a\n", "get b\n", "delete a\n", "get a\n"];
        let answers = "ok\nvalue 1\nnone\nok\nnone\n".to_owned();
        assert_eq!(ask(false, &lines), (answers.clone(), 2));
        assert_eq!(ask(true, &lines), (answers, 2));
    }
}
