//! Turns the gateway's questions to the application's hook into tasks for the pool.

use crate::connection::ConnectionId;
use crate::http::Reply;
use crate::pool::Claim;
use crate::task::Task;
use chatroom_entity_protocol::{
    self as protocol, Code, Effect, Invocation, Lineage, Origin, Report, TaskId,
};
use std::collections::BTreeMap;

/// Stands for the gateway in a [`Claim`]. No connection has this id.
pub(crate) const GATEWAY: ConnectionId = 0;

/// The open questions, whose number the gateway bounds.
#[derive(Default)]
pub(crate) struct Questions {
    replies: BTreeMap<TaskId, Reply>,
    last_number: u64,
}

impl Questions {
    pub(crate) fn add(&mut self, request: &str, reply: Reply) -> (Claim, Task) {
        self.last_number += 1;
        let claim = Claim {
            connection: GATEWAY,
            number: TaskId(self.last_number),
        };
        let task = protocol::Task {
            entity_type: "",
            key: "",
            id: &claim.number.to_string(),
            time: 0,
            crashes: 0,
            origin: Origin::Authorize,
            invocation: Invocation {
                handler: "authorize",
                arguments: request,
            },
            state: "",
            lineage: Lineage::default(),
            date: None,
        };
        self.replies.insert(claim.number, reply);
        let task = Task::parse(&task.to_string()).expect("it was just encoded");
        (claim, task)
    }

    /// Returns the claims of the questions whose HTTP clients no longer wait.
    pub(crate) fn unwanted(&self) -> impl Iterator<Item = Claim> {
        let unwanted = self.replies.iter().filter(|(_, reply)| !reply.is_wanted());
        unwanted.map(|(&number, _)| Claim {
            connection: GATEWAY,
            number,
        })
    }

    /// Passes the hook's result on. Without one, the gateway admits nobody.
    pub(crate) fn answer(&mut self, number: TaskId, report: Report<'_>) {
        if let Some(reply) = self.replies.remove(&number)
            && let Report::Done { effects } = report
        {
            match Effect::parse_all(effects).as_deref() {
                Ok([Effect::Return(result)]) => reply.send(*result),
                _ => {
                    let why = "expected `return` as the only effect";
                    reply.send(protocol::Outcome::Error(Code::Failed, why));
                }
            }
        }
    }
}
