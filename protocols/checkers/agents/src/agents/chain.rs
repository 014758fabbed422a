//! The test application: a shop of three agents (replicated actors) that call each other.
//!
//! A client buys at the till, which asks the stock, which asks the ledger. Each replies once its
//! own request is answered, the stock after an additional delay. "Chain" here means this call
//! chain, not chain replication.

use chatroom_agents::{Address, Agent, AgentSpec, AgentType, Composition, Key, Locks, Turn};
use chatroom_machine::Duration;
use chatroom_sim::random::Choice;
use std::collections::BTreeMap;
use std::fmt::Write;

/// Takes orders: `buy NAME NUMBER` orders `NUMBER` units of the item `NAME`. Also answers `sales`.
#[derive(Clone, Debug, Default, Hash)]
struct Till {
    sales: u64,
    /// The client that waits for each open order, by order number.
    open: BTreeMap<u64, Address>,
}

/// Reserves goods: `reserve ORDER NAME NUMBER`, where `ORDER` is the till's order number, and
/// `count NAME`.
#[derive(Clone, Debug, Default, Hash)]
struct Stock {
    taken: BTreeMap<String, u64>,
    /// The reservations in progress: the address to reply to, and the order and its goods.
    open: BTreeMap<u64, (Address, String)>,
}

/// The next version of the [`Stock`], with another snapshot and another answer to `count`.
#[derive(Clone, Debug, Default, Hash)]
struct Depot(Stock);

/// Numbers everything that happens: `book ORDER NAME NUMBER`, and `pages`.
#[derive(Clone, Debug, Default, Hash)]
struct Ledger {
    pages: u64,
    /// A checksum of all entries, which depends on their order.
    checksum: u64,
}

impl Agent for Till {
    const MESSAGES: &'static [&'static str] = &["buy NAME 1..3", "sales"];
    const ROUTES: &'static [&'static str] = &["stock"];

    fn handle(&mut self, turn: &mut Turn<'_>, message: &[u8]) {
        let text = String::from_utf8_lossy(message);
        match (turn.port(), &*text.split(' ').collect::<Vec<_>>()) {
            ("stock", ["reserved", order, rest @ ..]) => {
                let order = order.parse().unwrap_or(u64::MAX);
                if let Some(client) = self.open.remove(&order) {
                    self.sales += 1;
                    turn.answer(&client, format!("sold {}", rest.join(" ")));
                }
            }
            ("", ["buy", name, number]) => {
                self.open.insert(turn.index(), turn.sender().clone());
                turn.send("stock", format!("reserve {} {name} {number}", turn.index()));
            }
            ("", ["sales"]) => turn.reply(format!("sales {}", self.sales)),
            _ => turn.reply("error expected buy NAME NUMBER or sales"),
        }
    }

    fn snapshot(&self, out: &mut Vec<u8>) {
        let mut text = self.sales.to_string();
        for (order, client) in &self.open {
            let _ = write!(text, "\n{order} {client}");
        }
        out.extend(text.bytes());
    }

    fn restore(snapshot: &[u8]) -> Option<Self> {
        let mut lines = std::str::from_utf8(snapshot).ok()?.lines();
        let sales = lines.next()?.parse().ok()?;
        let open = lines.map(|line| {
            let (order, address) = line.split_once(' ')?;
            Some((order.parse().ok()?, address.parse().ok()?))
        });
        let open = open.collect::<Option<_>>()?;
        Some(Self { sales, open })
    }

    fn changes(message: &[u8]) -> bool {
        message != b"sales"
    }
}

impl Agent for Stock {
    const MESSAGES: &'static [&'static str] = &["reserve 1..9 NAME 1..3", "count NAME"];
    const ROUTES: &'static [&'static str] = &["ledger"];
    const ATTRIBUTES: &'static [&'static str] = &["packing"];

    fn handle(&mut self, turn: &mut Turn<'_>, message: &[u8]) {
        let text = String::from_utf8_lossy(message);
        let number = |text: &str| text.parse::<u64>().unwrap_or(u64::MAX);
        match (turn.port(), &*text.split(' ').collect::<Vec<_>>()) {
            ("ledger", ["booked", order, page]) => {
                let packing = turn.attribute("packing").map_or(5, number);
                turn.wake(Duration::from_millis(packing), format!("{order} {page}"));
            }
            (Turn::TIMER, [order, page]) => {
                if let Some((buyer, what)) = self.open.remove(&number(order)) {
                    let (order, name) = what.split_once(' ').unwrap_or_default();
                    let taken = self.taken.entry(name.to_owned()).or_default();
                    *taken += 1;
                    turn.answer(&buyer, format!("reserved {order} {name} {taken} {page}"));
                }
            }
            ("" | "goods", ["reserve", order, name, count]) => {
                let open = (turn.sender().clone(), format!("{order} {name}"));
                self.open.insert(turn.index(), open);
                turn.send("ledger", format!("book {} {name} {count}", turn.index()));
            }
            ("" | "goods", ["count", name]) => {
                let taken = self.taken.get(*name).copied().unwrap_or_default();
                turn.reply(format!("taken {taken}"));
            }
            _ => turn.reply("error expected reserve ORDER NAME NUMBER or count NAME"),
        }
    }

    fn snapshot(&self, out: &mut Vec<u8>) {
        let mut text = String::new();
        for (name, taken) in &self.taken {
            let _ = writeln!(text, "{name} {taken}");
        }
        for (order, (buyer, what)) in &self.open {
            let _ = writeln!(text, "{order} {buyer} {what}");
        }
        out.extend(text.bytes());
    }

    fn restore(snapshot: &[u8]) -> Option<Self> {
        let mut state = Self::default();
        for line in std::str::from_utf8(snapshot).ok()?.lines() {
            if let [order, buyer, what] = *line.splitn(3, ' ').collect::<Vec<_>>() {
                let open = (buyer.parse().ok()?, what.to_owned());
                state.open.insert(order.parse().ok()?, open);
            } else {
                let (name, taken) = line.split_once(' ')?;
                state.taken.insert(name.to_owned(), taken.parse().ok()?);
            }
        }
        Some(state)
    }

    fn key(message: &[u8]) -> Key<'_> {
        let mut words = message.split(|byte| *byte == b' ');
        let at = usize::from(words.next() == Some(b"reserve"));
        Key::One(words.nth(at).unwrap_or_default())
    }

    fn changes(message: &[u8]) -> bool {
        !message.starts_with(b"count ")
    }
}

impl Agent for Depot {
    const MESSAGES: &'static [&'static str] = Stock::MESSAGES;
    const ROUTES: &'static [&'static str] = Stock::ROUTES;
    const ATTRIBUTES: &'static [&'static str] = Stock::ATTRIBUTES;

    fn handle(&mut self, turn: &mut Turn<'_>, message: &[u8]) {
        match String::from_utf8_lossy(message).strip_prefix("count ") {
            Some(name) => turn.reply(format!("{} taken", self.0.taken.get(name).unwrap_or(&0))),
            None => self.0.handle(turn, message),
        }
    }

    fn snapshot(&self, out: &mut Vec<u8>) {
        out.extend(b"depot\n");
        self.0.snapshot(out);
    }

    fn restore(snapshot: &[u8]) -> Option<Self> {
        Stock::restore(snapshot.strip_prefix(b"depot\n")?).map(Self)
    }

    fn key(message: &[u8]) -> Key<'_> {
        Stock::key(message)
    }

    fn changes(message: &[u8]) -> bool {
        Stock::changes(message)
    }
}

impl From<Stock> for Depot {
    fn from(stock: Stock) -> Self {
        Self(stock)
    }
}

impl From<Depot> for Stock {
    fn from(depot: Depot) -> Self {
        depot.0
    }
}

impl Agent for Ledger {
    const MESSAGES: &'static [&'static str] = &["book 1..9 NAME 1..3", "pages"];

    fn handle(&mut self, turn: &mut Turn<'_>, message: &[u8]) {
        let text = String::from_utf8_lossy(message);
        match *text.split(' ').collect::<Vec<_>>() {
            ["book", order, _, _] => {
                self.pages += 1;
                for byte in message {
                    self.checksum = self
                        .checksum
                        .wrapping_mul(31)
                        .wrapping_add(u64::from(*byte));
                }
                turn.reply(format!("booked {order} {}", self.pages));
            }
            ["pages"] => turn.reply(format!("pages {} {:x}", self.pages, self.checksum)),
            _ => turn.reply("error expected book ORDER NAME NUMBER or pages"),
        }
    }

    fn snapshot(&self, out: &mut Vec<u8>) {
        out.extend(self.pages.to_le_bytes());
        out.extend(self.checksum.to_le_bytes());
    }

    fn restore(snapshot: &[u8]) -> Option<Self> {
        let (pages, checksum) = snapshot.split_first_chunk()?;
        let pages = u64::from_le_bytes(*pages);
        let checksum = u64::from_le_bytes(checksum.try_into().ok()?);
        Some(Self { pages, checksum })
    }

    fn changes(message: &[u8]) -> bool {
        message != b"pages"
    }
}

/// Returns a configuration of the test application's agents (till, stock, ledger and locks) for
/// `hosts` servers. `variant` seeds whether agents are replicated, durable or sharded, and which
/// servers they may run on.
#[must_use]
pub(crate) fn chain(variant: u64, hosts: u16) -> Composition {
    let choice = Choice::seed(variant).on("composition");
    let hosts = u32::from(hosts);
    let agent = |name: &str, kind: &str| {
        let choice = choice.on(name);
        let mut spec = AgentSpec::new(name, kind);
        let few = choice.on("few").chance(400);
        if few {
            let first = choice.on("first").below(hosts.into()) as u32;
            let count = choice.on("count").between(1, hosts.into()) as u32;
            spec.servers = (0..count).map(|at| (first + at) % hosts).collect();
        }
        let may = if few {
            spec.servers.len() as u32
        } else {
            hosts
        };
        spec.voters = match choice.on("voters").below(8) {
            0..=1 => 1,
            2 => 2.min(may),
            3..=6 => 3.min(may),
            _ => 5.min(may),
        };
        spec.durable = !choice.on("forgets").chance(200);
        spec
    };
    let mut till = agent("till", "till");
    till.routes
        .insert("stock".into(), vec!["stock.goods".into()]);
    let mut stock = agent("stock", "stock");
    stock.routes.insert("ledger".into(), vec!["ledger".into()]);
    let packing = choice.on("packing").below(60).to_string();
    stock.attributes.insert("packing".into(), packing);
    if choice.on("sharded").chance(500) {
        stock.shards = Some(choice.on("shards").between(1, 4) as u32);
    }
    Composition {
        types: vec![
            AgentType::of::<Till>("till"),
            AgentType::of::<Stock>("stock"),
            AgentType::of::<Ledger>("ledger"),
            AgentType::of::<Locks>("locks"),
        ],
        agents: vec![
            till,
            stock,
            agent("ledger", "ledger"),
            agent("locks", "locks"),
        ],
        ..Composition::default()
    }
}

/// Returns version `number` of a configuration of [`chain`] that operators change at runtime. The
/// servers start with version 0. Later versions move, reshard, upgrade or remove agents.
#[must_use]
pub(crate) fn changed_chain(variant: u64, hosts: u16, number: u64) -> Composition {
    let choice = Choice::seed(variant).on("change").at(number);
    let other = chain(variant + number, hosts);
    let mut chain = chain(variant, hosts);
    chain.has_table = true;
    chain.types.retain(|kind| kind.name != "stock");
    chain.types.extend([
        AgentType::upgrading::<Depot, Stock>("stock"),
        AgentType::upgrading::<Stock, Depot>("depot"),
    ]);
    for (agent, other) in chain.agents.iter_mut().zip(other.agents) {
        let choice = choice.on(&agent.name);
        let is_stock = agent.name == "stock";
        agent.durable |= is_stock;
        if choice.on("sets").chance(500) {
            agent.attributes = other.attributes;
        }
        if agent.durable && choice.on("moves").chance(600) {
            agent.voters = other.voters;
            agent.servers = other.servers;
        }
        if agent.durable && (is_stock || agent.name == "locks") {
            agent.shards = Some(choice.on("shards").between(1, 3) as u32);
        }
        if is_stock && choice.on("upgrades").chance(300) {
            agent.kind = "depot".into();
        }
    }
    if number > 0 && choice.on("removes").chance(200) {
        chain.agents.retain(|agent| agent.name != "locks");
    }
    chain
}

/// Returns the test application of `chain` as `chatroom up` runs it: with agents that can still
/// be moved, replicated and split.
#[must_use]
pub fn shop(hosts: u16) -> Composition {
    let mut shop = changed_chain(0, hosts, 0);
    // No agent has this type at first. The soak adds one, for its leases.
    shop.types
        .push(AgentType::of::<chatroom_agents::Store>("kv"));
    for agent in &mut shop.agents {
        let (voters, shards) = match &*agent.name {
            "till" => (3, None),
            "stock" => (3, Some(2)),
            "locks" => (1, Some(1)),
            _ => (1, None),
        };
        agent.voters = voters.min(hosts.into());
        agent.shards = shards;
        agent.kind = agent.name.clone();
        agent.durable = true;
        agent.servers.clear();
        agent
            .attributes
            .values_mut()
            .for_each(|value| *value = "5".into());
    }
    shop
}

#[cfg(test)]
mod tests {
    use super::*;
    use chatroom_agents::harness::check;

    fn check_agents(messages: u64) {
        check::<Till>(messages);
        check::<Stock>(messages);
        check::<Depot>(messages);
        check::<Ledger>(messages);
    }

    #[test]
    fn agents_are_right_by_themselves() {
        check_agents(100);
    }

    #[test]
    #[ignore = "slow: thousands of messages"]
    fn agents_are_right_by_themselves_with_many_messages() {
        check_agents(2_000);
    }

    #[test]
    fn compositions_have_no_mistakes() {
        for variant in 0..1_000 {
            for hosts in 1..8 {
                assert_eq!(chain(variant, hosts).mistakes(hosts.into()), []);
                let changed = changed_chain(variant, hosts, variant % 3);
                assert_eq!(changed.mistakes(hosts.into()), []);
            }
        }
    }
}
