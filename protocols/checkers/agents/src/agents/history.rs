//! Checks that what clients were told about payments stays true, whichever handler the servers run.
//!
//! The *wallet* is a test agent that makes payments and reports them to another, the *bank*.
//! Servers may run different releases of the wallet's handler.

use super::clients::Exchange;
use chatroom_sim::observer::Violation;
use std::collections::{BTreeMap, BTreeSet};

/// Property: the wallet and the bank list the same payments in the same order, each once: none that
/// was refused and, at the wallet, all that were acknowledged. The bank may lag behind.
const HISTORY: &str = "history";

#[derive(Debug, Default)]
pub(super) struct History {
    /// The longest list of payments that any client has read.
    longest: Vec<String>,
    /// The payments that clients know of, each with the event that first showed it.
    paid: BTreeMap<String, u64>,
    refused: BTreeSet<String>,
}

impl History {
    pub(super) fn check(&mut self, exchange: &Exchange<'_>) -> Result<(), Violation> {
        self.add(exchange).map_err(|contradiction| Violation {
            property: HISTORY,
            text: format!("{exchange}: {contradiction}"),
            events: exchange.steps().into(),
        })
    }

    fn add(&mut self, exchange: &Exchange<'_>) -> Result<(), String> {
        let words: Vec<_> = exchange.reply.split_whitespace().collect();
        let paid = match &*words {
            ["paid", ids @ ..] => ids,
            ["payments", ids @ ..] => {
                self.add_list(exchange, ids)?;
                ids
            }
            ["refused", id] => {
                self.refused.insert((*id).into());
                &[]
            }
            _ => return Ok(()),
        };
        for id in paid {
            self.paid.entry((*id).into()).or_insert(exchange.step);
        }
        match self.refused.iter().find(|id| self.paid.contains_key(*id)) {
            Some(id) => Err(format!("payment {id} was both refused and made")),
            None => Ok(()),
        }
    }

    fn add_list(&mut self, exchange: &Exchange<'_>, ids: &[&str]) -> Result<(), String> {
        let mut listed = BTreeSet::new();
        if let Some(id) = ids.iter().find(|id| !listed.insert(**id)) {
            return Err(format!("payment {id} was made twice"));
        }
        if let Some((new, old)) = ids.iter().zip(&self.longest).find(|(new, old)| new != old) {
            return Err(format!(
                "payment {new} stands where a client has seen {old}"
            ));
        }
        // The bank hears of a payment later than the payer.
        let mut known = self
            .paid
            .iter()
            .filter(|(_, step)| **step < exchange.request.step);
        if exchange.request.agent == "wallet"
            && let Some((id, _)) = known.find(|(id, _)| !listed.contains(id.as_str()))
        {
            return Err(format!("payment {id} was made, and is missing"));
        }
        let new = ids.iter().skip(self.longest.len());
        self.longest.extend(new.map(|id| (*id).into()));
        Ok(())
    }
}
