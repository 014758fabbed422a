//! Changes of running agents from the page: their steps are shown first, as by `chatroom grid plan`.

use super::proposal::{Proposal, Stage, Wish};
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

/// How long a server may take for an answer. It gives up a request earlier.
const ANSWER: Duration = Duration::from_secs(60);
/// The client of a plan that changes agents.
const OPERATOR: u8 = 3;

impl Grid {
    /// Asks the grid for the steps to what is wished.
    pub(crate) fn propose(self: &Rc<Self>, wish: &Wish) -> Result<(), String> {
        let it = &mut *self.composed.borrow_mut();
        let table = it
            .table()
            .ok_or("no server has shown its table of agents")?;
        let (goal, what) = wish.applied_to(table)?;
        let (id, orders, version) = (self.any_server()?, goal.to_orders(), table.version());
        let number = it.proposal.as_ref().map_or(1, |it| it.number + 1);
        let (grid, lines) = (Rc::clone(self), format!("{orders}@grid plan\n"));
        it.proposal = Some(Proposal {
            number,
            what,
            orders,
            version,
            ..Proposal::default()
        });
        self.spawn(async move {
            let answer = grid.order(id, &lines).await;
            grid.update(number, |it| match answer {
                Ok((_, steps)) => (it.stage, it.steps) = (Stage::Planned, steps),
                Err(why) => (it.stage, it.notes) = (Stage::Refused, why),
            });
        });
        Ok(())
    }

    /// Carries out the change with this number, or does without it.
    pub(crate) fn decide(self: &Rc<Self>, number: u64, applies: bool) -> Result<(), String> {
        let proposal = &mut self.composed.borrow_mut().proposal;
        let is_open = |it: &&mut Proposal| it.number == number && it.stage == Stage::Planned;
        let it = proposal.as_mut().filter(is_open);
        let it = it.ok_or_else(|| format!("change {number} waits for no decision"))?;
        if !applies {
            it.stage = Stage::Cancelled;
            return Ok(());
        }
        let id = self.any_server()?;
        it.stage = Stage::Running;
        let client = Client {
            host: host(id),
            number: OPERATOR,
        };
        // A plan that is shrunk has other versions.
        let planned = format!("{}@grid apply\n", it.orders);
        self.record_action(Change::Open(client, MASTERS));
        self.record_action(Change::Say(client, planned.into()));
        self.report(None, "done", &it.what);
        let lines = format!("{}@grid apply {}\n", it.orders, it.version);
        self.spawn(Rc::clone(self).carry_out(number, id, lines));
        Ok(())
    }

    async fn carry_out(self: Rc<Self>, number: u64, id: usize, lines: String) {
        let outdated = || vec!["another change came between".to_owned()];
        let applied = self.order(id, &lines).await;
        let applied = match applied.and_then(|(it, _)| it.first().copied().ok_or_else(outdated)) {
            Ok(version) => version,
            Err(why) => {
                self.update(number, |it| (it.stage, it.notes) = (Stage::Refused, why));
                return;
            }
        };
        loop {
            Timer::after(FRAME).await;
            let answer = match self.any_server() {
                Ok(id) => self.order(id, "@grid show\n").await,
                Err(why) => Err(vec![why]),
            };
            let (versions, waits) = answer.unwrap_or_else(|why| (Vec::new(), why));
            let is_done = versions.get(1).is_some_and(|settled| *settled > applied);
            let stage = if is_done { Stage::Done } else { Stage::Running };
            if !self.update(number, |it| (it.stage, it.notes) = (stage, waits)) || is_done {
                return;
            }
        }
    }

    /// Changes the proposal, and returns whether it is still the one with this number.
    fn update(&self, number: u64, change: impl FnOnce(&mut Proposal)) -> bool {
        let proposal = &mut self.composed.borrow_mut().proposal;
        let proposal = proposal.as_mut().filter(|it| it.number == number);
        proposal.map(change).is_some()
    }

    /// Returns a server that is up, and ready if any is.
    fn any_server(&self) -> Result<usize, String> {
        let servers = self.servers.borrow();
        let up = (0..self.n()).filter(|id| servers[*id].status == Status::Up);
        let best = up.min_by_key(|id| servers[*id].unready.is_some());
        best.ok_or_else(|| "no server is up".into())
    }

    /// Sends an operator's lines to a server. Returns the numbers in the first part of its answer and the
    /// other parts, or the reasons why there is none.
    async fn order(&self, id: usize, lines: &str) -> Result<(Vec<u64>, Vec<String>), Vec<String>> {
        let exchange = async {
            let (reads, mut writes) = self.connect(id).await?;
            writes.write_all(lines.as_bytes()).await?;
            writes.flush().await?;
            let mut line = Vec::new();
            match next_line(&mut BufReader::new(reads), &mut line).await? {
                true => Ok(String::from_utf8_lossy(&line).into_owned()),
                false => Err(io::ErrorKind::UnexpectedEof.into()),
            }
        };
        let late = async {
            Timer::after(ANSWER).await;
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
