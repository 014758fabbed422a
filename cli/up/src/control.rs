//! Performs the user's actions on the grid, and exports them as a plan for the simulator.

use crate::action::Action;
use crate::grid::{Grid, host};
use crate::lines::excerpt;
use crate::server::Status;
use crate::settings::Protocol;
use chatroom_machine::Duration as Span;
use chatroom_sim::names::Client;
use chatroom_sim::plan::{Change, Direction};
use chatroom_tls::Role;
use std::rc::Rc;
use std::time::Duration;

impl Grid {
    /// Performs an action.
    ///
    /// # Errors
    /// The reason why it is not possible now, as a sentence.
    pub(crate) fn perform(self: &Rc<Self>, action: &Action) -> Result<(), String> {
        if !self.may().contains(&action.what()) {
            return Err(format!("this page is not allowed to {}", action.what()));
        }
        match *action {
            Action::Kill(id) if self.is_watched() => self.send_command(id, "crash\n".into()),
            Action::Kill(id) => self.kill(id, false),
            Action::Restart(id) if self.status(id) == Status::Down => {
                self.start(id)
                    .map_err(|error| format!("server {id} can't be started: {error}"))?;
                self.report(Some(id), "done", "started");
                Ok(())
            }
            Action::Restart(id) => self.kill(id, true),
            Action::Stop(id) => self.pause(id, true),
            Action::Continue(id) => self.pause(id, false),
            Action::Cut(from, to) => {
                self.cut(from, to, true);
                Ok(())
            }
            Action::Repair(from, to) => {
                self.cut(from, to, false);
                Ok(())
            }
            Action::Lag { from, to, delay } => {
                self.lag(from, to, delay);
                Ok(())
            }
            Action::Say(id, ref text) => self.say(id, text),
            Action::Ask {
                server,
                ref agent,
                ref message,
            } => self.ask_agent(server, agent, message),
            Action::Propose(ref reconfiguration) => self.propose(reconfiguration),
            Action::Decide(number, applies) => self.decide(number, applies),
            Action::Traffic(is_on) => {
                self.set_traffic(is_on);
                Ok(())
            }
            Action::Heal => {
                self.heal();
                Ok(())
            }
        }
    }

    fn cut(&self, from: usize, to: usize, cuts: bool) {
        if self.direction(from, to).cut.replace(cuts) == cuts {
            return;
        }
        let (change, word) = if cuts {
            (Change::Cut(plan_direction(from, to)), "cut")
        } else {
            (Change::Mend(plan_direction(from, to)), "restored")
        };
        self.record_action(change);
        self.report(None, "done", &format!("{from} → {to} {word}"));
    }

    fn lag(&self, from: usize, to: usize, lag: Duration) {
        if self.direction(from, to).lag.replace(lag) == lag {
            return;
        }
        let span = Span::from_micros(lag.as_micros() as u64);
        self.record_action(Change::Lag(plan_direction(from, to), span));
        self.report(
            None,
            "done",
            &format!("{from} → {to} delayed by {} ms", lag.as_millis()),
        );
    }

    pub(crate) fn say(&self, id: usize, text: &str) -> Result<(), String> {
        let protocol = self.settings.protocol;
        let line = if protocol.is_chat() {
            format!("broadcast {text}\n")
        } else if protocol != Protocol::Paxos {
            if text.trim() == "crash" {
                return Err(format!(
                    "{text:?}: expected a request to the service; Kill ends a server"
                ));
            }
            format!("{text}\n")
        } else if text.contains(char::is_whitespace) {
            return Err(format!(
                "{text:?}: expected a single word, as this protocol requires"
            ));
        } else {
            let number = self.next_message.get();
            self.next_message.set(number + 1);
            format!("msg {number} {text}\n")
        };
        let needed = protocol.needed_role(&line);
        if needed == Role::Admin && !self.may().contains(&"kill") {
            return Err("this page is not allowed to kill".into());
        }
        let said = line.clone().into_bytes();
        self.send_command(id, line)?;
        if self.foreign().is_some() || protocol == Protocol::Paxos {
            self.remember_said(id, text);
        }
        if self.status(id) == Status::Stopped {
            self.servers.borrow_mut()[id]
                .waiting
                .push(excerpt(text, 40));
        }
        let client = Client {
            host: host(id),
            number: 0,
        };
        self.record_action(Change::Say(client, said));
        Ok(())
    }

    /// Sends a message to an agent through server `id`.
    pub(crate) fn ask_agent(&self, id: usize, agent: &str, message: &str) -> Result<(), String> {
        self.say(id, &format!("agent {agent}"))?;
        self.say(id, message)?;
        self.agents.borrow_mut().expect_request(id, message);
        Ok(())
    }

    fn heal(self: &Rc<Self>) {
        for from in 0..self.n() {
            for to in 0..self.n() {
                self.cut(from, to, false);
                self.lag(from, to, Duration::ZERO);
            }
            match self.status(from) {
                Status::Stopped => drop(self.pause(from, false)),
                Status::Down => self.start_or_report(from),
                Status::Starting | Status::Up => {}
            }
            // A server that was killed a moment ago may not have ended yet.
            let server = &mut self.servers.borrow_mut()[from];
            server.restarts |= server.is_killed;
        }
        self.report(None, "done", "all faults healed");
    }

    /// Returns the plan of the actions recorded so far, as text.
    pub(crate) async fn plan(&self) -> String {
        let mut plan = self.actions.borrow().plan(self.settings.servers);
        let protocol = self.settings.protocol;
        if protocol != Protocol::Chat {
            let name = protocol.word().to_owned();
            plan.notes.insert("protocol".into(), name);
        }
        self.for_shop(plan).await.to_string()
    }
}

fn plan_direction(from: usize, to: usize) -> Direction {
    Direction {
        from: host(from),
        to: host(to),
        both: false,
    }
}
