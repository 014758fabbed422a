//! Checks that the requests of one connection take effect in order. To the check of linearizability
//! they are concurrent.

use super::checker::{Exchange, Finding};
use chatroom_sim::sometimes::Sometimes;
use std::collections::BTreeMap;

/// Property: a read sees its connection's earlier writes, and none of the later ones.
pub(super) const ORDER: &str = "order";
/// A key with this prefix is used by a single pipeline of requests.
pub(super) const PREFIX: &str = "pipeline";

#[derive(Clone, Debug, Default)]
pub(super) struct Pipelines {
    /// The last value that was written to each key, or `None` once a write had an error.
    values: BTreeMap<String, Option<String>>,
}

impl Pipelines {
    pub(super) fn check(
        &mut self,
        exchange: &Exchange<'_>,
        sometimes: &mut Sometimes,
    ) -> Result<(), Finding> {
        let Exchange { request, reply, .. } = *exchange;
        let is_error = reply.starts_with("error");
        match request.split(' ').collect::<Vec<_>>()[..] {
            ["put", key, value] if key.starts_with(PREFIX) => {
                let is_known = !is_error && self.values.get(key).is_none_or(Option::is_some);
                self.values
                    .insert(key.into(), is_known.then(|| value.into()));
            }
            ["get", key] if !is_error => {
                if let Some(Some(value)) = self.values.get(key) {
                    sometimes.hit("read within a pipeline");
                    if reply.strip_prefix("value ") != Some(value) {
                        let why =
                            format!("{request:?} got {reply:?} right after the put of {value}");
                        return Err(Finding::new(ORDER, why));
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }
}
