//! Reconfigures running agents from the web UI. The steps are previewed first, as by
//! `chatroom grid plan`.

use super::proposal::{Proposal, Reconfiguration, Stage};
use crate::grid::{Grid, host};
use crate::history::FRAME;
use crate::lines::next_line;
use crate::server::Status;
use chatroom_core::MASTERS;
use chatroom_sim::names::Client;
use chatroom_sim::plan::Change;
use smol::Timer;
use smol::future::or;
use smol::io::{AsyncWriteExt, BufReader};
use std::io;
use std::rc::Rc;
use std::time::Duration;

/// The timeout for a server's reply. It is longer than the server's own request timeout.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of the simulated client that reconfigures agents in an exported plan, the script with
/// which the simulator repeats the user's actions.
const OPERATOR: u8 = 3;

impl Grid {
    /// Asks a server for the steps of a reconfiguration, without applying it.
    pub(crate) fn propose(
        self: &Rc<Self>,
        reconfiguration: &Reconfiguration,
    ) -> Result<(), String> {
        let agents = &mut *self.agents.borrow_mut();
        let table = agents
            .table()
            .ok_or("no server has shown its table of agents")?;
        let (goal, what) = reconfiguration.applied_to(table)?;
        let id = self.any_server()?;
        let orders = goal.to_orders();
        let version = table.version();
        let number = agents.proposal.as_ref().map_or(1, |last| last.number + 1);
        let grid = Rc::clone(self);
        let lines = format!("{orders}@grid plan\n");
        agents.proposal = Some(Proposal {
            number,
            what,
            orders,
            version,
            ..Proposal::default()
        });
        self.spawn(async move {
            let answer = grid.send_operator_commands(id, &lines).await;
            grid.update(number, |proposal| match answer {
                Ok((_, steps)) => (proposal.stage, proposal.steps) = (Stage::Planned, steps),
                Err(why) => (proposal.stage, proposal.notes) = (Stage::Refused, why),
            });
        });
        Ok(())
    }

    /// Applies the proposal with this number, or cancels it if `applies` is false. Fails unless it
    /// is the latest one, and is previewed but undecided.
    pub(crate) fn decide(self: &Rc<Self>, number: u64, applies: bool) -> Result<(), String> {
        let proposal = &mut self.agents.borrow_mut().proposal;
        let is_open = |proposal: &&mut Proposal| {
            proposal.number == number && proposal.stage == Stage::Planned
        };
        let proposal = proposal.as_mut().filter(is_open);
        let proposal = proposal.ok_or_else(|| format!("change {number} waits for no decision"))?;
        if !applies {
            proposal.stage = Stage::Cancelled;
            return Ok(());
        }
        let id = self.any_server()?;
        proposal.stage = Stage::Running;
        let client = Client {
            host: host(id),
            number: OPERATOR,
        };
        // The exported plan names no table version, because shrinking a plan changes the versions.
        let planned = format!("{}@grid apply\n", proposal.orders);
        self.record_action(Change::Open(client, MASTERS));
        self.record_action(Change::Say(client, planned.into()));
        self.report(None, "done", &proposal.what);
        let lines = format!("{}@grid apply {}\n", proposal.orders, proposal.version);
        self.spawn(Rc::clone(self).carry_out(number, id, lines));
        Ok(())
    }

    async fn carry_out(self: Rc<Self>, number: u64, id: usize, lines: String) {
        let outdated = || vec!["another reconfiguration was applied first".to_owned()];
        let applied = self.send_operator_commands(id, &lines).await;
        let applied = match applied
            .and_then(|(versions, _)| versions.first().copied().ok_or_else(outdated))
        {
            Ok(version) => version,
            Err(why) => {
                self.update(number, |proposal| {
                    (proposal.stage, proposal.notes) = (Stage::Refused, why)
                });
                return;
            }
        };
        loop {
            Timer::after(FRAME).await;
            let answer = match self.any_server() {
                Ok(id) => self.send_operator_commands(id, "@grid show\n").await,
                Err(why) => Err(vec![why]),
            };
            let (versions, waits) = answer.unwrap_or_else(|why| (Vec::new(), why));
            let is_done = versions.get(1).is_some_and(|settled| *settled > applied);
            let stage = if is_done { Stage::Done } else { Stage::Running };
            if !self.update(number, |proposal| {
                (proposal.stage, proposal.notes) = (stage, waits)
            }) || is_done
            {
                return;
            }
        }
    }

    /// Calls `change` on the current proposal if it has this number. Returns whether it has.
    fn update(&self, number: u64, change: impl FnOnce(&mut Proposal)) -> bool {
        let proposal = &mut self.agents.borrow_mut().proposal;
        let proposal = proposal
            .as_mut()
            .filter(|proposal| proposal.number == number);
        proposal.map(change).is_some()
    }

    /// Returns a server that is up, and ready if any is.
    fn any_server(&self) -> Result<usize, String> {
        let servers = self.servers.borrow();
        let up = (0..self.n()).filter(|id| servers[*id].status == Status::Up);
        let best = up.min_by_key(|id| servers[*id].unready.is_some());
        best.ok_or_else(|| "no server is up".into())
    }

    /// Sends operator commands to a server, whose reply has tab-separated fields. Returns the
    /// numbers in the first field and the remaining fields, or the error messages.
    async fn send_operator_commands(
        &self,
        id: usize,
        lines: &str,
    ) -> Result<(Vec<u64>, Vec<String>), Vec<String>> {
        let exchange = async {
            let (reads, mut writes) = self.connect(id).await?;
            writes.write_all(lines.as_bytes()).await?;
            writes.flush().await?;
            let mut line = Vec::new();
            if next_line(&mut BufReader::new(reads), &mut line).await? {
                Ok(String::from_utf8_lossy(&line).into_owned())
            } else {
                Err(io::ErrorKind::UnexpectedEof.into())
            }
        };
        let late = async {
            Timer::after(REPLY_TIMEOUT).await;
            Err(io::Error::from(io::ErrorKind::TimedOut))
        };
        let answer = or(exchange, late).await;
        let answer =
            answer.map_err(|error| vec![format!("server {id} did not answer: {error}")])?;
        let parts = |text: &str| text.split('\t').map(str::to_owned).collect::<Vec<_>>();
        if let Some(why) = answer.strip_prefix("error ") {
            return Err(parts(why));
        }
        let mut parts = parts(&answer);
        let head = parts.remove(0);
        let numbers = head.split(' ').filter_map(|word| word.parse().ok());
        Ok((numbers.collect(), parts))
    }
}
