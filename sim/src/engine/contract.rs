//! Reports breaches of the contract between a machine and its driver.

use super::{Flow, Run};
use crate::observer::Violation;
use chatroom_machine::{Breach, Rule};

/// Returns the property that a breach is reported as. Related rules share a name.
pub(super) const fn property(rule: Rule) -> &'static str {
    let handles = matches!(
        rule,
        Rule::DeadHandle | Rule::SlotInUse | Rule::GenerationReused | Rule::SlotsNotDense
    );
    if handles {
        "bad-handle"
    } else if matches!(rule, Rule::ValidCallRefused) {
        "misuse"
    } else {
        rule.name()
    }
}

/// Converts a breach of the contract between a state machine and its driver into a violation.
/// `whose` names the host in the violation's text.
#[must_use]
pub fn violation(whose: &str, breach: &Breach) -> Violation {
    Violation {
        property: property(breach.rule),
        text: format!("{whose}: {}", breach.detail),
        events: Vec::new(),
    }
}

impl Run<'_> {
    /// Ends the run if a call on a host's machine, or its output, broke the contract.
    pub(super) fn check_contract(&self, host: usize) -> Flow {
        let machine = self.machines[host].as_ref();
        match machine.and_then(|machine| machine.breaches().first()) {
            None => Ok(()),
            Some(breach) => self.report_breach(host, breach),
        }
    }

    #[cold]
    fn report_breach(&self, host: usize, breach: &Breach) -> Flow {
        let found = violation(&format!("host {host}"), breach);
        self.fail(found.property, found.text)
    }
}
