//! The half of entities that is not replicated: it serves their clients, and hands their calls to
//! *supervisors*, the clients that run handlers in worker processes. The replicated half is
//! [`entities`](crate::entities), and protocols/entities/PROTOCOL.md specifies the messages.
//!
//! A *sweep* is the check for timeouts, which runs once a second.
//!
//! A call passes through the host twice:
//!
//! 1. [`calls`] submits a client's request to the log of its shard, where it joins a mailbox.
//! 2. Once it is the oldest there, it has a ticket. At the server that [`executors`] chooses,
//!    [`dispatch`] finds the ticket in the local replica, and gives one of the [`supervisors`] a
//!    *task*.
//! 3. [`reports`] checks the supervisor's report, which is then submitted with the ticket.
//! 4. The log applies it, and replies to the request of step 1. [`connections`] sends that with the
//!    request's *tag*, so replies leave in any order and a slow entity holds up no other.
//!
//! Two limits bound the reports that wait for the log. [`dispatch`] limits their number. Only a
//! supervisor can stop a task that it already has, so it limits their size, by asking for *receipts*.
//!
//! A call of a handler that only reads takes a shorter way, through [`queries`].
//!
//! If a type does no I/O, a task may have [`batches`] of calls, and one for an idle entity runs [`early`].
//!
//! Background tasks and timers for dates take another way, through the [`agenda`].
//!
//! Nothing here must survive a crash. Clients repeat their requests, and a ticket stays valid until
//! one report is applied, so a lost task only runs again.
//!
//! [`EntityHost`] owns its state, and knows the rest of its server only as a [`Server`].

mod admin;
mod agenda;
mod batches;
mod calls;
mod connections;
mod declarations;
mod dispatch;
mod early;
mod executors;
mod finds;
mod gauges;
mod goodbyes;
mod indexer;
mod listings;
mod outdated;
mod queries;
mod recent;
mod reports;
mod request;
mod server;
mod space;
mod supervisors;
mod taken;
mod waiting;

pub(crate) use connections::Waiter;
pub(crate) use gauges::gauges;
pub(crate) use server::Server;

use crate::codec::to_text;
use crate::directory::Directory;
use crate::event::Cx;
use crate::keys::GroupId;
use crate::query::QueryResult;
use crate::reply::Reply;
use agenda::Agenda;
use alloc::string::String;
use alloc::vec::Vec;
use batches::entity_of;
use calls::{Calls, Unlogged};
use chatroom_core::ErrorCode;
use chatroom_entity_protocol::admin::AdminRequest;
use chatroom_entity_protocol::descriptions::IndexRequest;
use chatroom_entity_protocol::job::JOB_TYPE_PREFIX;
use chatroom_entity_protocol::read::{Data, Read};
use chatroom_entity_protocol::reply::{OK, encode_types};
use chatroom_entity_protocol::{
    Access, Cancel, Code, Failure, Inbound, RawRequest, Receipt, Report, Request, Syntax, TaskId,
    Verb,
};
use chatroom_machine::{Conn, Duration, Instant, Role};
use connections::{Connections, send};
use declarations::Declarations;
use dispatch::Dispatcher;
use executors::Executors;
use finds::Finding;
use indexer::Indexer;
use listings::Listings;
use outdated::outdated_types;
use queries::Queries;
use recent::RecentRuns;
use reports::Checker;
use request::EntityRequest;
use server::Shard;
use supervisors::{Run, Supervisors, Work};

/// The interval of the *sweep*, which looks for timeouts. Timeouts count sweeps instead of time, so
/// that a server which was paused does not blame others.
const SWEEP: Duration = Duration::from_millis(1_000);
/// The size in bytes at which the answer to a handler's read takes no more items or events.
const READ_PAGE: usize = 128 << 10;

#[derive(Debug, Default)]
pub(crate) struct EntityHost {
    connections: Connections,
    calls: Calls,
    listings: Listings,
    queries: Queries,
    supervisors: Supervisors,
    declarations: Declarations,
    indexer: Indexer,
    executors: Executors,
    dispatcher: Dispatcher,
    agenda: Agenda,
    recent: RecentRuns,
    /// A request for a scrub, which the server answers before it reads the next message.
    scrub: Option<(Waiter, u64)>,
    sweeps_at: Option<Instant>,
    /// An injected bug: a report gets its receipt before it is logged.
    pub(crate) confirms_early: bool,
}

/// A request for an entity type that this server does not know. It may just not have heard of the
/// type yet, so it must decide between [`EntityHost::deny`] and [`EntityHost::ask_to_retry`].
#[derive(Debug)]
pub(crate) struct UnknownType {
    pub(crate) waiter: Waiter,
    pub(crate) name: String,
    pub(crate) reason: String,
}

impl EntityHost {
    /// The line with which a client asks to be served by the host.
    pub(crate) const GREETING: &str = chatroom_entity_protocol::GREETING;

    /// Takes over a connection that has sent the greeting of entities.
    pub(crate) fn connect(&mut self, client: Conn) {
        self.connections.add(client);
    }

    pub(crate) fn serves(&self, client: Conn) -> bool {
        self.connections.contains(client)
    }

    /// Returns whether a client has open requests.
    pub(crate) fn owes(&self, client: Conn) -> bool {
        self.connections.owes(client)
    }

    /// Takes the tasks of a supervisor that will send no more, so that they are handed out again.
    pub(crate) fn dismiss(&mut self, client: Conn) {
        self.dispatcher.release(self.supervisors.dismiss(client));
        self.declarations.forget(client);
    }

    pub(crate) fn disconnect(&mut self, client: Conn) {
        self.connections.remove(client);
        self.calls.visits.forget(client);
        self.queries.disconnect(client);
        self.dismiss(client);
    }

    /// Handles a line or frame of a connection that the host [serves](Self::serves).
    #[must_use]
    pub(crate) fn handle_message(
        &mut self,
        cx: &mut Cx<'_>,
        server: &mut impl Server,
        client: Conn,
        message: &[u8],
    ) -> Option<UnknownType> {
        self.sweeps_at.get_or_insert(cx.now() + SWEEP);
        self.supervisors.hear(client);
        if let Some(Cancel { tag, target, .. }) = Cancel::parse(message) {
            self.queries.cancel(Waiter::new(client, target));
            // This frees room, so the limit on open requests does not apply.
            let _ = self.connections.open(client);
            self.connections.answer(cx, &Waiter::new(client, tag), OK);
            return None;
        }
        if let Some(Receipt { tag, task }) = Receipt::parse(message) {
            let waiter = Waiter::new(client, tag);
            // A report has at most one, so the limit on open requests need not apply.
            let _ = self.connections.open(client);
            if self.confirms_early || !self.dispatcher.await_logging(task, &waiter) {
                self.connections.answer(cx, &waiter, OK);
            }
            return None;
        }
        match Inbound::parse(message) {
            Ok(Inbound::Request { tag, request }) => {
                let waiter = Waiter::new(client, tag);
                let handled = self.connections.open(client).and_then(|()| match request {
                    Ok(request) => self.handle_request(cx, server, &waiter, request),
                    Err(unknown) => {
                        if let Some(request) = AdminRequest::parse(message) {
                            return self.handle_admin_request(cx, server, &waiter, request?);
                        }
                        let request = IndexRequest::parse(message).unwrap_or(Err(unknown))?;
                        self.handle_index_request(cx, server, &waiter, request)
                    }
                });
                match handled {
                    Ok(unknown) => return unknown,
                    Err(failure) => self.connections.fail(cx, &waiter, &failure),
                }
            }
            Ok(Inbound::Report { task, report }) => {
                self.handle_report(cx, server, client, task?, report)
            }
            Ok(Inbound::Read { task, read }) => {
                let result = read.and_then(|read| self.read(cx, server, client, task, read));
                let result = &result.unwrap_or_else(|failure| failure.to_result());
                send(cx, client, to_text(Data { task, result }).into());
            }
            Err(failure) => cx.refuse_with(client, ErrorCode::Invalid, &failure.reason),
        }
        None
    }

    fn handle_request(
        &mut self,
        cx: &mut Cx<'_>,
        server: &mut impl Server,
        waiter: &Waiter,
        raw: RawRequest<'_>,
    ) -> Result<Option<UnknownType>, Failure> {
        check_request(cx, server, waiter.client, raw)?;
        let directory = server.directory();
        let agent = raw
            .entity_type()
            .and_then(|name| directory.find_entity(name));
        if let (Some(name), None) = (raw.entity_type(), agent) {
            return Ok(Some(unknown_type(directory, waiter, name)));
        }
        let agent = || agent.expect("the request names a type");
        let connections = &mut self.connections;
        match raw.parse(Syntax::V3)? {
            Request::Entity { key, operation, .. } => {
                let request = EntityRequest {
                    agent: agent(),
                    key,
                    operation,
                    command: raw.to_command(),
                };
                if Queries::can_run(server, &self.supervisors, &self.declarations, &request) {
                    self.queries.start(cx, server, waiter, request)?;
                } else if !self.start_early(cx, server, waiter, &request) {
                    self.submit(cx, server, waiter, &request)?;
                }
            }
            Request::Keys { filter, after, .. } => {
                self.listings
                    .list(cx, server, waiter, agent(), filter, after)?;
            }
            Request::Types => connections.answer(cx, waiter, encode_types(entity_types(directory))),
            Request::Find { entity_type, find } => {
                let declared = self.declarations.indexes(entity_type);
                let fields = declared.map(|all| all.into_keys().map(String::from).collect());
                let deployed = self.declarations.version(entity_type);
                let finding = Finding::new(&find, fields, deployed)?;
                self.listings.find(cx, server, waiter, agent(), finding)?;
            }
            Request::Declare(declaration) => {
                self.declarations.replace(waiter.client, &declaration);
                self.indexer.note_declaration();
                connections.answer(cx, waiter, OK);
            }
            Request::Recent {
                entity_type,
                key,
                trace,
            } => connections.answer(cx, waiter, self.recent.list(entity_type, key, trace)),
            Request::Next { question, date } => {
                self.agenda
                    .answer(cx, server, waiter.client, question, date);
                connections.answer(cx, waiter, OK);
            }
            Request::Ping { date } => {
                if let Some(date) = date {
                    self.supervisors.tell_date(waiter.client, date);
                    self.agenda.note_date();
                    self.recent.note_date(date, cx.now());
                }
                connections.answer(cx, waiter, OK);
            }
            Request::Bye => {
                // A retry that was logged after the goodbye would take effect again.
                self.dispatcher
                    .early
                    .release_all(|client| client == waiter.client);
                self.submit_released(cx, server);
                self.calls.visits.say_goodbye(cx, server, waiter.client);
                self.connections.answer(cx, waiter, OK);
            }
            Request::Work { window, types } => {
                self.supervisors.enlist(waiter.client, window, &types);
                connections.answer(cx, waiter, OK);
            }
        }
        Ok(None)
    }

    fn handle_index_request(
        &mut self,
        cx: &mut Cx<'_>,
        server: &mut impl Server,
        waiter: &Waiter,
        request: IndexRequest<'_>,
    ) -> Result<Option<UnknownType>, Failure> {
        check_role(cx, waiter.client, request.prepares())?;
        match request {
            IndexRequest::Describe(descriptions) => {
                self.declarations.describe(waiter.client, descriptions);
                self.connections.answer(cx, waiter, OK);
            }
            IndexRequest::Outdated => {
                let types = outdated_types(server, &self.executors, &self.declarations);
                self.connections.answer(cx, waiter, encode_types(types));
            }
            IndexRequest::Indexes(_) if !server.runs_agents() => return Err(starting()),
            IndexRequest::Indexes(name) => match server.directory().find_entity(name) {
                Some(agent) => self.listings.indexes(cx, server, waiter, agent)?,
                None => return Ok(Some(unknown_type(server.directory(), waiter, name))),
            },
        }
        Ok(None)
    }

    fn is_free_of_io(&self, server: &impl Server, request: &EntityRequest<'_>) -> bool {
        self.declarations
            .is_free_of_io(&server.directory().agents[request.agent].name)
    }

    /// Returns whether a request has begun to run early.
    fn start_early(
        &mut self,
        cx: &mut Cx<'_>,
        server: &mut impl Server,
        waiter: &Waiter,
        request: &EntityRequest<'_>,
    ) -> bool {
        self.submit_released(cx, server);
        self.is_free_of_io(server, request)
            && self
                .dispatcher
                .early
                .start(cx, server, &mut self.supervisors, waiter, request)
                == early::Start::RunsEarly
    }

    /// Logs a request, after any earlier call of its entity.
    fn submit(
        &mut self,
        cx: &mut Cx<'_>,
        server: &mut impl Server,
        waiter: &Waiter,
        request: &EntityRequest<'_>,
    ) -> Result<(), Failure> {
        self.dispatcher.early.make_way(server, request);
        self.submit_released(cx, server);
        if let Some(logged) =
            self.calls
                .submit(cx, server, &mut self.connections, waiter, request)?
        {
            self.recent.note_request(cx.now(), server, request, logged);
            if self.is_free_of_io(server, request) {
                let (number, address) = logged;
                self.dispatcher
                    .early
                    .begin_logging(number, entity_of(address, request.key));
            }
        }
        Ok(())
    }

    /// Logs calls that were not to be logged yet, or not at all.
    fn submit_all(&mut self, cx: &mut Cx<'_>, server: &mut impl Server, calls: Vec<Unlogged>) {
        for call in calls {
            let request = call.request(server);
            let submitted =
                request.and_then(|request| self.submit(cx, server, &call.waiter, &request));
            if let Err(failure) = submitted {
                self.connections.fail(cx, &call.waiter, &failure);
            }
        }
    }

    fn submit_released(&mut self, cx: &mut Cx<'_>, server: &mut impl Server) {
        let calls = self.dispatcher.early.take_due();
        self.submit_all(cx, server, calls);
    }

    /// Returns whether an entity is still as a run has seen it.
    fn is_current(&self, run: &Run, shard: Shard<'_>) -> bool {
        match run.work {
            Work::Queued { ticket, .. } => {
                shard.state.buckets[&run.address.bucket].epoch == ticket.epoch
                    && shard.entities.is_valid(ticket.number)
            }
            Work::Early => self.dispatcher.early.is_current(run, shard),
        }
    }

    /// Returns the result of a running handler's read. Only the call that has the ticket changes an
    /// entity's maps, so any replica at which the ticket is valid has them as the task's state did.
    fn read(
        &mut self,
        cx: &Cx<'_>,
        server: &impl Server,
        client: Conn,
        id: TaskId,
        read: Read<'_>,
    ) -> Result<String, Failure> {
        let size = if cx.is_backpressured(client) {
            0
        } else {
            READ_PAGE
        };
        let result = if self.supervisors.has_query(client, id) {
            self.queries.read(server, id, read, size)
        } else {
            self.supervisors.run(client, id).and_then(|run| {
                let shard = server.local_shard(run.address)?;
                let epoch = shard.state.buckets[&run.address.bucket].epoch;
                self.is_current(run, shard)
                    .then(|| shard.entities.read(epoch, &run.key, read, size))
            })
        };
        let reason = "the task is over, or this server lacks the entity as the task has seen it";
        result.ok_or_else(|| Failure::new(Code::Unavailable, reason))
    }

    /// Ignores the report if the supervisor does not have the task, which may have been taken from
    /// it.
    fn handle_report(
        &mut self,
        cx: &mut Cx<'_>,
        server: &mut impl Server,
        client: Conn,
        id: TaskId,
        report: Result<Report<'_>, Failure>,
    ) {
        if self.supervisors.take_query(client, id) {
            if let Some(run) = self
                .queries
                .handle_report(cx, &mut self.connections, id, report)
            {
                self.recent.add(run);
            }
            return;
        }
        // The log would ignore the result of an erased entity's run, but store its data again.
        let may_be_erased = self.supervisors.run(client, id).is_some_and(|run| {
            server
                .local_shard(run.address)
                .is_some_and(|shard| shard.entities.has_erased() && !self.is_current(run, shard))
        });
        let Some((run, supervisor)) = self.supervisors.take_run(client, id) else {
            return;
        };
        // If the bucket has left this server, the report can't be checked, and the call runs again.
        let Some(shard) = server.local_shard(run.address).filter(|_| !may_be_erased) else {
            return self.dispatcher.release([run]);
        };
        let group = shard.group;
        let checker = Checker {
            shard,
            supervisor,
            run: &run,
            coming: self.dispatcher.growth_of(group),
            coming_to_disk: self.dispatcher.total_growth(),
        };
        let entry = match (run.work, report) {
            (Work::Early, Ok(Report::Done { effects })) => {
                self.dispatcher.early.entry_for(cx, &checker, effects)
            }
            (Work::Early, _)
            | (
                Work::Queued { calls: 2.., .. },
                Ok(Report::Again { .. } | Report::Crashed { .. }),
            ) => None,
            (Work::Queued { ticket, calls }, report) => {
                Some(checker.entry_for(cx, (ticket, calls), report))
            }
        };
        let sent = match run.work {
            Work::Queued { calls, .. } => calls,
            Work::Early => 1,
        };
        let ended = entry.as_ref().map_or(0, |entry| entry.runs.len().max(1));
        self.dispatcher
            .sizes
            .note(run.address, &run.key, sent, ended);
        let Some(entry) = entry else {
            return self.dispatcher.release([run]);
        };
        if matches!(run.work, Work::Early) {
            self.dispatcher.early.release(run.entity());
            self.submit_released(cx, server);
        }
        let request = server.submit(cx, client, run.address, entry.command.as_bytes());
        self.recent.begin_logging(request, entry.runs);
        self.dispatcher
            .begin_logging(request, (client, id), run, group, entry.growth);
    }

    /// Handles the reply to a request that the host has [submitted](Server::submit).
    pub(crate) fn handle_reply(
        &mut self,
        cx: &mut Cx<'_>,
        server: &impl Server,
        request: u64,
        reply: Reply,
    ) {
        self.indexer.end_logging(request);
        self.dispatcher.early.end_logging(request);
        self.recent.end_logging(request, &reply);
        if let Some(waiter) = self.dispatcher.take_receipt(request) {
            self.connections.answer(cx, &waiter, OK);
        }
        if !self.dispatcher.end_logging(server, request)
            && !self.agenda.end_logging(request, &reply)
        {
            self.calls.finish(cx, &mut self.connections, request, reply);
        }
    }

    /// Handles a shard's result for the [query](Server::query) `batch`, if that is still open.
    pub(crate) fn handle_page(&mut self, cx: &mut Cx<'_>, batch: u64, result: &QueryResult) {
        self.listings
            .handle_page(cx, &mut self.connections, batch, result);
        self.queries
            .handle_observation(cx, &mut self.connections, batch, result);
    }

    /// Tells a client that an [`UnknownType`] does not exist.
    pub(crate) fn deny(&mut self, cx: &mut Cx<'_>, waiter: &Waiter, reason: String) {
        let failure = Failure::new(Code::NotFound, reason);
        self.connections.fail(cx, waiter, &failure);
    }

    /// Tells a client that an [`UnknownType`] may exist.
    pub(crate) fn ask_to_retry(&mut self, cx: &mut Cx<'_>, waiter: &Waiter, reason: String) {
        let failure = Failure::new(Code::Unavailable, reason);
        self.connections.fail(cx, waiter, &failure);
    }

    /// Returns whether [`review_runnable`](Self::review_runnable) has a change to act on.
    pub(crate) const fn has_news(&self) -> bool {
        self.supervisors.have_changed()
    }

    /// Finds the groups whose calls this server can run. Returns whether they have changed, and the
    /// peers must be told.
    pub(crate) fn review_runnable(&mut self, server: &impl Server) -> bool {
        self.supervisors.review();
        self.executors.review(server, self.supervisors.types())
    }

    /// Returns the groups whose calls this server can run.
    pub(crate) fn runnable(&self) -> &[GroupId] {
        self.executors.own()
    }

    /// Notes the groups whose calls a peer can run.
    pub(crate) fn note_runnable(&mut self, peer: u32, groups: Vec<GroupId>) {
        self.executors.note(peer, groups);
    }

    /// Forgets what a peer has announced, because its session has begun or ended.
    pub(crate) fn forget_peer(&mut self, peer: u32) {
        self.executors.note(peer, Vec::new());
    }

    /// Returns whether a supervisor runs handlers here. Those of other hosts take only background
    /// tasks.
    pub(crate) fn has_own_supervisor(&self) -> bool {
        let mut types = self.supervisors.types().iter();
        types.any(|name| !name.starts_with(JOB_TYPE_PREFIX))
    }

    pub(crate) fn has_supervisor(&self, entity_type: &str) -> bool {
        self.supervisors.types().contains(entity_type)
    }

    /// Hands out the queries and calls that are ready to run. New indexes go first, so that a bucket
    /// has them before the result of its first call.
    pub(crate) fn dispatch(&mut self, cx: &mut Cx<'_>, server: &mut impl Server) {
        let Self {
            connections,
            supervisors,
            declarations,
            ..
        } = self;
        self.indexer
            .review(cx, server, &self.executors, supervisors, declarations);
        self.queries
            .dispatch(cx, server, connections, supervisors, declarations);
        let diverted = self.queries.take_diverted();
        self.submit_released(cx, server);
        self.submit_all(cx, server, diverted);
        let changed = self.dispatcher.dispatch(
            cx,
            server,
            &self.executors,
            &mut self.supervisors,
            &self.declarations,
        );
        self.agenda
            .serve(cx, server, &self.executors, &mut self.supervisors, changed);
    }

    pub(crate) fn next_timeout(&self) -> Option<Instant> {
        self.sweeps_at
            .into_iter()
            .chain(self.queries.next_retry())
            .min()
    }

    /// Ends queries' pauses and runs the sweep, if they are due.
    pub(crate) fn handle_timeout(&mut self, cx: &mut Cx<'_>, server: &mut impl Server) {
        self.queries.end_pauses(cx, &mut self.connections);
        if self.sweeps_at.is_none_or(|at| cx.now() < at) {
            return;
        }
        self.calls
            .sweep(cx, server, &mut self.connections, &self.executors);
        self.listings.sweep(cx, &mut self.connections);
        self.queries.sweep(cx, &mut self.connections);
        self.indexer.sweep(server, &self.executors);
        self.dispatcher.release(self.supervisors.sweep());
        self.dispatcher.release_unsettled();
        self.dispatcher.sizes.sweep(server);
        // A slow handler must not keep its call from being accepted.
        self.dispatcher.early.release_all(|_| true);
        self.submit_released(cx, server);
        self.agenda.sweep();
        self.recent.sweep(cx.now());
        let is_needed = self.connections.have_open() || self.supervisors.are_present();
        self.sweeps_at = is_needed.then(|| cx.now() + SWEEP);
    }
}

/// Checks that the client may make a request, and that this server can serve it.
fn check_request(
    cx: &Cx<'_>,
    server: &impl Server,
    client: Conn,
    request: RawRequest<'_>,
) -> Result<(), Failure> {
    check_role(cx, client, request.verb)?;
    if request.entity_type().is_some() && !server.runs_agents() {
        return Err(starting());
    }
    Ok(())
}

fn starting() -> Failure {
    Failure::new(Code::Unavailable, "the grid is starting")
}

fn check_role(cx: &Cx<'_>, client: Conn, verb: Verb) -> Result<(), Failure> {
    let role = match verb.access() {
        Access::Read => Role::Read,
        Access::Write => Role::Speak,
        Access::Admin => Role::Admin,
    };
    match cx.refusal(client, role, verb.name().as_bytes()) {
        Some(reason) => Err(Failure::new(Code::Forbidden, reason)),
        None => Ok(()),
    }
}

fn entity_types(directory: &Directory) -> impl Iterator<Item = &str> {
    directory
        .names()
        .filter(|name| directory.find_entity(name).is_some())
}

fn unknown_type(directory: &Directory, waiter: &Waiter, name: &str) -> UnknownType {
    let known = entity_types(directory)
        .take(20)
        .collect::<Vec<_>>()
        .join(", ");
    let expected = if known.is_empty() {
        "an agent with type = \"entity\""
    } else {
        &known
    };
    UnknownType {
        waiter: waiter.clone(),
        name: name.into(),
        reason: Failure::unexpected("entity type", name, expected).reason,
    }
}
