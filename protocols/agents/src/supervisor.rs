//! The hook through which a program handles agents that panic, hang or fail to replay their log.

use core::panic::RefUnwindSafe;

/// Runs the code of agents, and knows what the operator has decided about faulty ones.
///
/// Catching a panic or noticing a hang takes `std`, so the program provides this through
/// [`AgentType::supervised`](crate::AgentType::supervised).
pub trait Supervisor: Sync + RefUnwindSafe {
    /// Runs `code`, which calls `function` of the agent named `agent`. Returns `false` if it
    /// panicked. Calls can nest: a receiver's `key` runs within its sender's `send`.
    fn call(&self, agent: &str, function: &'static str, code: &mut dyn FnMut()) -> bool;

    /// Returns whether this server must keep the agent's data without running its handler.
    fn is_suspended(&self, agent: &str) -> bool {
        let _ = agent;
        false
    }

    /// Returns whether the agent may continue even if replaying its stored log gives different
    /// results than it gave the first time.
    fn accepts_replay(&self, agent: &str) -> bool {
        let _ = agent;
        false
    }
}
