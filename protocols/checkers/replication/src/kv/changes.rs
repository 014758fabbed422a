//! Checks the changes that the key-value store returns for `watch`.

use super::checker::{Exchange, Finding};
use super::leases::Leases;
use chatroom_sim::sometimes::Sometimes;
use std::collections::BTreeMap;

/// Property: `watch` returns every revision of its range, and each has the same changes at all
/// servers, at all times.
pub const WATCH: &str = "watch";

#[derive(Clone, Debug, Default)]
pub(super) struct Changes {
    /// The changes of each revision that a client saw.
    revisions: BTreeMap<u64, String>,
}

impl Changes {
    /// Checks the reply to a `watch` of all keys. Clients attach the key `h7` to the lease with id
    /// 7, and so on, so the deletion of such a key shows that its lease has expired.
    pub(super) fn check(
        &mut self,
        exchange: &Exchange<'_>,
        leases: &mut Leases,
        sometimes: &mut Sometimes,
    ) -> Result<(), Finding> {
        let after = exchange
            .request
            .strip_prefix("watch ")
            .map(str::parse::<u64>);
        let (Some(Ok(after)), Some(page)) = (after, exchange.reply.strip_prefix("changes ")) else {
            return Ok(());
        };
        let mut words = page.split(' ');
        let next: u64 = words.next().and_then(|word| word.parse().ok()).unwrap_or(0);
        let mut words = words.skip(1);
        let mut seen = BTreeMap::<u64, String>::new();
        while let Some(Ok(revision)) = words.next().map(str::parse) {
            let kind = words.next();
            let key = words.next().unwrap_or_default();
            let value = (kind == Some("put")).then(|| words.next()).flatten();
            if let (None, Some(Ok(id))) = (value, key.strip_prefix('h').map(str::parse)) {
                leases.check_end(id, exchange.received, sometimes)?;
            }
            *seen.entry(revision).or_default() += &format!("{key}={value:?};");
        }
        if next < after || !seen.keys().copied().eq(after + 1..=next) {
            let seen = seen.keys();
            let why = format!("the changes after {after} up to {next} had the revisions {seen:?}");
            return Err(Finding::new(WATCH, why));
        }
        for (revision, changes) in seen {
            match self.revisions.insert(revision, changes.clone()) {
                Some(before) if before != changes => {
                    let why = format!("revision {revision} had {before} and then {changes}");
                    return Err(Finding::new(WATCH, why));
                }
                Some(_) => sometimes.hit("saw a revision again"),
                None => {}
            }
        }
        Ok(())
    }
}
