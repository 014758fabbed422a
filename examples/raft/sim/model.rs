//! What clients may expect of the store: each key is a register.

use chatroom_sim::linearizability::{Linearizability, Model, Reply, Request};

/// The value of one key.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct Register(Option<String>);

impl Model for Register {
    /// The value to write, or `None` to read.
    type Operation = Option<String>;
    /// The reply, without its id.
    type Output = String;

    fn apply(&mut self, write: &Option<String>) -> String {
        match (write, &self.0) {
            (None, None) => "none".into(),
            (None, Some(value)) => format!("value {value}"),
            (Some(_), _) => {
                self.0.clone_from(write);
                "ok".into()
            }
        }
    }
}

pub(super) fn checker() -> Linearizability<Register> {
    let request = |line: &str| match line.split(' ').collect::<Vec<_>>()[..] {
        ["get", key] => Request::Operation(key.into(), None),
        ["set", key, value] => Request::Operation(key.into(), Some(value.into())),
        _ => Request::Other,
    };
    let reply = |line: &str| match line.split(' ').next() {
        Some("ok" | "none" | "value") => Reply::Output(line.into()),
        Some("not-leader" | "busy") => Reply::Refused,
        Some("unknown") => Reply::Unknown,
        _ => Reply::Unreadable,
    };
    Linearizability::new(Register(None), request, reply).with_ids(|line| line.split_once(' '))
}
