//! Checks reads that bypass the log: each shows a state that the agent has had, and a client's
//! states never go back.

use super::{Fault, History, KEPT, Reference, Request, ServerRun, check, echo};
use crate::agent::{BucketAddress, Origin};
use crate::directory::Agent;
use crate::event::Observed;
use crate::state::{self};
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_machine::Conn;

impl History {
    /// Saves a copy of the state before message `index` is handled, to check stale reads against.
    pub(super) fn keep_state(&mut self, index: u64) {
        if self.past.len() as u64 == KEPT {
            self.past.pop_front();
        }
        let settings = Arc::clone(&self.settings.1);
        self.past
            .push_back((index, settings, self.agent.duplicate()));
    }

    /// Returns the answer to a read, or `None` if its state is not kept.
    fn read(&self, spec: &Agent, at: &Observed) -> Option<Option<Vec<u8>>> {
        let (settings, mut agent) = if at.index == self.handled.len() as u64 {
            (&self.settings.1, self.agent.duplicate())
        } else {
            let (_, settings, agent) = self.past.iter().rfind(|past| past.0 == at.index)?;
            (settings, agent.duplicate())
        };
        if settings.kind != spec.settings.kind
            && let Some(upgraded) = spec.kind.upgrade(&*agent)
        {
            agent = upgraded.into();
        }
        let agent = Arc::get_mut(&mut agent)?;
        Some(state::read(
            spec,
            &spec.settings,
            crate::log_rules::LogRules::LATEST,
            agent,
            at,
            &at.message,
        ))
    }
}

impl ServerRun {
    /// Records which state a reply shows to its client, and checks that a local read is not older
    /// than the previous reply.
    pub(super) fn tell(&mut self, step: u64, request: &Request) -> Result<(), Fault> {
        let (Some((seen, is_read)), Some((name, address))) = (request.seen, &request.agent) else {
            return Ok(());
        };
        let told = self.told.insert((request.client, *address), seen);
        let (epoch, count) = told.unwrap_or(seen);
        let is_new = !is_read || epoch != seen.0 || count <= seen.1;
        check(is_new, Reference::READS, [request.step, step], || {
            let message = echo(&request.message);
            let index = seen.1;
            format!(
                "{message} shows {name} after {index} messages, to a client that has seen {count}"
            )
        })
    }
}

impl Reference {
    /// Computes the expected reply to a read that bypassed the log. The reply goes unchecked if the
    /// model lacks the state: it is too old, or from before the agent had local reads.
    pub(super) fn read(
        &mut self,
        step: u64,
        client: Conn,
        agent: &str,
        at: &Observed,
    ) -> Result<(), Fault> {
        let version = self.versions.get(&at.version);
        let directory = version
            .map(|(_, directory)| Arc::clone(directory))
            .unwrap_or_default();
        let Some(spec) = directory.find(agent).map(|index| &directory.agents[index]) else {
            return check(false, Self::AGREEMENT, [step], || {
                format!("{agent} is read by a table that nobody has decided")
            });
        };
        let address = BucketAddress {
            agent: spec.id,
            bucket: at.bucket,
        };
        let mut histories = self.buckets.get(&address).into_iter().flatten();
        let history = histories.find(|history| history.epoch == at.epoch);
        let length = history.map_or(0, |history| history.handled.len() as u64);
        check(at.index <= length, Self::AGREEMENT, [step], || {
            format!(
                "{agent} is read after {} messages, though it had only {length}",
                at.index
            )
        })?;
        let answer = match history {
            Some(history) => history.read(spec, at),
            None => History::new(at, spec).read(spec, at),
        };
        let author = (address, self.epochs(address));
        if let Some(answer) = answer
            && let Origin::Client {
                server,
                incarnation,
                request,
            } = at.sender.0
        {
            self.ask(step, client, &at.sender, agent, &at.message);
            let server_run = self.server_runs.get_mut(&(server, incarnation));
            if let Some(request) = server_run.and_then(|server_run| server_run.get(request)) {
                request.answers.push((author, answer));
                request.seen = Some(((at.epoch, at.index), true));
            }
        }
        Ok(())
    }
}
