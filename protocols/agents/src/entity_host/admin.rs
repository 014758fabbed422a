//! Serves an operator's [`AdminRequest`].

use super::request::EntityRequest;
use super::space::check_import;
use super::{EntityHost, Server, UnknownType, Waiter, starting, unknown_type};
use crate::event::Cx;
use alloc::string::ToString;
use chatroom_entity_protocol::admin::{AdminCommand, AdminRequest, ScrubProgress};
use chatroom_entity_protocol::job::JOB_TYPE_PREFIX;
use chatroom_entity_protocol::{Code, Failure, Operation};
use chatroom_machine::Role;

impl EntityHost {
    pub(super) fn handle_admin_request(
        &mut self,
        cx: &mut Cx<'_>,
        server: &mut impl Server,
        waiter: &Waiter,
        request: AdminRequest<'_>,
    ) -> Result<Option<UnknownType>, Failure> {
        if let Some(reason) = cx.refusal(waiter.client, Role::Admin, request.word().as_bytes()) {
            return Err(Failure::new(Code::Forbidden, reason));
        }
        if !server.runs_agents() {
            return Err(starting());
        }
        match request {
            AdminRequest::Scrub(id) => self.scrub = Some((waiter.clone(), id)),
            AdminRequest::Entity(name, _) if name.starts_with(JOB_TYPE_PREFIX) => {
                return Err(Failure::unexpected(
                    "entity type",
                    name,
                    "that of the entity which has started the task",
                ));
            }
            AdminRequest::Entity(name, command) => {
                let Some(agent) = server.directory().find_entity(name) else {
                    return Ok(Some(unknown_type(server.directory(), waiter, name)));
                };
                let request = EntityRequest {
                    agent,
                    key: command.key(),
                    // Only the command is logged, and the host treats all repairs alike.
                    operation: Operation::Skip,
                    command: command.to_string(),
                };
                if let AdminCommand::Import { part, .. } = command {
                    check_import(server, &request, part)?;
                }
                self.submit(cx, server, waiter, &request)?;
            }
        }
        Ok(None)
    }

    /// Returns the id of the scrub that the last message has asked for, if any.
    pub(crate) const fn take_scrub(&mut self) -> Option<(Waiter, u64)> {
        self.scrub.take()
    }

    /// Forgets the recent runs of all keys, because a scrub does not say which one was erased.
    pub(crate) fn forget_runs(&mut self) {
        self.recent.clear();
    }

    pub(crate) fn answer_scrub(
        &mut self,
        cx: &mut Cx<'_>,
        waiter: &Waiter,
        progress: &ScrubProgress,
    ) {
        self.connections.answer(cx, waiter, progress.encode());
    }
}
