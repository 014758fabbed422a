//! Generates clients that repeat their requests in sessions, while shards split and merge.

use super::{Scenario, Script};
use chatroom_sim::generate::{MS, WARM_UP};
use chatroom_sim::names::Client;
use chatroom_sim::plan::Change;
use chatroom_sim::random::Choice;

/// The number of the client that reshards the agents. Each client with a higher number opens one
/// session.
const OPERATOR: u8 = 2;
/// A number of sessions that exceeds what a group holds with the simulator's limits.
const CROWD: usize = 70;

impl Script {
    pub(super) fn add_retries(&mut self, choice: Choice) {
        self.note("recall", "session");
        for (number, agent) in (OPERATOR + 1..).zip(["tally", "tally", "tally", "store"]) {
            let choice = choice.on("session").at(number.into());
            let opener = Client {
                host: self.host(choice),
                number,
            };
            let lines = format!("agent {agent}\n@grid session\n");
            self.push(WARM_UP * 3 / 4, Change::Say(opener, lines.into()));
            self.add_session_requests(opener, agent, choice);
        }
        if choice.on("has a crowd").chance(300) {
            let choice = choice.on("crowd");
            self.say(
                self.moment(choice),
                choice,
                "tally",
                &["@grid session"; CROWD].join("\n"),
            );
        }
        for change in 0..choice.on("changes").below(3) {
            let choice = choice.on("change").at(change);
            let mut wanted = Scenario::Retries.composition(&self.plan);
            for agent in &mut wanted.agents {
                agent.shards = agent
                    .shards
                    .map(|_| choice.on("shards").between(1, 4) as u32);
            }
            let operator = Client {
                host: self.host(choice),
                number: OPERATOR,
            };
            let at = choice.between(WARM_UP, self.plan.phases.heal.as_micros());
            self.push(
                at,
                Change::Say(operator, (wanted.to_orders() + "@grid apply\n").into()),
            );
        }
    }

    /// Sends each request several times through any servers. Some copies arrive after the session's
    /// next request, as if they had been delayed.
    fn add_session_requests(&mut self, opener: Client, agent: &'static str, choice: Choice) {
        let count = choice.on("count").between(2, 8);
        let mut times: Vec<_> = (1..=count)
            .map(|number| self.moment(choice.at(number)))
            .collect();
        times.sort_unstable();
        for (number, first) in (1..).zip(times) {
            let choice = choice.at(number);
            let key = format!("k{}-{number}", opener.number);
            let message = match (agent, choice.on("kind").below(4)) {
                ("store", _) => format!("cas {key} - 1"),
                (_, 0) => format!("add-slowly {key}"),
                (_, 1) => format!("add-silently {key}"),
                _ => format!("add {key}"),
            };
            let line = format!("@grid once {{session {opener}}} {number} {message}");
            let soon = first + choice.on("soon").below(400 * MS);
            let late = self.moment(choice.on("late")).max(soon);
            for (attempt, at) in (0..).zip([first, soon, late]) {
                self.say(at, choice.at(attempt), agent, &line);
            }
            if agent == "tally" {
                self.say(late + 100 * MS, choice, agent, &format!("tally {key}"));
            }
        }
    }
}
