//! Validates the results that supervisors report for their tasks, and logs them.

use super::dispatch::{Task, Ticket};
use crate::agent::MAX_MESSAGE;
use crate::directory::Agent;
use crate::entities::syntax::{Body, Effect, Failure, Fields, Outgoing};
use crate::event::AgentsEvent;
use crate::server::{Agents, Cx};
use alloc::format;
use alloc::sync::Arc;
use chatroom_core::ErrorCode;
use chatroom_machine::Conn;

impl Agents {
    /// Handles a supervisor's `done`, `again` or `crashed`. Ignores it if the supervisor does not
    /// have the task, which may have been taken from it.
    pub(super) fn handle_result(
        &mut self,
        cx: &mut Cx<'_>,
        client: Conn,
        verb: &str,
        task: &str,
        result: &[u8],
    ) {
        let supervisor = self.entities.supervisors.by_client.get_mut(&client);
        let Some(task) =
            supervisor.and_then(|supervisor| supervisor.tasks.remove(&task.parse().ok()?))
        else {
            return;
        };
        let Task {
            ticket:
                Ticket {
                    address,
                    epoch,
                    number,
                },
            key,
        } = &task;
        let Some(agent) = self.directory.agent(address.agent) else {
            return self.entities.dispatcher.release([task]);
        };
        let agent = &self.directory.agents[agent];
        let message = match self.check_result(agent, &task, verb, result) {
            Ok(result) => format!("{verb}\t{key}\t{epoch}\t{number}\t{result}"),
            Err(failure) => {
                // The worker has seen no error, and a timer or a one-way send has no caller to tell.
                cx.emit(AgentsEvent::Warning {
                    agent: Arc::clone(&agent.name),
                    text: format!("a call of the key {key:?} failed: {}", failure.reason),
                });
                let result = Failure {
                    code: "failed",
                    ..failure
                }
                .to_result();
                format!("done\t{key}\t{epoch}\t{number}\treturn\t{result}")
            }
        };
        let request = self.submit_detached(cx, client, *address, message.as_bytes());
        self.entities.dispatcher.logging.insert(request, task);
    }

    fn check_result<'a>(
        &self,
        agent: &Agent,
        task: &Task,
        verb: &str,
        result: &'a [u8],
    ) -> Result<&'a str, Failure> {
        if result.len() > MAX_MESSAGE {
            let reason = format!(
                "effects of {} bytes: expected at most {MAX_MESSAGE}",
                result.len()
            );
            return Err(Failure::new(ErrorCode::TooLong, reason));
        }
        let fields = Fields::parse(result)?;
        if verb == "done" {
            let effects = Effect::parse_all(fields)?;
            if let Some(entities) = self.local_entities(task.ticket.address) {
                entities.check_limits(&task.key, &effects)?;
            }
            for effect in effects {
                if let Effect::Send(outgoing) = effect {
                    Self::check_route(agent, outgoing)?;
                }
            }
        }
        Ok(fields.0)
    }

    /// Checks that a message can be delivered, because its sender's other effects rely on that.
    fn check_route(sender: &Agent, outgoing: Outgoing<'_>) -> Result<(), Failure> {
        let wants_entity = matches!(outgoing.body, Body::ToEntity { .. });
        let targets = sender.settings.routes.get(outgoing.route);
        if let Some(targets) = targets
            && targets
                .iter()
                .all(|target| (target.kind == sender.settings.kind) == wants_entity)
        {
            return Ok(());
        }
        let expected = if wants_entity {
            "an entity type of the grid's file".into()
        } else {
            format!(
                "a route of agent.{} in the grid's file, to an agent that is no entity type",
                sender.name
            )
        };
        Err(Failure::unexpected("route", outgoing.route, &expected))
    }

    /// Handles the end of a logged request. Returns `false` if it did not carry a task's result.
    pub(super) fn finish_result(&mut self, request: u64) -> bool {
        let Some(task) = self.entities.dispatcher.logging.remove(&request) else {
            return false;
        };
        let local = self.local_entities(task.ticket.address);
        if local.is_none_or(|entities| entities.is_valid(task.ticket.number)) {
            self.entities.dispatcher.unsettled.push(task);
        } else {
            self.entities.dispatcher.taken.remove(&task.ticket);
        }
        true
    }
}
