//! Builds the effects that have many fields, so that a test names those that matter to it.

use alloc::string::ToString;
use chatroom_entity_protocol::job::Policy;
use chatroom_entity_protocol::{Effect, Invocation};
use chatroom_machine::Duration;
use core::fmt;

/// A send or the start of a background task. Its text has `|` for each tab.
#[derive(Clone, Copy)]
pub(super) struct Request<'a> {
    /// The route and key of a send.
    receiver: Option<(&'a str, &'a str)>,
    invocation: Invocation<'a>,
    name: &'a str,
    delay: Duration,
    timeout: Option<Duration>,
    policy: Policy,
    callback: Option<Invocation<'a>>,
}

/// Starts a background task that has one attempt and runs alone.
pub(super) fn start(function: &str) -> Request<'_> {
    Request {
        receiver: None,
        invocation: without_arguments(function),
        name: "",
        delay: Duration::ZERO,
        timeout: None,
        policy: Policy {
            attempts: 1,
            timeout: 9,
            backoff: 0,
            concurrency: 1,
        },
        callback: None,
    }
}

pub(super) fn send<'a>(route: &'a str, key: &'a str, handler: &'a str) -> Request<'a> {
    Request {
        receiver: Some((route, key)),
        ..start(handler)
    }
}

impl<'a> Request<'a> {
    pub(super) fn name(mut self, name: &'a str) -> Self {
        self.name = name;
        self
    }

    pub(super) fn arguments(mut self, json: &'a str) -> Self {
        self.invocation.arguments = json;
        self
    }

    pub(super) fn delay(mut self, delay: Duration) -> Self {
        self.delay = delay;
        self
    }

    pub(super) fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    pub(super) fn attempts(mut self, attempts: u64) -> Self {
        self.policy.attempts = attempts;
        self
    }

    pub(super) fn backoff(mut self, backoff: Duration) -> Self {
        self.policy.backoff = millis(backoff);
        self
    }

    pub(super) fn concurrency(mut self, concurrency: u64) -> Self {
        self.policy.concurrency = concurrency;
        self
    }

    pub(super) fn then(mut self, handler: &'a str) -> Self {
        self.callback = Some(without_arguments(handler));
        self
    }
}

impl fmt::Display for Request<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            name,
            invocation,
            callback,
            mut policy,
            ..
        } = *self;
        let delay = millis(self.delay);
        let timeout = self.timeout.map(millis);
        policy.timeout = timeout.unwrap_or(policy.timeout);
        let effect = match self.receiver {
            Some((route, key)) => Effect::Post {
                name,
                delay,
                timeout,
                route,
                key,
                invocation,
                callback,
            },
            None => Effect::Start {
                name,
                delay,
                policy,
                invocation,
                callback,
            },
        };
        f.write_str(&effect.to_string().replace('\t', "|"))
    }
}

fn without_arguments(handler: &str) -> Invocation<'_> {
    Invocation {
        handler,
        arguments: "{}",
    }
}

fn millis(time: Duration) -> u64 {
    time.as_micros() / 1_000
}
