//! A server's host for all of its agents.

mod chains;
#[doc(hidden)]
pub mod flaws;
mod operator;
mod reads;
mod report;
mod routes;
mod versions;

pub use operator::Order;

use crate::agent::Place;
use crate::codec::Read;
use crate::composition::Composition;
use crate::directory::Directory;
use crate::event::AgentsEvent;
use crate::frame::{Hello, Item};
use crate::gateway::{Gateway, Replies, Reply};
use crate::journal::{Journal, Owner, Recovery, ToStore};
use crate::keys::{GroupId, mix};
use crate::letter::Party;
use crate::parcel::{Content, Parcel};
use crate::replica::{Here, NO_QUORUM, Replica, ToReplica, Wishes};
use crate::state::Scope;
use crate::table::Table;
use crate::trace;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_consensus::{Disk, PAUSE};
use chatroom_core::{
    CloseReason, Config, Context, ErrorCode, Limits, NamedGauge, Protocol, ProtocolGauge, Receipt,
    Refusal, ServiceList, Times,
};
use chatroom_machine::{Conn, Duration, Instant, Role, Volume, VolumeId, VolumeKind};
use versions::{Versions, owner};

/// The only volume.
const LOG: VolumeId = VolumeId(0);
/// The interval of the timer while anything is unfinished.
const TICK: Duration = Duration::from_millis(100);
/// How long a client's message may wait while too few replicas of its agent are up.
const TIMEOUT: Duration = Duration::from_millis(2_000);
/// The length in bytes from which messages to a peer are sent.
const FRAME: usize = 32 << 10;
/// How many steps are taken before the server looks at its links again.
const STEPS: usize = 10_000;
/// How many bytes may wait for the disk, in addition to twice the size of all snapshots, before replicas
/// neither lead nor accept anything, until it is half as much.
const UNSAVED_MAX: usize = 32 << 20;
/// The pause between two pieces of a snapshot, in which others get the processor.
const BREAK: Duration = Duration::from_micros(100);
/// The time for a sync from which a snapshot is stored all at once: a sync for each piece would take too long.
const SLOW_DISK: Duration = Duration::from_millis(100);
/// What stores the identity of the disk and the table, as if they were replicas.
const DISK: Owner = 0;
const TABLE_RECORD: Owner = 1;
/// By how many bytes, besides a quarter, the size of a state may differ from what peers were told.
const SIZE_SLACK: u64 = 8 << 10;

type Cx<'a> = Context<'a, AgentsEvent>;

/// All agents of a [`Composition`] that have replicas on this server, and the clients of any agent.
///
/// A client's line is a message to the agent that it has named in a line `agent NAME`, or else to the
/// first one. Each answer is a line. Lines that begin with `@grid` are an operator's [`Order`]s.
#[derive(Debug)]
pub struct Agents {
    id: u32,
    incarnation: u64,
    is_ephemeral: bool,
    times: Times,
    /// See [`Here::kept`].
    kept: usize,
    file: Composition,
    directory: Arc<Directory>,
    versions: Versions,
    /// By group; `None` for those without a replica here.
    replicas: Vec<Option<Replica>>,
    /// The group of each replica here.
    owners: BTreeMap<Owner, usize>,
    /// By id.
    peers: Vec<Peer>,
    /// The server that leads the replicas of a group, as far as this one was told.
    routes: Vec<Option<u32>>,
    /// The group that has each bucket which has moved since the table was last settled, after the number of
    /// that move.
    holders: BTreeMap<Place, (u64, GroupId)>,
    /// The size of each group's state, as its leader last announced it.
    sizes: BTreeMap<GroupId, u64>,
    gateway: Gateway,
    journal: Journal,
    recovery: Recovery,
    /// The identity of the disk, and the position of its record until that is durable.
    disk: u64,
    disk_storing: Option<u64>,
    disk_is_full: bool,
    refusal: Refusal,
    wishes: Wishes,
    parcels: VecDeque<(u8, Parcel)>,
    /// Groups with a new leader and places that have moved, to which everything must be sent again.
    reachable: BTreeSet<Party>,
    /// Groups for which something happened.
    dirty: BTreeSet<usize>,
    /// Groups that are unfinished, and when to look at them.
    ticking: BTreeSet<usize>,
    ticks_at: Option<Instant>,
    /// When to look at single groups.
    alarms: BTreeSet<(Instant, usize)>,
    alarm_of: BTreeMap<usize, Instant>,
    /// Replicas with an unfinished snapshot, each with the position below which the log must be durable before
    /// it goes on, and when the next ones may.
    working: BTreeMap<Owner, u64>,
    works_at: Option<Instant>,
    /// If the server is about to end: the replicas that have led, and know no other leader yet.
    handing_over: Option<Vec<Owner>>,
}

#[derive(Debug, Default)]
struct Peer {
    is_up: bool,
    /// It is sent nothing else before this has arrived.
    hello: Option<Hello>,
    /// The last version of the table that it was sent, and what has arrived of one from it.
    taught: u64,
    table: Vec<u8>,
    /// The groups whose replicas there are done with this server's version.
    done: BTreeSet<GroupId>,
    /// The groups without a replica here that it says it leads.
    leading: BTreeSet<GroupId>,
    /// The groups whose replicas there elect a leader. The server's own entry has them too.
    electing: BTreeSet<GroupId>,
    /// What is sent to it next.
    frame: Vec<u8>,
}

/// A client's line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command<'a> {
    /// All further messages are for the agent with this name.
    Choose(&'a str),
    /// A message.
    Message(&'a str),
    /// A command of an operator.
    Order(Order<'a>),
}

impl Agents {
    fn here<'a>(&self, cx: &Cx<'_>, directory: &'a Directory, group: usize) -> Here<'a> {
        Here {
            scope: Scope::new(directory, group),
            group,
            server: self.id,
            servers: self.peers.len() as u32,
            incarnation: self.incarnation,
            now: cx.now(),
            observes: trace::observes(cx),
            generation: self.replicas[group].as_ref().map_or(0, |it| it.generation),
            kept: self.kept,
            piece: match cx.storing_time() < SLOW_DISK {
                true => 2 * self.kept,
                false => usize::MAX,
            },
            chain: { &directory.group(group).chain }
                .as_ref()
                .filter(|_| !self.is_ephemeral),
        }
    }

    fn is_stored(&self, group: usize) -> bool {
        self.directory.agent_of(group).durable && !self.is_ephemeral
    }

    fn store(&mut self, cx: &mut Cx<'_>, group: usize, what: ToStore) {
        if let Some(owner) = owner(&self.directory, group, self.id) {
            self.journal
                .store(owner, what, |record| cx.store(LOG, record));
        }
    }

    /// Runs a replica. One that is stored needs the identity of the disk to be durable.
    fn start_replica(&mut self, cx: &mut Cx<'_>, group: usize) {
        let directory = Arc::clone(&self.directory);
        let here = self.here(cx, &directory, group);
        if let Some(replica) = &mut self.replicas[group] {
            let disk = if replica.is_stored {
                self.disk
            } else {
                self.incarnation
            };
            let since = here.scope.group.since(self.id).unwrap_or_default();
            replica.start(here, mix(disk, since), &mut self.wishes);
            self.dirty.insert(group);
        }
    }

    /// Adds something to the next frame for a peer.
    fn push(&mut self, cx: &mut Cx<'_>, peer: u32, item: &Item<'_>) {
        let it = &mut self.peers[peer as usize];
        if it.hello.is_some() {
            item.write(&mut it.frame);
            if it.frame.len() >= FRAME {
                self.send(cx, peer);
            }
        }
    }

    fn send(&mut self, cx: &mut Cx<'_>, peer: u32) {
        let frame = &mut self.peers[peer as usize].frame;
        if !frame.is_empty() {
            cx.send(peer, frame);
            frame.clear();
            frame.shrink_to(2 * FRAME);
        }
    }

    /// Sends a message to a place: a client's, or the server's own. Returns the number of the request.
    fn submit(&mut self, cx: &Cx<'_>, message: (Option<Conn>, &[u8]), place: Place) -> u64 {
        self.ticks_at.get_or_insert(cx.now() + TICK);
        self.gateway.submit(cx.now(), message, place)
    }

    /// Handles what is for this server's clients.
    fn receive(&mut self, cx: &mut Cx<'_>, content: Content) {
        let mut parcels = Vec::new();
        match content {
            Content::Took(Party::Agent(place), at) => {
                self.gateway.handle_taken(place, at, &mut parcels);
            }
            Content::Answer(from, at, after, mail) => {
                if self.gateway.receive(from, (at, after), &mut parcels)
                    && let Some((incarnation, request, text)) = mail.into_answer()
                {
                    let answer = (incarnation, request, text.map(Into::into));
                    let replies = self.gateway.handle_answers([answer].into());
                    self.reply(cx, replies);
                }
            }
            Content::Took(..) | Content::Letter(_) | Content::Arrived(..) => {}
        }
        self.parcels.extend(parcels.into_iter().map(|it| (0, it)));
    }

    fn reply(&self, cx: &mut Cx<'_>, replies: Replies) {
        // Answers in a row to one client are queued together.
        let mut lines = (None, Vec::new());
        let send = |cx: &mut Cx<'_>, (client, text): &mut (Option<Conn>, Vec<u8>)| {
            if let Some(client) = client.take() {
                cx.reply(client, text);
                text.clear();
            }
        };
        for (client, request, reply) in replies {
            if trace::observes(cx) && reply != Reply::Text(None) {
                let answered = AgentsEvent::Answered {
                    client,
                    sender: self.gateway.sender(request),
                    is_error: matches!(reply, Reply::Error(..)),
                    text: match &reply {
                        Reply::Text(text) => text.as_deref().unwrap_or_default().into(),
                        Reply::Error(_, why) => why.clone().into(),
                    },
                };
                trace::emit(cx, answered);
            }
            match reply {
                Reply::Text(Some(text)) => {
                    if lines.0 != Some(client) {
                        send(cx, &mut lines);
                    }
                    lines.0 = Some(client);
                    lines.1.extend_from_slice(&text);
                    lines.1.push(b'\n');
                }
                Reply::Text(None) => {}
                Reply::Error(code, why) => {
                    send(cx, &mut lines);
                    cx.refuse_with(client, code, &why);
                }
            }
        }
        send(cx, &mut lines);
    }

    /// Does what replicas want.
    #[inline]
    fn grant(&mut self, cx: &mut Cx<'_>) {
        if !self.wishes.has_none() {
            self.grant_some(cx);
        }
    }

    fn grant_some(&mut self, cx: &mut Cx<'_>) {
        let mut wishes = core::mem::take(&mut self.wishes);
        for event in wishes.events {
            trace::emit(cx, event);
        }
        for (group, what) in wishes.records.drain(..) {
            self.store(cx, group, what);
        }
        for (id, server, range) in wishes.messages.drain(..) {
            self.push(cx, server, &Item::Replica(id, &wishes.bytes[range]));
        }
        // Nearly every step fills these again.
        wishes.bytes.clear();
        wishes.bytes.shrink_to(2 * FRAME);
        (self.wishes.records, self.wishes.messages) = (wishes.records, wishes.messages);
        self.wishes.bytes = wishes.bytes;
        if !wishes.answers.is_empty() {
            let replies = self.gateway.handle_answers(wishes.answers);
            self.reply(cx, replies);
        }
        let parcels = wishes.parcels.into_iter().map(|parcel| (0, parcel));
        self.parcels.extend(parcels);
        for (group, buckets) in wishes.taken {
            self.announce_buckets(cx, group, buckets);
        }
        for group in wishes.skipped {
            for place in self.gateway.places() {
                if self.group_of(Party::Agent(place)) == Some(group)
                    && let Some(Replica { state, .. }) = &self.replicas[group]
                    && state.orders.steady.contains(&self.id)
                {
                    let at = state.taken(place.bucket, Party::Server(self.id), self.incarnation);
                    let replies = self.gateway.skip(place, at);
                    self.reply(cx, replies);
                }
            }
            // What was skipped may have had other orders, or buckets that are gone.
            if self.directory.group(group).founders == 0 {
                self.gateway.doubt();
            }
        }
        for group in wishes.lost {
            let generation = self.replicas[group].as_ref().map_or(0, |it| it.generation);
            self.begin_again(cx, group, generation + 1);
        }
    }

    /// Begins a group again that stores nothing and has lost its state, with this
    /// [generation](Here::generation).
    fn begin_again(&mut self, cx: &mut Cx<'_>, group: usize, generation: u64) {
        let directory = Arc::clone(&self.directory);
        let here = Here {
            generation,
            ..self.here(cx, &directory, group)
        };
        let replica = Replica::new(here, false, self.times.patience(PAUSE));
        let before = self.replicas[group].replace(replica);
        for peer in directory.group(group).hosts() {
            self.pair(group, peer);
        }
        self.start_replica(cx, group);
        if before.is_some_and(|before| before.state.has_begun()) {
            let agent = Arc::clone(&directory.agent_of(group).name);
            cx.emit(AgentsEvent::Lost { agent });
        }
    }

    /// Runs a replica, and notes when it needs attention again.
    fn run(&mut self, cx: &mut Cx<'_>, group: usize) {
        let directory = Arc::clone(&self.directory);
        let here = self.here(cx, &directory, group);
        let Some(replica) = &mut self.replicas[group] else {
            return;
        };
        replica.run(here, &mut self.wishes);
        if replica.needs_ticks() {
            self.ticking.insert(group);
            self.ticks_at.get_or_insert(cx.now() + TICK);
        } else {
            self.ticking.remove(&group);
        }
        // What is due and can't be proposed yet waits for an event, such as a decision.
        let (size, due, elects) = (replica.size, replica.due(), replica.elects());
        self.announce_election(cx, group, elects);
        self.note_work(cx, group);
        let due = due.filter(|at| *at > here.now);
        let before = match due {
            Some(at) => self.alarm_of.insert(group, at),
            None => self.alarm_of.remove(&group),
        };
        if before != due {
            if let Some(before) = before {
                self.alarms.remove(&(before, group));
            }
            self.alarms.extend(due.map(|at| (at, group)));
        }
        let (leader, id) = (self.leader(group), here.scope.group.id);
        let before = core::mem::replace(&mut self.routes[group], leader);
        let has_grown = || {
            let told = self.sizes.get(&id).copied().unwrap_or_default();
            size.abs_diff(told) > told / 4 + SIZE_SLACK
        };
        let (led, leads) = (before == Some(self.id), leader == Some(self.id));
        if led != leads || leads && has_grown() {
            for peer in 0..self.peers.len() as u32 {
                self.announce(cx, peer, group);
            }
        }
        if before != leader && leader.is_some() {
            self.versions.has_news |= directory.register_group() == Some(group);
            self.reachable.insert(Party::Group(id));
        }
    }

    /// Handles a message to a replica. Returns `None` if it is invalid.
    fn deliver(
        &mut self,
        cx: &mut Cx<'_>,
        peer: u32,
        id: GroupId,
        mut message: &[u8],
    ) -> Option<()> {
        let directory = Arc::clone(&self.directory);
        let generation = message.number()?;
        let message = ToReplica::read(&mut message, self.peers.len() as u32)?;
        let Some(group) = directory.find_group(id) else {
            return Some(());
        };
        let replica = self.replicas[group]
            .as_ref()
            .filter(|it| it.paired.contains_key(&peer));
        let Some((replica, seat)) = replica.zip(directory.group(group).seat(peer)) else {
            return Some(());
        };
        if !replica.is_stored && replica.generation < generation {
            self.begin_again(cx, group, generation);
        }
        let here = self.here(cx, &directory, group);
        if let Some(replica) = &mut self.replicas[group]
            && replica.generation == generation
        {
            replica.handle(here, seat, message, &mut self.wishes);
            self.dirty.insert(group);
        }
        Some(())
    }

    /// Handles a peer's frame. Returns `None` if it is invalid.
    fn read(&mut self, cx: &mut Cx<'_>, peer: u32, from: &mut &[u8]) -> Option<()> {
        while !from.is_empty() && self.refusal.reason().is_none() {
            let (it, table) = (&mut self.peers[peer as usize], &self.directory.table);
            // Other replicas know better.
            let elsewhere = |id| {
                self.directory
                    .find_group(id)
                    .filter(|it| self.replicas[*it].is_none())
            };
            match Item::read(from)? {
                Item::Replica(id, message) => self.deliver(cx, peer, id, message)?,
                Item::Parcel(hops, parcel) => self.parcels.push_back((hops, parcel)),
                Item::Hello(hello) => self.meet(cx, peer, hello),
                Item::Leads(id, size) => {
                    if self.directory.find_group(id).is_some() {
                        self.sizes.insert(id, size);
                    }
                    if let Some(group) = elsewhere(id) {
                        it.leading.insert(id);
                        if self.routes[group].replace(peer) != Some(peer) {
                            self.reachable.insert(Party::Group(id));
                        }
                    }
                }
                Item::Follows(id) => {
                    it.leading.remove(&id);
                    if let Some(group) = elsewhere(id) {
                        self.forget_leader(group, peer);
                    }
                }
                Item::Elects(id, elects) => {
                    if elects && elsewhere(id).is_some() {
                        it.electing.insert(id);
                    } else {
                        it.electing.remove(&id);
                    }
                }
                Item::Table(is_last, piece) => {
                    it.table.extend_from_slice(piece);
                    if is_last {
                        let table = core::mem::take(&mut it.table);
                        it.taught = it.taught.max((&*table).number()?);
                        self.install(cx, &table)?;
                    }
                }
                // A peer that is behind may speak of an earlier change.
                Item::Holds(id, buckets) => {
                    if it.hello.as_ref()?.version > table.settled {
                        self.note_holder(id, &buckets);
                    }
                }
                Item::Done(version, groups) => {
                    if version == table.version {
                        it.done.extend(groups);
                        self.versions.has_news = true;
                    }
                }
            }
        }
        Some(())
    }

    /// Does everything that follows from what was handled, as far as there is time.
    fn settle(&mut self, cx: &mut Cx<'_>) {
        for _ in 0..STEPS {
            self.grant(cx);
            if !self.gateway.unsent.is_empty() {
                let mut parcels = Vec::new();
                self.gateway.flush(cx.now(), &mut parcels);
                self.parcels.extend(parcels.into_iter().map(|it| (0, it)));
            }
            if let Some((hops, parcel)) = self.parcels.pop_front() {
                self.route(cx, hops, parcel);
            } else if let Some(group) = self.dirty.pop_first() {
                self.run(cx, group);
            } else {
                self.tend_table(cx);
                self.send_again_to_reachable(cx.now());
                if !self.is_busy() {
                    break;
                }
            }
        }
        self.grant(cx);
        if self.tends_table() {
            self.ticks_at.get_or_insert(cx.now() + TICK);
        }
        for id in self.journal.oldest() {
            self.store_again(cx, id);
        }
        for peer in 0..self.peers.len() as u32 {
            self.send(cx, peer);
        }
        self.end_hand_over(cx);
    }

    /// Returns whether anything is left for [`settle`](Self::settle).
    fn is_busy(&self) -> bool {
        !(self.parcels.is_empty()
            && self.dirty.is_empty()
            && self.reachable.is_empty()
            && self.gateway.unsent.is_empty())
    }

    /// Ends the server if it was asked to, once others lead all that it has led.
    fn end_hand_over(&mut self, cx: &mut Cx<'_>) {
        let Some(waiting) = &mut self.handing_over else {
            return;
        };
        let replica = |owner: &Owner| self.replicas[*self.owners.get(owner)?].as_ref();
        waiting.retain(|owner| replica(owner).is_some_and(|it| it.leader().is_none()));
        if waiting.is_empty() && !self.gateway.is_waiting() {
            cx.shut_down();
        }
    }

    /// Lets replicas go on with their snapshots, each once the disk has its last piece.
    fn work(&mut self, cx: &mut Cx<'_>) {
        let (directory, durable) = (Arc::clone(&self.directory), self.journal.durable);
        let ready = self.working.iter().filter(|(_, end)| **end <= durable);
        for owner in Vec::from_iter(ready.map(|(owner, _)| *owner)) {
            self.working.remove(&owner);
            let Some(&group) = self.owners.get(&owner) else {
                continue;
            };
            let (here, end) = (self.here(cx, &directory, group), self.journal.end());
            if let Some(replica) = &mut self.replicas[group] {
                replica.work(here, &mut self.wishes);
                self.dirty.insert(group);
            }
            self.grant(cx);
            if self.journal.end() > end {
                self.working.insert(owner, self.journal.end());
            }
        }
    }

    /// Stores everything again that a replica needs, or the server itself.
    fn store_again(&mut self, cx: &mut Cx<'_>, owner: Owner) {
        if [DISK, TABLE_RECORD].contains(&owner) {
            self.store_own(cx, owner);
        } else if let Some(&group) = self.owners.get(&owner) {
            self.checkpoint(cx, group);
        }
    }

    fn checkpoint(&mut self, cx: &mut Cx<'_>, group: usize) {
        let directory = Arc::clone(&self.directory);
        let here = self.here(cx, &directory, group);
        if let Some(replica) = &mut self.replicas[group] {
            replica.checkpoint(here, &mut self.wishes);
        }
        self.grant(cx);
        self.note_work(cx, group);
    }

    /// Lets a replica go on with its snapshots soon, if it has any.
    fn note_work(&mut self, cx: &Cx<'_>, group: usize) {
        if self.replicas[group].as_ref().is_some_and(Replica::has_work)
            && let Some(owner) = owner(&self.directory, group, self.id)
            && *self.working.entry(owner).or_default() <= self.journal.durable
        {
            self.works_at.get_or_insert(cx.now() + BREAK);
        }
    }

    /// Returns the identity of the disk, or 0 until that is durable.
    const fn durable_disk(&self) -> u64 {
        if self.disk_storing.is_none() {
            self.disk
        } else {
            0
        }
    }

    fn tick(&mut self, cx: &mut Cx<'_>) {
        self.ticks_at = None;
        let directory = Arc::clone(&self.directory);
        let max = UNSAVED_MAX + 2 * self.journal.needed_size;
        let max = if self.disk_is_full { max / 2 } else { max };
        self.disk_is_full = cx.unsaved() > max;
        let disk = Disk {
            time: cx.storing_time(),
            is_full: self.disk_is_full,
            hangs: cx.disk_hangs(),
        };
        for group in core::mem::take(&mut self.ticking) {
            let here = self.here(cx, &directory, group);
            if let Some(replica) = &mut self.replicas[group] {
                replica.tick(here, disk, &mut self.wishes);
                self.dirty.insert(group);
            }
        }
        if self.tends_table() {
            self.versions.has_news = true;
            self.look_for_done(cx);
        }
        let (mut parcels, mut led) = (Vec::new(), BTreeMap::new());
        for place in self.gateway.places() {
            let is_led = |group| self.may_decide(group);
            // A bucket that moves may be with any group of its agent, and needs the one that takes it.
            let all_are_led = || directory.resharding(place.agent).all(is_led);
            let has_leader = self.group_of(Party::Agent(place)).is_some_and(is_led)
                && *led.entry(place.agent).or_insert_with(all_are_led);
            let limits = (has_leader, self.times.patience(TIMEOUT));
            let replies = self.gateway.tick(cx.now(), place, limits, &mut parcels);
            self.reply(cx, replies);
        }
        self.parcels.extend(parcels.into_iter().map(|it| (0, it)));
        if self.gateway.is_waiting() {
            self.ticks_at = Some(cx.now() + TICK);
        }
    }

    /// Returns the agents on this server that could not do without another replica, with the reason.
    fn lacking(&self) -> impl Iterator<Item = (&str, &'static str)> {
        let replicas = self.replicas.iter().enumerate();
        replicas.filter_map(|(group, replica)| {
            let reason = replica
                .as_ref()?
                .lacks(Scope::new(&self.directory, group), self.id)?;
            Some((&*self.directory.agent_of(group).name, reason))
        })
    }
}

impl Protocol for Agents {
    const WORD: &'static str = "agents";
    const BYTES: bool = true;
    const FLUSHES: bool = true;
    const VOLUMES: &'static [Volume] = &[Volume {
        name: "agents",
        kind: VolumeKind::Log,
    }];
    type Event = AgentsEvent;
    type Options = Composition;
    type Command<'a> = Command<'a>;

    fn new(config: &Config<Composition>) -> Self {
        let mut refusal = Refusal::default();
        if let Some(mistake) = config.protocol.mistakes(config.servers).first() {
            refusal.refuse(mistake.to_string());
        }
        let table = match refusal.reason() {
            Some(_) => Table::default(),
            None => Table::of(&config.protocol, config.servers),
        };
        // An unknown type is a mistake.
        let directory = Directory::new(table.into(), &config.protocol.types).unwrap_or_default();
        let groups = directory.groups.len();
        Self {
            id: config.id,
            incarnation: config.incarnation,
            is_ephemeral: config.ephemeral,
            times: config.times.clone(),
            kept: config.limits.high_water / 4,
            file: config.protocol.clone(),
            directory: Arc::new(directory),
            versions: Versions::default(),
            owners: BTreeMap::new(),
            holders: BTreeMap::new(),
            sizes: BTreeMap::new(),
            replicas: (0..groups).map(|_| None).collect(),
            peers: (0..config.servers).map(|_| Peer::default()).collect(),
            routes: (0..groups).map(|_| None).collect(),
            gateway: Gateway::new(config.id, config.incarnation),
            journal: Journal::new(config.limits.high_water),
            recovery: Recovery::default(),
            disk: 0,
            disk_storing: None,
            disk_is_full: false,
            refusal,
            wishes: Wishes::default(),
            parcels: VecDeque::new(),
            reachable: BTreeSet::new(),
            dirty: BTreeSet::new(),
            ticking: BTreeSet::new(),
            ticks_at: None,
            alarms: BTreeSet::new(),
            alarm_of: BTreeMap::new(),
            working: BTreeMap::new(),
            works_at: None,
            handing_over: None,
        }
    }

    fn longest_command(limits: &Limits) -> usize {
        limits.text
    }

    fn parse<'a>(_: &Limits, line: &'a str) -> Result<Command<'a>, String> {
        // The node answers it, but only if the protocol does not take it.
        if line == "codes" {
            return Err("codes is no message for an agent".into());
        }
        if let Some(order) = line.strip_prefix("@grid ") {
            return Order::parse(order).map(Command::Order);
        }
        Ok(match line.strip_prefix("agent ") {
            Some(name) => Command::Choose(name),
            None => Command::Message(line),
        })
    }

    fn needed_role(command: &Command<'_>) -> Role {
        match command {
            Command::Choose(_) | Command::Order(Order::Show | Order::Clock) => Role::Read,
            Command::Order(Order::Trace) => Role::Admin,
            Command::Order(Order::Want(_) | Order::Plan | Order::Apply(_)) => Role::Admin,
            Command::Message(_) => Role::Speak,
        }
    }

    fn recovered(&mut self, _: VolumeId, number: u64, record: &[u8]) {
        if !self.journal.recover(&mut self.recovery, number, record) {
            let servers = self.peers.len() as u32;
            self.refusal.refuse_record(record, servers, |_| false);
        }
    }

    fn refusal(&self) -> Option<&str> {
        self.refusal.reason()
    }

    fn start(&mut self, cx: &mut Cx<'_>) {
        if self.refusal.reason().is_none() {
            self.recover(cx);
        }
        if self.refusal.reason().is_some() {
            cx.crash();
        }
    }

    fn stored(&mut self, cx: &mut Cx<'_>, _: VolumeId, next: u64) {
        let (counts, through) = self.journal.stored(next);
        for (owner, count) in counts {
            if let Some(&group) = self.owners.get(&owner)
                && let Some(replica) = &mut self.replicas[group]
            {
                replica.handle_stored(count);
                self.dirty.insert(group);
            }
        }
        if let Some(through) = through {
            cx.discard(LOG, through);
        }
        if self.disk_storing.take_if(|last| *last < next).is_some() {
            for group in 0..self.replicas.len() {
                if self.is_stored(group) {
                    self.start_replica(cx, group);
                }
            }
            for peer in 0..self.peers.len() as u32 {
                self.greet(cx, peer);
            }
            self.versions.has_news = true;
        }
        if self.working.values().any(|end| *end <= next) {
            self.works_at.get_or_insert(cx.now() + BREAK);
        }
        self.report_stored(cx);
    }

    fn peer_up(&mut self, cx: &mut Cx<'_>, peer: u32) {
        self.peers[peer as usize] = Peer {
            is_up: true,
            ..Peer::default()
        };
        self.greet(cx, peer);
    }

    fn peer_down(&mut self, _: &mut Cx<'_>, peer: u32) {
        self.peers[peer as usize] = Peer::default();
        self.versions.has_news = true;
        self.pair_all(peer);
        for group in 0..self.routes.len() {
            self.forget_leader(group, peer);
        }
    }

    fn message(
        &mut self,
        cx: &mut Cx<'_>,
        peer: u32,
        _: Conn,
        mut body: &[u8],
    ) -> Result<Receipt, CloseReason> {
        match self.read(cx, peer, &mut body) {
            Some(()) => Ok(Receipt::Kept),
            // A later release puts what it adds at the end of a frame.
            None if cx.version_of(peer) > Self::VERSION => Ok(Receipt::Kept),
            None => Err(CloseReason::Malformed),
        }
    }

    fn command(&mut self, cx: &mut Cx<'_>, client: Conn, command: Command<'_>) {
        if !self.gateway.knows(client) {
            self.gateway.keep(|conn| cx.is_open(conn));
        }
        let message = match command {
            Command::Message(message) => message,
            Command::Order(order) => return self.obey(cx, client, order),
            Command::Choose(name) => {
                // If there is none, its messages must not reach another agent.
                self.gateway.choose(client, name);
                if self.directory.find(name).is_some() {
                    return;
                }
                let names: Vec<_> = self.directory.names().take(20).collect();
                let why = format!("there is no agent {name:?}: expected {}", names.join(", "));
                let replies = self.gateway.refuse(client, ErrorCode::Invalid, why);
                return self.reply(cx, replies);
            }
        };
        let first = self.directory.agents.first().map(|it| &*it.name);
        let Some(name) = self.gateway.agent_of(client).or(first) else {
            let why = "the grid's file has no agents".into();
            let replies = self.gateway.refuse(client, ErrorCode::Unavailable, why);
            return self.reply(cx, replies);
        };
        let Some(agent) = self.directory.find(name) else {
            let why = "the agent that was chosen last does not exist".into();
            let replies = self.gateway.refuse(client, ErrorCode::Invalid, why);
            return self.reply(cx, replies);
        };
        let replies = if let Some(place) = self.directory.place(agent, message.as_bytes()) {
            if self.directory.agents[agent].local_reads
                && !self.gateway.owes(client)
                && self
                    .read_here(cx, client, (agent, place), message.as_bytes())
                    .is_some()
            {
                return;
            }
            let request = self.submit(cx, (Some(client), message.as_bytes()), place);
            if trace::observes(cx) {
                let asked = AgentsEvent::Asked {
                    client,
                    sender: self.gateway.sender(request),
                    agent: Arc::clone(&self.directory.agents[agent].name),
                    message: message.into(),
                };
                trace::emit(cx, asked);
            }
            return;
        } else {
            let name = &self.directory.agents[agent].name;
            let echo = crate::agent::echo(message.as_bytes());
            let why = format!("{echo}: {name} is sharded, and this concerns all of its keys");
            self.gateway.refuse(client, ErrorCode::Invalid, why)
        };
        self.reply(cx, replies);
    }

    fn refused(&mut self, cx: &mut Cx<'_>, client: Conn, reason: &str) {
        let replies = self.gateway.refuse(client, cx.error_code(), reason.into());
        self.reply(cx, replies);
    }

    fn status(&mut self, cx: &mut Cx<'_>, client: Conn) {
        let line = format!(
            "status {} {}{}",
            cx.status(),
            self.describe(),
            cx.readiness(self)
        );
        let replies = self.gateway.reply(client, Reply::text(line));
        self.reply(cx, replies);
    }

    fn unready(&self, _: u32, _: u32) -> Option<String> {
        if !self.runs_agents() {
            return Some("it waits for the table of agents".into());
        }
        let (name, reason) = self.lacking().next()?;
        Some(format!("agent {name}: {reason}"))
    }

    fn gauges(&self) -> Vec<ProtocolGauge> {
        let here = self.replicas.iter().flatten();
        let leads = here.clone().filter(|it| it.leads()).count() as u64;
        let count = here.count() as u64;
        let quorum = self.lacking().all(|(_, reason)| reason != NO_QUORUM);
        let lacking = self.lacking().count() as u64;
        [
            ("replicas", "Replicas of agents on this server", count),
            ("leads", "Replicas on this server that lead", leads),
            (
                "lacking",
                "Replicas that could not replace another one",
                lacking,
            ),
            (
                "quorum",
                "Whether the replicas on this server all reach enough voters",
                quorum.into(),
            ),
        ]
        .map(|(name, help, value)| ProtocolGauge::new(name, help, value))
        .into()
    }

    fn named_gauges(&self) -> Vec<NamedGauge> {
        self.measure()
    }

    fn flush(&mut self, cx: &mut Cx<'_>) {
        self.settle(cx);
    }

    fn hand_over(&mut self) -> bool {
        let mut led = Vec::new();
        for (&owner, &group) in &self.owners {
            if self.replicas[group].as_mut().is_some_and(Replica::retire) {
                led.push(owner);
                self.dirty.insert(group);
            }
        }
        self.handing_over = Some(led).filter(|it| !it.is_empty());
        self.handing_over.is_some()
    }

    fn is_full(&self) -> bool {
        self.gateway.is_full()
    }

    fn owes(&self, client: Conn) -> bool {
        self.gateway.owes(client)
    }

    fn timeout(&mut self, cx: &mut Cx<'_>) {
        let now = cx.now();
        if self.ticks_at.is_some_and(|at| at <= now) {
            self.tick(cx);
        }
        if self.works_at.take_if(|at| *at <= now).is_some() {
            self.work(cx);
        }
        while let Some((at, group)) = self.alarms.first().copied().filter(|(at, _)| *at <= now) {
            self.alarms.remove(&(at, group));
            self.alarm_of.remove(&group);
            self.dirty.insert(group);
        }
    }

    fn next_timeout(&self) -> Option<Instant> {
        if self.is_busy() {
            return Some(Instant::ZERO);
        }
        let alarm = self.alarms.first().map(|(at, _)| *at);
        alarm
            .into_iter()
            .chain(self.ticks_at)
            .chain(self.works_at)
            .min()
    }
}

impl Composition {
    /// Returns the services of a server, if any server has a [group agent](crate::AgentType::group): all other
    /// agents as one, then those groups that this server is in.
    #[must_use]
    pub fn services(&self, server: u32) -> Option<ServiceList> {
        self.agents.iter().find(|it| self.is_group(it))?;
        let mut list = ServiceList::new()
            .with::<Agents>(".agents", self.without_groups())
            .essential();
        for agent in self.agents.iter().filter(|it| it.may_use(server)) {
            if let Some(add) = self.kind(&agent.kind).and_then(|it| it.service) {
                list = add(list, &agent.name);
            }
        }
        Some(list)
    }
}
