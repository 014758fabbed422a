//! Records the user's actions as a plan: a timed script of faults and requests for the simulator.

use chatroom_machine::{Duration, Instant, ListenerId};
use chatroom_sim::names::Client;
use chatroom_sim::plan::{Change, Phases, Plan};

/// The listener for clients.
const MASTERS: ListenerId = ListenerId(1);
/// The time that a client needs to connect after its server has started.
const CONNECT: Duration = Duration::from_millis(10);
/// The time after the last action for the grid to recover, and to be checked.
const REST: Duration = Duration::from_millis(3_500);
/// The maximum number of recorded actions. A plan holds 200,000 events, and some actions become
/// two.
const MAX_ACTIONS: usize = 90_000;

/// The recorded actions, each with its time since the start in microseconds.
#[derive(Debug, Default)]
pub(crate) struct ActionLog {
    changes: Vec<(u64, Change)>,
}

impl ActionLog {
    /// Records an action. Returns false if there is no room for it.
    pub(crate) fn push(&mut self, at: std::time::Duration, change: Change) -> bool {
        let room = self.changes.len() < MAX_ACTIONS;
        if room {
            self.changes.push((at.as_micros() as u64, change));
        }
        room
    }

    /// Returns the plan for `hosts` servers. Each has a simulated client that repeats what the UI
    /// sent.
    pub(crate) fn plan(&self, hosts: u16) -> Plan {
        let moment = |micros| Instant::ZERO + Duration::from_micros(micros);
        let is_fault = |change: &Change| {
            !matches!(
                change,
                Change::Start(_) | Change::Open(..) | Change::Say(..)
            )
        };
        let faults = || self.changes.iter().filter(|(_, change)| is_fault(change));
        let last = moment(self.changes.last().map_or(0, |(at, _)| *at) + 100_000);
        let mut plan = Plan::new(1, hosts, last + REST);
        plan.phases = Phases {
            warm_up: faults().next().map_or(last, |(at, _)| moment(*at)),
            trouble: last,
            heal: last,
            end: last + REST,
        };
        for (at, change) in &self.changes {
            plan.push(moment(*at), change.clone());
            if let Change::Start(host) = change {
                let client = Client {
                    host: *host,
                    number: 0,
                };
                plan.push(moment(*at) + CONNECT, Change::Open(client, MASTERS));
            }
        }
        plan
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use chatroom_sim::names::Host;
    use chatroom_sim::plan::CrashMode;
    use std::time::Duration as Time;

    #[test]
    fn recorded_actions_form_a_valid_plan() {
        let mut actions = ActionLog::default();
        let client = Client {
            host: Host(1),
            number: 0,
        };
        actions.push(Time::ZERO, Change::Start(Host(0)));
        actions.push(Time::from_millis(1), Change::Start(Host(1)));
        actions.push(
            Time::from_secs(1),
            Change::Say(client, b"broadcast caf\xc3\xa9\n".into()),
        );
        actions.push(Time::from_secs(2), Change::Kill(Host(0), CrashMode::Fin));
        let plan = actions.plan(2);
        let text = plan.to_string();
        for line in [
            "warm-up 2000000",
            "at 11000 open 1/0 1",
            "at 1000000 say 1/0 \"broadcast caf\\xc3\\xa9\\n\"",
            "at 2000000 kill 0 fin",
        ] {
            assert!(
                text.lines().any(|each| each == line),
                "{line} is not in\n{text}"
            );
        }
        assert_eq!(Plan::parse(text.as_bytes()).unwrap().to_string(), text);
    }
}
