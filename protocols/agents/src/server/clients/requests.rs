//! Parses and authorizes a client's request, and submits it to its agent.
//!
//! A request is a line of text or a length-prefixed frame.

use super::Clients;
use crate::agent::BucketAddress;
use crate::bounds::Backpressure;
use crate::event::{AgentsEvent, Cx};
use crate::message::Endpoint;
use crate::reply::Style;
use crate::request::{Header, Request, is_session_command, is_store_backup};
use crate::state::{ISSUING_BUCKET, Stop};
use crate::trace;
use crate::types::{CHAT, FRAMED, Store, unframe};
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_core::ErrorCode;
use chatroom_machine::{Conn, Role};
use chatroom_store::KeyValue;
use chatroom_store::OrderedChat;
use chatroom_store::replica::budget::{Allowance, LOW_DISK, refusal_for_disk};
use chatroom_store::replica::framing;
use chatroom_store::replica::state_machine::StateMachine;

/// The error with which the server answers a request that it does not submit.
type Refusal = (ErrorCode, String);

impl Clients<'_> {
    pub(crate) fn parse_request<'a>(
        &mut self,
        cx: &Cx<'_>,
        client: Conn,
        agent: usize,
        input: &'a [u8],
    ) -> Result<Request<'a>, Refusal> {
        let agent = &self.groups.directory.agents[agent];
        let is_store = agent.kind.is_store();
        let is_framed = cx.is_framed(client);
        let invalid = |why| (ErrorCode::Invalid, why);
        // A message that reached the agent unchecked could pose as the result of a handler.
        if let Some(extension) = agent.kind.extension() {
            return Err(invalid(extension.plain_request_error(&agent.name)));
        }
        // `chatroom backup` tries the command of `--protocol kv` first, also without a quorum.
        if is_store && is_store_backup(input) {
            return Err(invalid(
                "the server runs agents: expected `chatroom backup` of this release".into(),
            ));
        }
        let mut request = Request::parse(input, is_store).map_err(invalid)?;
        let command = request.message.clone();
        let in_session = request.header != Header::None;
        if is_framed && is_store {
            let mut message = Vec::with_capacity(command.len() + framing::SPARE);
            message.push(FRAMED);
            framing::decode_into(&command, &mut message).map_err(invalid)?;
            request.message = message.into();
        }
        // The restore of `--protocol kv` would bypass this host's checks of quotas and backups.
        if is_store && unframe(&request.message).0 == b"restore" {
            return Err(invalid(
                "the server runs agents: expected `chatroom restore --agent NAME`".into(),
            ));
        }
        if is_framed && !is_store {
            self.check_frame(&request.message)?;
        }

        let is_read = || request.has_message() && agent.kind.is_read(&agent.name, &request.message);
        // `revision` goes through a store's log, but changes no key, so read-only clients may send
        // it.
        if let Some(why) = cx.refusal(
            client,
            Role::Speak,
            if command.is_empty() { input } else { &command },
        ) && !((is_read() || is_store && input == b"revision")
            && cx.refusal(client, Role::Read, &command).is_none())
        {
            return Err((ErrorCode::Forbidden, why));
        }
        // A read has no effect, so it may be repeated.
        if in_session && is_read() {
            request.header = Header::None;
        }
        self.tracker.set_style(
            client,
            Style {
                has_store_codes: is_store && !is_session_command(input),
                in_session,
            },
        );
        Ok(request)
    }

    /// Checks the length of a frame that reaches the agent in the same way as a line.
    fn check_frame(&self, message: &[u8]) -> Result<(), Refusal> {
        let length = message.len();
        let most = self.groups.setup.max_message;
        if length > most {
            let why = format!("a message of {length} bytes: expected at most {most}");
            return Err((ErrorCode::TooLong, why));
        }
        Ok(())
    }

    pub(crate) fn route_request(
        &mut self,
        cx: &mut Cx<'_>,
        client: Conn,
        agent: usize,
        mut request: Request<'_>,
    ) -> Result<(), Refusal> {
        // A leader of 0.1.6 would log a `trim` as it is, and so cut a message.
        if self.groups.directory.agents[agent].kind.name == CHAT
            && let Some(line) = OrderedChat::default().line_to_log(&request.message)
        {
            request.message = line.into();
        }
        if self.queue_scan(cx, client, agent, &request.message) {
            return Ok(());
        }
        let address = self.admit(agent, request.has_message().then_some(&request.message))?;
        if let Some(loss) = self.losses.loss_at(self.groups, self.peers, address) {
            return Err((ErrorCode::Unavailable, loss));
        }
        if self.queue_watch(cx, client, agent, address, &request.message) {
            return Ok(());
        }
        if request.header == Header::None
            && self.groups.directory.agents[agent].local_reads
            && !self.tracker.owes(client)
            && !self.tracker.relays.contains(address.agent)
            && self
                .read_locally(cx, client, (agent, address), &request.message)
                .is_some()
        {
            return Ok(());
        }
        if request.header == Header::None
            && self.queue_read(cx, client, agent, address, &request.message)
        {
            return Ok(());
        }
        if let Some(why) = self.tracker.overload(address.agent) {
            return Err((ErrorCode::Unavailable, why));
        }
        let mut paced = None;
        if !self.groups.space.is_plenty && self.groups.directory.agents[agent].kind.is_store() {
            paced = self.check_disk_space(address, &request)?;
        }
        let issuer = BucketAddress {
            bucket: ISSUING_BUCKET,
            ..address
        };
        if let Header::Once(id) = request.header
            && self.groups.directory.agents[agent].is_sharded
            && !self.is_issued(issuer, id.session)
        {
            let verify = Request::new(
                Header::Verify {
                    session: id.session,
                },
                b"",
            );
            let verification = self.submit_request(cx, Some(client), &verify, issuer);
            self.tracker
                .await_verification(client, verification, request);
            self.throttle(cx);
            return Ok(());
        }
        let number = self.submit_request(cx, Some(client), &request, address);
        if let Some(growth) = paced {
            self.tracker.pace(client, growth);
            self.throttle(cx);
        }
        if trace::observes(cx) && request.has_message() {
            let asked = AgentsEvent::Asked {
                client,
                sender: self.tracker.sender(number),
                agent: Arc::clone(&self.groups.directory.agents[agent].name),
                message: request.message.into(),
            };
            trace::emit(cx, asked);
            if let Header::Once(id) = request.header {
                let event = AgentsEvent::InSession {
                    sender: self.tracker.sender(number),
                    session: id.session,
                    number: id.number,
                };
                trace::emit(cx, event);
            }
        }
        Ok(())
    }

    /// Returns the key bucket for a client's message to an agent, or the error with which it is
    /// refused.
    pub(crate) fn admit(
        &self,
        agent: usize,
        message: Option<&[u8]>,
    ) -> Result<BucketAddress, (ErrorCode, String)> {
        let spec = &self.groups.directory.agents[agent];
        let name = &spec.name;
        let stopped = |reason: &Stop| {
            Err((
                ErrorCode::Unavailable,
                format!("{name} has stopped on this server: {reason}"),
            ))
        };
        if spec.is_suspended {
            return stopped(&Stop::Suspended);
        }
        let address = match message {
            Some(message) => self
                .groups
                .directory
                .address(agent, message)
                .ok_or_else(|| (ErrorCode::Invalid, spec.why_unroutable(message)))?,
            // Only a request that opens a session has no message.
            None => BucketAddress {
                agent: spec.id,
                bucket: ISSUING_BUCKET,
            },
        };
        let Some(group) = self.groups.group_of(Endpoint::Agent(address)) else {
            return Ok(address);
        };
        let Some(replica) = &self.groups.replicas[group] else {
            return self.groups.why_parked(group).map_or(Ok(address), stopped);
        };
        if replica.has_diverged(self.groups.directory.group(group))
            && self.tracker.relays.contains(address.agent)
        {
            Ok(address)
        } else if let Some(reason) = replica.stopped() {
            stopped(reason)
        } else if replica.pressure >= Backpressure::Clients {
            Err((ErrorCode::Full, replica.state.backlog.refusal(name)))
        } else {
            Ok(address)
        }
    }

    /// Checks that the disks of a store have room for a request. Returns its growth if the room is
    /// so small that the client must wait for the reply before it sends more.
    fn check_disk_space(
        &self,
        address: BucketAddress,
        request: &Request<'_>,
    ) -> Result<Option<usize>, Refusal> {
        let message = unframe(&request.message).0;
        let group = self.groups.group_of(Endpoint::Agent(address));
        let Some(group) = group.filter(|_| !KeyValue::is_query(message)) else {
            return Ok(None);
        };
        let state = self.groups.replicas[group]
            .as_ref()
            .map(|replica| &replica.state);
        // A retry must get the reply of the attempt that has taken effect.
        if let (Header::Once(id), Some(state)) = (request.header, state)
            && state.sessions.has_had(id)
        {
            return Ok(None);
        }
        let bucket = state.and_then(|state| state.buckets.get(&address.bucket));
        let size = match bucket.and_then(|bucket| bucket.agent_as::<Store>()) {
            Some(store) => store.key_value().size_of_request(message),
            None => KeyValue::default().size_of_request(message),
        };
        // Each server may have admitted as much as this one, and none knows of the others'.
        let servers = self.groups.directory.group(group).voters.len();
        let allowance = self.groups.allowance(self.peers, group);
        if size.needs(servers) > allowance {
            return Err((ErrorCode::Full, refusal_for_disk(KeyValue::FULL)));
        }
        let growth = size.growth();
        let fits_behind = |bytes| Allowance::for_growth(servers * (bytes + growth)) <= allowance;
        // The peers' last announcements may lack as much again.
        if growth == 0 || fits_behind(2 * self.tracker.backlog(address.agent) + growth) {
            Ok(None)
        } else if fits_behind(self.tracker.paced_growth()) {
            Ok(Some(growth))
        } else {
            Err((ErrorCode::Unavailable, LOW_DISK.into()))
        }
    }

    /// Returns whether this server knows that a sharded agent has issued a session's id.
    fn is_issued(&self, issuer: BucketAddress, session: u64) -> bool {
        let group = self.groups.group_of(Endpoint::Agent(issuer));
        let replica = group.and_then(|group| self.groups.replicas[group].as_ref());
        replica.is_some_and(|replica| replica.state.sessions.issued.contains(&session))
            || self.tracker.has_verified(issuer.agent, session)
    }
}
