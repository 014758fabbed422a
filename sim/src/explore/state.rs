//! A state of the search: the servers, what is in flight between them, what may still happen, and
//! the model's data.

use super::step::{Step, Wire};
use super::{Bounds, Model};
use chatroom_machine::{Checked, Conn, Disconnect, Instant, Machine, VolumeId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::rc::Rc;

#[derive(Clone)]
pub(super) struct Live<S, L> {
    pub(super) machine: Checked<S>,
    /// The server's local time.
    pub(super) now: Instant,
    /// The open handles, each with its connection and side.
    pub(super) conns: BTreeMap<Conn, (Wire, u8)>,
    /// The handles of paused connections. The machine's state contains them too, so they are not
    /// hashed.
    pub(super) paused: BTreeSet<Conn>,
    pub(super) client: Conn,
    /// The data that the model keeps for this server.
    pub(super) memory: L,
    pub(super) fingerprint: u64,
}

/// A running server, shared by several states.
pub(super) type Shared<M> = Rc<Live<<M as Model>::Server, <M as Model>::Memory>>;

/// A server, across its incarnations (runs from start to exit).
#[derive(Clone)]
pub(super) struct Node<S, L> {
    /// How many commands each incarnation was given.
    pub(super) commands: Vec<u8>,
    pub(super) live: Option<Rc<Live<S, L>>>,
    /// The durable records of each volume. Empty for servers without volumes.
    pub(super) disk: Vec<Stored>,
}

/// The durable records of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Stored {
    /// The number of discarded records before these.
    pub(super) gone: u64,
    pub(super) records: VecDeque<Rc<[u8]>>,
}

impl Stored {
    /// Returns the number of the next record.
    pub(super) fn next(&self) -> u64 {
        self.gone + self.records.len() as u64
    }

    /// Discards all records up to number `through`.
    pub(super) fn discard(&mut self, through: u64) {
        while self.gone <= through && self.records.pop_front().is_some() {
            self.gone += 1;
        }
    }
}

impl<S, L> Node<S, L> {
    /// Returns the number of the current incarnation, or of the last one if the server is down.
    pub(super) const fn incarnation(&self) -> u8 {
        self.commands.len().saturating_sub(1) as u8
    }
}

/// An item in flight.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Item {
    /// The connection itself, which is yet to be accepted.
    Open,
    /// A line, with its newline.
    Line(Rc<[u8]>),
}

/// What follows the items in flight in a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tail {
    Flowing,
    /// The stream ends, and the reader has yet to be told.
    Ending(Disconnect),
    /// The reader was told, or has closed its side.
    Over,
}

/// What is in flight to one side.
#[derive(Clone, Debug)]
pub(super) struct Pipe {
    pub(super) items: VecDeque<Item>,
    pub(super) tail: Tail,
    /// How many bytes were sent and read, for traces only.
    pub(super) sent: u64,
    pub(super) read: u64,
}

/// One side of a connection.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct End<T> {
    /// The incarnation of the server.
    pub incarnation: u8,
    /// Whether the server's kernel still has the socket open.
    pub open: bool,
    pub(super) conn: Option<Conn>,
    /// The data that the model keeps for this side.
    pub memory: T,
}

/// A connection. Side 0 dialled.
#[derive(Clone, Debug)]
pub(super) struct Link<T> {
    pub(super) wire: Wire,
    pub(super) dialling: bool,
    pub(super) ends: [End<T>; 2],
    /// Indexed by the side that reads.
    pub(super) pipes: [Pipe; 2],
}

impl<T: Default + Hash> Link<T> {
    pub(super) fn new(wire: Wire, incarnation: u8) -> Self {
        let end = |open| End {
            incarnation,
            open,
            conn: None,
            memory: T::default(),
        };
        let pipe = || Pipe {
            items: VecDeque::new(),
            tail: Tail::Flowing,
            sent: 0,
            read: 0,
        };
        Self {
            wire,
            dialling: true,
            ends: [end(true), end(false)],
            pipes: [pipe(), pipe()],
        }
    }

    /// Closes one side. What is in flight to it is lost, and the other side will read the end of
    /// the stream.
    pub(super) fn close(&mut self, side: usize) {
        self.ends[side].open = false;
        self.pipes[side].items.clear();
        self.pipes[side].tail = Tail::Over;
        let out = &mut self.pipes[1 - side];
        if out.tail == Tail::Flowing {
            out.tail = Tail::Ending(Disconnect::Finished);
        }
    }

    pub(super) fn push(&mut self, from: usize, item: Item) {
        let open = self.ends[1 - from].open;
        let pipe = &mut self.pipes[1 - from];
        if let Item::Line(line) = &item {
            pipe.sent += line.len() as u64;
        }
        if open && pipe.tail == Tail::Flowing {
            pipe.items.push_back(item);
        }
    }

    fn hash(&self, into: &mut DefaultHasher) {
        (self.wire, self.dialling, &self.ends).hash(into);
        for pipe in &self.pipes {
            pipe.items.hash(into);
            let tail = match pipe.tail {
                Tail::Flowing => 0,
                Tail::Ending(Disconnect::Finished) => 1,
                Tail::Ending(Disconnect::Broken) => 2,
                Tail::Over => 3_u8,
            };
            tail.hash(into);
        }
    }
}

/// How many optional events of each kind may still happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Budget {
    pub(super) messages: u8,
    pub(super) crashes: u8,
    pub(super) restarts: u8,
    pub(super) losses: u8,
}

/// A state of the grid.
pub struct State<M: Model> {
    pub(super) nodes: Vec<Node<M::Server, M::Memory>>,
    /// The connections, sorted by their ids (`Wire`).
    pub(super) links: Vec<Rc<Link<M::End>>>,
    /// Indexed by dialler and dialled server: the number of dials, and whether one was refused
    /// since either server last started.
    pub(super) dials: Vec<(u8, bool)>,
    pub(super) budget: Budget,
    pub(super) history: M::History,
}

impl<M: Model> Clone for State<M> {
    fn clone(&self) -> Self {
        Self {
            nodes: self.nodes.clone(),
            links: self.links.clone(),
            dials: self.dials.clone(),
            budget: self.budget,
            history: self.history.clone(),
        }
    }
}

impl<M: Model> State<M> {
    /// Creates the state in which no server has been started.
    pub(super) fn new(bounds: &Bounds) -> Self {
        let servers = usize::from(bounds.servers);
        let node = Node {
            commands: Vec::new(),
            live: None,
            disk: Vec::new(),
        };
        Self {
            nodes: vec![node; servers],
            links: Vec::new(),
            dials: vec![(0, false); servers * servers],
            budget: Budget {
                messages: bounds.messages,
                crashes: bounds.crashes,
                restarts: bounds.restarts,
                losses: bounds.losses,
            },
            history: M::History::default(),
        }
    }

    pub(super) fn live(&self, host: u8) -> Option<&Live<M::Server, M::Memory>> {
        self.nodes[usize::from(host)].live.as_deref()
    }

    pub(super) fn find(&self, wire: Wire) -> Option<usize> {
        self.links.binary_search_by_key(&wire, |l| l.wire).ok()
    }

    pub(super) const fn pair(&self, from: u8, to: u8) -> usize {
        from as usize * self.nodes.len() + to as usize
    }

    /// Removes the connections that no server holds any more.
    pub(super) fn sweep(&mut self) {
        self.links.retain(|link| link.ends.iter().any(|e| e.open));
    }

    fn is_paused(&self, host: u8, link: &Link<M::End>, side: usize) -> bool {
        let conn = link.ends[side].conn;
        let live = self.live(host);
        live.is_some_and(|live| conn.is_some_and(|conn| live.paused.contains(&conn)))
    }

    /// Returns all possible steps, ascending.
    pub(super) fn enabled(&self) -> Vec<Step> {
        let mut steps = Vec::new();
        let mut broken = Vec::new();
        for link in &self.links {
            let wire = link.wire;
            if link.dialling {
                let refused = self.dials[self.pair(wire.from, wire.to)].1;
                if self.live(wire.to).is_some() || !refused {
                    steps.push(Step::Dialled(wire));
                }
                continue;
            }
            for (side, pipe) in (0..).zip(&link.pipes) {
                if !link.ends[usize::from(side)].open {
                    continue;
                }
                let ending = matches!(pipe.tail, Tail::Ending(_));
                // On a paused connection, only a break is noticed.
                let paused = self.is_paused(wire.host(side.into()), link, side.into());
                let breaks = pipe.items.is_empty() && pipe.tail == Tail::Ending(Disconnect::Broken);
                if (!paused && (!pipe.items.is_empty() || ending)) || breaks {
                    steps.push(Step::Deliver(wire, side));
                }
                // A connection is accepted before its end is seen.
                let front = pipe.items.front();
                if ending && let Some(Item::Line(line)) = front {
                    steps.push(Step::Cut(wire, side));
                    if line.len() > 2 && !paused {
                        steps.push(Step::Tear(wire, side));
                    }
                }
            }
            let flows = |pipe: &Pipe| pipe.tail == Tail::Flowing;
            if self.budget.losses > 0 && link.pipes.iter().all(flows) {
                broken.push(Step::Break(wire));
            }
        }
        for (host, node) in (0..).zip(&self.nodes) {
            match &node.live {
                Some(live) => {
                    let due = live.machine.poll_timeout();
                    if due.is_some_and(|due| due.at < M::HORIZON) {
                        steps.push(Step::Tick(host));
                    }
                    for (volume, _) in (0..).zip(live.machine.volumes()) {
                        if live.machine.unsaved(VolumeId(volume), 0).is_some() {
                            steps.push(Step::Store(host, volume));
                        }
                    }
                    if self.budget.messages > 0 && M::takes_command(&live.machine) {
                        steps.push(Step::Say(host));
                    }
                    if self.budget.crashes > 0 {
                        steps.push(Step::Crash(host));
                    }
                }
                None => {
                    if node.commands.is_empty() || self.budget.restarts > 0 {
                        steps.push(Step::Start(host));
                    }
                }
            }
        }
        steps.append(&mut broken);
        steps.sort_unstable();
        steps
    }

    /// Returns a hash that identifies this state. Two different states collide with a probability
    /// of 2^-64.
    pub(super) fn fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        for node in &self.nodes {
            node.commands.hash(&mut hasher);
            node.live.as_ref().map(|l| l.fingerprint).hash(&mut hasher);
            if !node.disk.is_empty() {
                node.disk.hash(&mut hasher);
            }
        }
        for link in &self.links {
            link.hash(&mut hasher);
        }
        (&self.dials, self.budget, &self.history).hash(&mut hasher);
        hasher.finish()
    }
}
