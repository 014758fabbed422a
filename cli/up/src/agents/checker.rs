//! Checks a running grid against the simulator's reference model: executing all messages in a
//! single order must produce every reply that clients got.

use chatroom_agents::{Address, AgentsEvent, Answer, Reference};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The maximum number of unanswered requests kept for quoting in a violation. At the limit, all are
/// dropped.
const MAX_OPEN: usize = 10_000;

#[derive(Debug)]
pub(super) struct Checker {
    reference: Reference,
    events: u64,
    /// The number of replies that matched the reference model.
    explained: u64,
    /// A description of each unanswered request, by its sender.
    open: BTreeMap<Address, String>,
    /// The name of the first violated property, and a description. Checking stops after it.
    violation: Option<(&'static str, String)>,
}

impl Checker {
    pub(super) const fn new(reference: Reference) -> Self {
        Self {
            reference,
            events: 0,
            explained: 0,
            open: BTreeMap::new(),
            violation: None,
        }
    }

    /// Handles the next event of the grid. Returns what is wrong if it is the first violation.
    pub(super) fn observe(&mut self, server: u32, event: &AgentsEvent) -> Option<&str> {
        if self.violation.is_some() {
            return None;
        }
        self.violation = self.check(server, event).err();
        self.violation.as_ref().map(|(_, text)| &**text)
    }

    fn check(&mut self, server: u32, event: &AgentsEvent) -> Result<(), (&'static str, String)> {
        self.events += 1;
        let expected = self.reference.observe(self.events, server, event);
        let expected = expected.map_err(|fault| (fault.property, fault.text))?;
        let show = |text: &[u8]| format!("{:?}", String::from_utf8_lossy(text));
        if let AgentsEvent::Asked {
            sender,
            agent,
            message,
            ..
        } = event
        {
            if self.open.len() >= MAX_OPEN {
                self.open.clear();
            }
            let asked = format!(" of {agent} to {}", show(message));
            self.open.insert(sender.clone(), asked);
        } else if let AgentsEvent::Answered { sender, text, .. } = event {
            let asked = self.open.remove(sender).unwrap_or_default();
            let Some(Answer::Text(texts)) = expected else {
                return Ok(());
            };
            if !texts.contains(text) {
                let texts: Vec<_> = texts.iter().map(|reply| show(reply)).collect();
                let got = show(text);
                let texts = texts.join(" or ");
                let text = format!(
                    "a client of server {server} got the answer {got}{asked}: expected {texts}"
                );
                return Err((Reference::ANSWERS, text));
            }
            self.explained += 1;
        }
        Ok(())
    }

    pub(super) const fn has_failed(&self) -> bool {
        self.violation.is_some()
    }

    pub(super) fn describe(&self) -> Value {
        json!({ "explained": self.explained, "violation": self.violation })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use chatroom_agents::Observed;
    use chatroom_agents_checker::agents::shop;
    use chatroom_machine::{Conn, Duration};

    #[test]
    fn an_answer_that_the_agent_would_not_give_is_wrong() {
        let mut checker = Checker::new(Reference::new(&shop(1), 1, false).unwrap());
        for (index, text) in [(0, "sales 0"), (1, "sales 7")] {
            // The next request of a client of server 0.
            let sender: Address = format!("0100010{}", index + 1).parse().unwrap();
            let client = Conn::new(0, 0);
            let message = b"sales".to_vec();
            let observed = Observed {
                epoch: 1,
                version: 0,
                bucket: 0,
                index,
                now: Duration::ZERO,
                port: "".into(),
                sender: sender.clone(),
                sent_in: 0,
                message: message.clone(),
                marks: Vec::new(),
            };
            for event in [
                AgentsEvent::Asked {
                    client,
                    sender: sender.clone(),
                    agent: "till".into(),
                    message,
                },
                AgentsEvent::Handled {
                    agent: "till".into(),
                    shard: 0,
                    observed,
                },
                AgentsEvent::Answered {
                    client,
                    sender,
                    is_error: false,
                    text: text.into(),
                },
            ] {
                checker.observe(0, &event);
            }
        }
        let text = r#"a client of server 0 got the answer "sales 7" of till to "sales": expected "sales 0""#;
        let expected = json!({ "explained": 1, "violation": ["answers", text] });
        assert_eq!(checker.describe(), expected);
    }
}
