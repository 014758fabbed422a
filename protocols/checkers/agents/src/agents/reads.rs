//! Checks gets, scans and watches against what other clients were told. Each key is created once and
//! never changed, so its reads are linearizable if none misses it after any reply has shown it.
//! That rule covers scans and watches, which read many keys. The history of each key's gets and
//! writes also goes through the general checker, which compares the values.
//!
//! The agents here are key-value stores, and a *page* is one reply to a watch.

use super::availability::TRUE_ERRORS;
use super::clients::{Exchange, Request};
use chatroom_core::ErrorCode;
use chatroom_machine::{Duration, Instant};
use chatroom_replication_checker::kv::{Call, LINEARIZABLE, check_key, parse_operation};
use chatroom_sim::observer::Violation;
use chatroom_sim::sometimes::Sometimes;
use std::collections::BTreeMap;

/// Property: a watch reports every change to its keys, up to the revision that it names.
const NO_GAP: &str = "no-gap";

#[derive(Debug, Default)]
pub(super) struct Reads {
    /// The step and time at which a reply first showed each key, by agent and key.
    known: BTreeMap<(String, String), (u64, Instant)>,
    /// The revision that created each watched key, and the step of that reply, by agent and key.
    revisions: BTreeMap<(String, String), (u64, u64)>,
    pages: Vec<Page>,
    /// The operations on each key, by agent and key.
    calls: BTreeMap<(String, String), Vec<Call>>,
}

/// The reply to a watch from revision 0.
#[derive(Debug)]
struct Page {
    agent: String,
    prefix: String,
    through: u64,
    reply: String,
    step: u64,
}

impl Reads {
    pub(super) fn sent(&mut self, request: &Request) {
        // The reply to `commit` differs, so such a write stays unanswered.
        let line = request.line.strip_prefix("commit ");
        if let Some((key, operation)) = parse_operation(line.unwrap_or(&request.line)) {
            let calls = self.calls.entry((request.agent.clone(), key.into()));
            calls
                .or_default()
                .push(Call::unanswered(operation, request.step));
        }
    }

    /// Records the answer to an operation. Equal requests of the same step are interchangeable.
    fn complete_call(&mut self, exchange: &Exchange<'_>) {
        let request = &exchange.request;
        // A retry in a session repeats an answer without taking effect again.
        if exchange.reply.starts_with("error") || request.session.is_some() {
            return;
        }
        if let Some((key, operation)) = parse_operation(&request.line)
            && let Some(calls) = self.calls.get_mut(&(request.agent.clone(), key.into()))
            && let Some(call) = calls.iter_mut().find(|call| {
                call.called == request.step
                    && call.operation == operation
                    && call.returned.is_none()
            })
        {
            call.returned = Some((exchange.step, exchange.reply.into()));
        }
    }

    pub(super) fn check_end(&self, counts: &mut Sometimes) -> Result<(), Violation> {
        for ((agent, key), calls) in &self.calls {
            check_key(&format!("{key} of {agent}"), calls, counts)?;
        }
        Ok(())
    }

    /// Postpones the time from which a watch's reply is awaited, since a long poll may rightly stay
    /// unanswered: to the end of its wait or, if earlier, to when any client learned of a change to
    /// its keys.
    pub(super) fn allow_wait(&self, request: &mut Request) {
        if let ["wait", millis, "watch", _, prefix] = *request.words()
            && let Ok(millis) = millis.parse()
        {
            let changes = self
                .known
                .iter()
                .filter(|((agent, key), _)| *agent == request.agent && key.starts_with(prefix));
            let end = request.first_in_line + Duration::from_millis(millis);
            request.first_in_line = changes
                .map(|(_, (_, at))| *at)
                .fold(end, Instant::min)
                .max(request.first_in_line);
        }
    }

    pub(super) fn check(
        &mut self,
        exchange: &Exchange<'_>,
        counts: &mut Sometimes,
    ) -> Result<(), Violation> {
        let request = &exchange.request;
        let step = exchange.step;
        self.complete_call(exchange);
        if exchange.code() == Some(ErrorCode::Invalid) {
            // The requests are well-formed, so the server denies that the agent exists.
            return self
                .check_missed(exchange, |_| true)
                .map_err(|violation| Violation {
                    property: TRUE_ERRORS,
                    ..violation
                });
        }
        let shown = match (
            &*request.words(),
            &*exchange.reply.split(' ').collect::<Vec<_>>(),
        ) {
            (["cas", key, "-", _], ["ok"]) | (["get", key], ["value", ..]) => vec![*key],
            (["get", key], ["none"]) => return self.check_missed(exchange, |known| known == *key),
            (["scan"], ["pairs", count, "of", total, pairs @ ..]) => {
                counts.hit("shards were scanned");
                let keys: Vec<_> = pairs.iter().copied().step_by(2).collect();
                Violation::unless(count == total, LINEARIZABLE, exchange.steps(), || {
                    format!("{exchange}, which counts a key twice")
                })?;
                self.check_missed(exchange, |known| !keys.contains(&known))?;
                keys
            }
            (["commit", "put", key, _], ["revision", revision]) => {
                self.revisions.insert(
                    (exchange.request.agent.clone(), (*key).into()),
                    (revision.parse().unwrap_or_default(), step),
                );
                vec![*key]
            }
            (["wait", _, "watch", "0", prefix], ["changes", through, count, ..]) => {
                counts.hit(if *count == "0" {
                    "a watch expired"
                } else {
                    "a watch reported changes"
                });
                self.check_missed(exchange, |known| *count == "0" && known.starts_with(prefix))?;
                self.pages.push(Page {
                    agent: exchange.request.agent.clone(),
                    prefix: (*prefix).into(),
                    through: through.parse().unwrap_or(u64::MAX),
                    reply: exchange.reply.into(),
                    step,
                });
                Vec::new()
            }
            _ => return Ok(()),
        };
        for key in shown {
            self.known
                .entry((request.agent.clone(), key.into()))
                .or_insert((step, exchange.received));
        }
        self.check_pages()
    }

    fn check_missed(
        &self,
        exchange: &Exchange<'_>,
        is_missed: impl Fn(&str) -> bool,
    ) -> Result<(), Violation> {
        self.known
            .iter()
            .try_for_each(|((agent, key), &(since, _))| {
                let is_stale = *agent == exchange.request.agent
                    && since < exchange.request.step
                    && is_missed(key);
                Violation::unless(!is_stale, LINEARIZABLE, [since, exchange.step], || {
                    format!("{exchange}, though a client already knew of the key {key}")
                })
            })
    }

    /// Compares all pages with all writes, since a watcher may hear of a write before its author.
    fn check_pages(&self) -> Result<(), Violation> {
        for Page {
            agent,
            prefix,
            through,
            reply,
            step,
        } in &self.pages
        {
            let own = self.revisions.iter().filter(|((of, _), _)| of == agent);
            for ((_, key), (revision, written)) in own {
                let belongs = key.starts_with(prefix) && revision <= through;
                let is_listed = reply.contains(&format!(" {revision} put {key} "));
                Violation::unless(belongs == is_listed, NO_GAP, [*written, *step], || {
                    format!(
                        "a watch of {prefix} got {reply:?}, though revision {revision} wrote {key}"
                    )
                })?;
            }
        }
        Ok(())
    }
}
