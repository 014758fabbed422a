//! Runs the code of agents: catches its panics, records which function is running, and holds the
//! operator's decisions about faulty agents.
//!
//! An agent's code may be the user's own.

use crate::agent_types;
use chatroom_agents::{AgentType, Composition, Supervisor};
use chatroom_host::failure::Failure;
use chatroom_host::parts::{self, guard};
use clap::Args;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The options that bring a grid back despite a faulty agent.
#[derive(Clone, Debug, Args)]
pub(crate) struct Recovery {
    /// Suspend an agent that hangs, so that none of its code runs (--protocol agents only).
    ///
    /// The server keeps the agent's data, returns errors to the agent's clients, and runs all other
    /// agents. The agent can then be fixed or deleted. May be repeated.
    #[arg(
        id = "suspend-agent",
        long = "suspend-agent",
        env = "CHATROOM_SUSPEND_AGENT",
        value_name = "NAME",
        value_delimiter = ',',
        help_heading = "Recovery"
    )]
    suspended: Vec<String>,
    /// Start even if replaying this agent's stored log gives different results from those that the
    /// agent originally produced (--protocol agents only).
    ///
    /// The agent's state may then contradict replies and messages that it has already sent. May be
    /// repeated.
    #[arg(
        id = "accept-replay",
        long = "accept-replay",
        env = "CHATROOM_ACCEPT_REPLAY",
        value_name = "NAME",
        value_delimiter = ',',
        help_heading = "Recovery"
    )]
    accepted: Vec<String>,
}

impl Recovery {
    /// Returns each given option with its agent.
    pub(crate) fn given(&self) -> impl Iterator<Item = (&'static str, &String)> {
        let suspended = self.suspended.iter().map(|name| ("--suspend-agent", name));
        suspended.chain(self.accepted.iter().map(|name| ("--accept-replay", name)))
    }

    /// Rejects names that would have no effect, so that a typo does not look like a failed
    /// recovery.
    pub(crate) fn check(&self, composition: &Composition) -> Result<(), Failure> {
        for (option, name) in self.given() {
            let agents = composition.clone().without_groups().agents;
            let known: Vec<_> = agents.iter().map(|agent| &*agent.name).collect();
            if known.contains(&name.as_str()) {
                continue;
            }
            if composition.agents.iter().any(|agent| agent.name == *name) {
                return Err(Failure::usage(
                    format!("{option} {name}: the option does not apply to a group agent"),
                    "to run without a group agent, remove it from the grid's file",
                ));
            }
            return Err(Failure::usage(
                format!(
                    "{option} {name}: the grid's file has no such agent: expected {}",
                    known.join(", ")
                ),
                "remove the option if the agent was deleted; otherwise use the file that was last applied",
            ));
        }
        Ok(())
    }

    /// Wraps the agent types so that their panics are caught and the recovery options apply. Calls
    /// into custom types are also recorded in `calls`, for the watchdog.
    pub(crate) fn supervise(
        &self,
        types: &[AgentType],
        calls: Option<&'static Calls>,
    ) -> Vec<AgentType> {
        // `AgentType` is `Copy`, so it needs a `'static` reference to its supervisor.
        let leak = |calls| -> &'static dyn Supervisor {
            let recovery = self.clone();
            Box::leak(Box::new(ProcessSupervisor { recovery, calls }))
        };
        let recording = leak(calls);
        let plain = leak(None);
        let (own, built_in) = types.split_at(agent_types::count_custom(types));
        let own = own.iter().map(|kind| kind.supervised(recording));
        own.chain(built_in.iter().map(|kind| kind.supervised(plain)))
            .collect()
    }
}

struct ProcessSupervisor {
    recovery: Recovery,
    calls: Option<&'static Calls>,
}

impl Supervisor for ProcessSupervisor {
    fn call(&self, agent: &str, function: &'static str, code: &mut dyn FnMut()) -> bool {
        match self.calls {
            Some(calls) => calls.record(agent, function, || guard(code)),
            None => guard(code),
        }
    }

    fn is_suspended(&self, agent: &str) -> bool {
        self.recovery.suspended.iter().any(|name| name == agent)
    }

    fn accepts_replay(&self, agent: &str) -> bool {
        self.recovery.accepted.iter().any(|name| name == agent)
    }
}

/// One call into an agent's code.
#[derive(Debug, Default)]
struct Call {
    number: u64,
    agent: String,
    function: &'static str,
    /// The agent that is sending a message to `agent`, if this call is nested in a call into that
    /// sender.
    sender: Option<String>,
}

impl Call {
    fn describe(&self) -> parts::Call {
        let Self {
            agent, function, ..
        } = self;
        let remedy = match &self.sender {
            Some(sender) => format!(
                "--suspend-agent {agent},{sender} because the log of {sender} has the message, then fix {agent}"
            ),
            None => format!("--suspend-agent {agent}, then fix or delete the agent"),
        };
        parts::Call {
            number: self.number,
            report: format!("agent {agent} hangs in `{function}`, which blocks this server"),
            remedy: format!(
                "restart all servers with {remedy}: see docs/operating/recovery.md in Chatroom's source"
            ),
        }
    }
}

/// The latest call of a server into an agent's code, for the watchdog to sample. Recording one
/// takes an uncontended lock, but no clock reading or system call.
#[derive(Debug, Default)]
pub(crate) struct Calls {
    latest: Mutex<Call>,
    is_running: AtomicBool,
}

impl Calls {
    fn latest(&self) -> MutexGuard<'_, Call> {
        self.latest.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs `code`, and marks `function` of `agent` as running meanwhile. `code` must not unwind.
    pub(crate) fn record<T>(
        &self,
        agent: &str,
        function: &'static str,
        code: impl FnOnce() -> T,
    ) -> T {
        let mut latest = self.latest();
        latest.number += 1;
        latest.function = function;
        let is_nested = self.is_running.swap(true, Relaxed);
        latest.sender = (is_nested && latest.agent != agent).then(|| latest.agent.clone());
        agent.clone_into(&mut latest.agent);
        drop(latest);
        let result = code();
        self.is_running.store(is_nested, Relaxed);
        result
    }

    /// Returns the call that began last, if it or a call around it has not returned yet.
    pub(crate) fn running(&self) -> Option<parts::Call> {
        self.is_running
            .load(Relaxed)
            .then(|| self.latest().describe())
    }
}
