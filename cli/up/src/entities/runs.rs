//! Collects the recent calls of entities. Each server remembers those that ran beside it.

use super::{Answer, Clients, at_once, unix_millis};
use crate::query::Parameters;
use chatroom_client::entities::Run;
use serde_json::{Value, json};
use std::cmp::Reverse;

/// How many calls the page shows in a list, and in a chain.
const LATEST: usize = 30;
const CHAIN: usize = 500;

/// Returns the newest runs of an entity, of a trace, or of all. It fails only if no server answers.
pub(super) fn recent(clients: &Clients, parameters: &Parameters) -> Answer {
    let entity_type = parameters.text("type")?;
    let key = parameters.text("key")?;
    let trace = parameters.text("trace")?;
    let answers = at_once(&clients.each, |client| {
        client.recent(entity_type, key, trace)
    });
    if answers.iter().all(Result::is_err)
        && let Some(Err(error)) = answers.first()
    {
        return Err(error.clone().into());
    }
    let mut runs: Vec<_> = answers.into_iter().flatten().flatten().collect();
    runs.sort_by_key(|run| Reverse(run.date));
    runs.truncate(if trace.is_empty() { LATEST } else { CHAIN });
    Ok(runs.iter().map(describe).collect())
}

fn describe(run: &Run) -> Value {
    let mut ids = run.traceparent.split('-').skip(1);
    json!({
        "date": run.date.map(unix_millis),
        "duration": run.duration.as_millis(),
        "type": run.entity_type,
        "key": run.key,
        "origin": run.origin,
        "handler": run.handler,
        "code": run.code,
        "reason": run.reason,
        "caller": run.caller,
        "trace": ids.next(),
        "parent": ids.next(),
        "span": run.span,
    })
}
