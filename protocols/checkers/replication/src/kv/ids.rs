//! Checks that session, lease, restore and revision ids are never reused, even after all servers
//! have lost their state and begun a new history.

use super::checker::{Exchange, Finding};
use chatroom_sim::sometimes::Sometimes;
use std::collections::BTreeMap;

/// Property: session, lease and restore ids are unique. After all servers have lost their state, no
/// revision is reused, and ids from before the loss are refused.
pub const UNIQUE: &str = "unique";

/// Maps each id, as (kind, number), to the index of the history that issued it.
#[derive(Clone, Debug, Default)]
pub(super) struct Ids(BTreeMap<(&'static str, u64), usize>);

/// Returns the id in a reply.
fn issued(reply: &str) -> Option<(&'static str, u64)> {
    let mut words = reply.split(' ');
    let kind = match words.next()? {
        "session" => "session",
        "lease" => "lease",
        "restore" => "restoration",
        "revision" | "changes" => "revision",
        _ => return None,
    };
    Some((kind, words.next()?.parse().ok()?))
}

/// Returns the id that a request relies on.
pub(super) fn used(request: &str) -> Option<(&'static str, u64)> {
    let mut words = request.split(' ');
    let (kind, id) = match words.next()? {
        "renew" | "revoke" | "hold" => ("lease", words.next()?),
        "restore" => ("restoration", words.next()?),
        "watch" => ("revision", words.next()?),
        // Reads ignore their session.
        _ if matches!(words.nth(1), Some("get" | "scan" | "watch")) => return None,
        first => ("session", first.strip_prefix('@')?),
    };
    Some((kind, id.parse().ok()?))
}

impl Ids {
    pub(super) fn check(
        &mut self,
        exchange: &Exchange<'_>,
        sometimes: &mut Sometimes,
    ) -> Result<(), Finding> {
        let Exchange {
            request,
            reply,
            history,
            ..
        } = *exchange;
        if let Some((kind, id)) = used(request)
            && self
                .0
                .get(&(kind, id))
                .is_some_and(|issuer| *issuer != history)
        {
            if !reply.starts_with("error") {
                let why =
                    format!("{request:?} got {reply:?}, but {kind} {id} is of an earlier history");
                return Err(Finding::new(UNIQUE, why));
            }
            sometimes.hit("refused an id of an earlier history");
        }
        if let Some((kind, id)) = issued(reply)
            && let Some(issuer) = self.0.insert((kind, id), history)
        {
            let may_repeat = kind == "revision" || request.starts_with('@');
            if issuer != history || !may_repeat {
                return Err(Finding::new(
                    UNIQUE,
                    format!("{kind} {id} was issued twice"),
                ));
            }
        }
        Ok(())
    }
}
