//! Passes each line or frame of a client to the part of the server that serves it.

use super::denials::Requester;
use super::operator::{MAX_TABLE, Order, Planner, TYPED_STEPS};
use super::progress::show;
use super::{Agents, COUNT_LINES, Command};
use crate::entity_host::EntityHost;
use crate::event::{AgentsEvent, Cx};
use crate::reasons::UNKNOWN_AGENT;
use crate::reply::Reply;
use crate::request::{Request, is_backup_command};
use crate::table::{Table, put};
use crate::trace;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_core::ErrorCode;
use chatroom_machine::Conn;

impl Agents {
    /// Handles a client's line: answers or refuses it here, or submits it to its agent.
    pub(super) fn handle_command(&mut self, cx: &mut Cx<'_>, client: Conn, command: Command<'_>) {
        match command {
            Command::Message(COUNT_LINES) => {
                self.clients().flush_reads(cx, client);
                self.tracker.count_lines(client);
                let replies = self.tracker.reply(client, Reply::text("lines"));
                self.clients().reply(cx, replies);
            }
            Command::Message(EntityHost::GREETING) => {
                self.entities.connect(client);
                let replies = self.tracker.reply(client, Reply::text("entities"));
                self.clients().reply(cx, replies);
            }
            Command::Message(line) => self.handle_request(cx, client, line.as_bytes()),
            Command::Order(order) => self.handle_order(cx, client, order),
            Command::Choose(name) => {
                // Select even an unknown name, so that the client's requests don't go to the
                // previous agent.
                self.tracker.choose(client, name);
                if self.groups.directory.find(name).is_none() {
                    let names: Vec<_> = self.groups.directory.names().take(20).collect();
                    let why = format!("{UNKNOWN_AGENT}{name:?}: expected {}", names.join(", "));
                    let (mut clients, _, denials) = self.split();
                    denials.deny_chosen(cx, &mut clients, client, Requester::Choice, why);
                }
            }
        }
    }

    /// Returns whether a client that selects no agent talks to a key-value store.
    pub(super) fn defaults_to_store(&self) -> bool {
        self.groups
            .directory
            .agents
            .first()
            .is_some_and(|agent| agent.kind.is_store())
    }

    /// Returns the fields of the status for a client. A client of the standalone store
    /// (`--protocol kv`) sends length-prefixed frames and selects no agent. Such a client looks for
    /// the leader by the field `role`, and rejects a server whose status has the field `leads`, so
    /// it gets only `role`.
    pub(super) fn describe_for(&self, cx: &Cx<'_>, client: Conn) -> String {
        if !cx.is_framed(client)
            || self.tracker.agent_of(client).is_some()
            || !self.defaults_to_store()
        {
            return self.report().describe() + &self.shortage().describe();
        }
        let shards = self.groups.directory.table.agents[0].groups.len();
        let leads = self.groups.replicas[..shards]
            .iter()
            .flatten()
            .any(|replica| replica.leads());
        format!("role={}", if leads { "leader" } else { "follower" })
    }

    /// Handles a line or frame for the client's agent.
    pub(super) fn handle_request(&mut self, cx: &mut Cx<'_>, client: Conn, input: &[u8]) {
        if self.entities.serves(client) {
            let (mut clients, entities, denials) = self.split();
            if let Some(unknown) = entities.handle_message(cx, &mut clients, client, input) {
                denials.deny_type(cx, &mut clients, entities, unknown);
            }
            if let Some((waiter, id)) = self.entities.take_scrub() {
                let progress = self.scrubber.poll(cx, &self.setup, &mut self.peers, id);
                self.entities.answer_scrub(cx, &waiter, &progress);
            }
            return;
        }
        let Some(agent) = self.require_agent(cx, client) else {
            return;
        };
        let routed = if is_backup_command(input) {
            let (backups, mut server) = self.backups();
            backups.queue_command(cx, &mut server, client, input)
        } else {
            let mut clients = self.clients();
            clients
                .parse_request(cx, client, agent, input)
                .and_then(|request| clients.route_request(cx, client, agent, request))
        };
        if let Err((code, why)) = routed {
            self.clients().refuse_request(cx, client, code, why);
        }
    }

    /// Handles a request that was held back until its session's id was verified.
    fn resume_request(&mut self, cx: &mut Cx<'_>, client: Conn, request: Request<'_>) {
        if let Some(agent) = self.require_agent(cx, client)
            && let Err((code, why)) = self.clients().route_request(cx, client, agent, request)
        {
            self.clients().refuse_request(cx, client, code, why);
        }
    }

    /// Returns the agent that a client has selected, or else the first one. If there is none,
    /// answers the client's request with an error.
    fn require_agent(&mut self, cx: &mut Cx<'_>, client: Conn) -> Option<usize> {
        let first = self
            .groups
            .directory
            .agents
            .first()
            .map(|agent| &*agent.name);
        let Some(name) = self.tracker.agent_of(client).or(first) else {
            let why = "the grid's file has no agents";
            self.clients()
                .refuse_request(cx, client, ErrorCode::Unavailable, why.into());
            return None;
        };
        let agent = self.groups.directory.find(name);
        if agent.is_none() {
            let is_empty = self.groups.directory.table.wanted().next().is_none();
            let why = if is_empty {
                "the grid has no agents or entity types yet"
            } else {
                "the agent that was chosen last does not exist"
            };
            let (mut clients, _, denials) = self.split();
            denials.deny_chosen(cx, &mut clients, client, Requester::Message, why.into());
        }
        agent
    }

    /// Reads again from the clients that have room.
    pub(super) fn unthrottle(&mut self, cx: &mut Cx<'_>) {
        for client in self.tracker.unthrottle() {
            cx.throttle(client, false);
            if let Some(request) = self.tracker.lift_barrier(client) {
                self.resume_request(cx, client, request);
            }
        }
    }

    fn handle_order(&mut self, cx: &mut Cx<'_>, client: Conn, order: Order<'_>) {
        let table = &self.groups.directory.table;
        let answer = match order {
            Order::Want(what) => {
                let lines = self.tracker.wants(client);
                // An oversized description is refused as a whole by `plan` or `apply`.
                if lines.len() <= MAX_TABLE {
                    lines.extend([what, "\n"]);
                }
                return;
            }
            Order::Show => Ok(show(&self.groups, &self.peers, &self.losses)),
            Order::Trace => {
                let table = AgentsEvent::Table(table.clone()).to_bytes();
                cx.subscribe(client);
                return cx.reply(client, &trace::line(cx.now(), &table.unwrap_or_default()));
            }
            Order::Clock => return cx.reply(client, &trace::line(cx.now(), &[])),
            Order::Plan => {
                let mut items = self.tracker.wants(client).lines();
                let is_typed = items.any(|item| item == TYPED_STEPS);
                self.prepare(client).map(|next| {
                    let table = &self.groups.directory.table;
                    let steps = next.steps(table, &self.groups);
                    let steps: String = steps.iter().map(|step| step.encode(is_typed)).collect();
                    format!("plan {}{steps}", table.version)
                })
            }
            Order::Apply(version) => {
                let is_outdated = version.is_some_and(|version| version != table.version);
                match self.prepare(client) {
                    Ok(_) if is_outdated => Ok("outdated".into()),
                    Ok(next) => {
                        let messages = put(self.setup.id, &next.to_bytes());
                        self.clients().ask_table(cx, Some(client), messages);
                        return;
                    }
                    Err(refusal) => Err(refusal),
                }
            }
        };
        let reply = match answer {
            Ok(text) => Reply::text(text),
            Err((code, why)) => Reply::Error(code, why),
        };
        let replies = self.tracker.reply(client, reply);
        self.clients().reply(cx, replies);
    }

    /// Takes a client's desired configuration, and returns the table version that would start the
    /// change.
    fn prepare(&mut self, client: Conn) -> Result<Table, (ErrorCode, String)> {
        let planner = Planner {
            groups: &self.groups,
            peers: &self.peers,
            losses: &self.losses,
        };
        let next = planner.prepare(&core::mem::take(self.tracker.wants(client)))?;
        self.groups
            .check_room_for_moves(&self.peers, &next)
            .map_err(|why| (ErrorCode::Rejected, why))?;
        Ok(next)
    }
}
