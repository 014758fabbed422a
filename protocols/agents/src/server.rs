//! A server's host for all of its agents.

#[doc(hidden)]
pub mod flaws;
mod reads;
mod report;

use crate::codec::{Read, Write};
use crate::composition::Composition;
use crate::directory::{Directory, hash};
use crate::event::AgentsEvent;
use crate::gateway::{Gateway, Replies, Reply};
use crate::journal::{GroupId, Journal, Recovery};
use crate::letter::Party;
use crate::parcel::{Content, MAX_HOPS, Parcel};
use crate::replica::{Here, Replica, ToReplica, ToStore, Wishes};
use crate::state::Scope;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_consensus::{Disk, PAUSE};
use chatroom_core::{
    CloseReason, Config, Context, ErrorCode, Limits, NamedGauge, Protocol, ProtocolGauge, Receipt,
    Refusal, Times,
};
use chatroom_machine::{Conn, Duration, Instant, Role, Volume, VolumeId, VolumeKind};

/// The only volume.
const LOG: VolumeId = VolumeId(0);
/// The interval of the timer while anything is unfinished.
const TICK: Duration = Duration::from_millis(100);
/// How long a client's message may wait while nobody leads its agent.
const TIMEOUT: Duration = Duration::from_millis(2_000);
/// The length in bytes from which messages to a peer are sent.
const FRAME: usize = 32 << 10;
/// How many steps are taken before the server looks at its links again.
const STEPS: usize = 10_000;
/// How many bytes may wait for the disk, in addition to twice the size of all snapshots, before replicas
/// neither lead nor accept anything, until it is half as much.
const UNSAVED_MAX: usize = 32 << 20;
/// What stores the identity of the disk, as if it were a group.
const DISK: GroupId = (0, 0);

type Cx<'a> = Context<'a, AgentsEvent>;

/// All agents of a [`Composition`] that have replicas on this server, and the clients of any agent.
///
/// A client's line is a message to the agent that it has named in a line `agent NAME`, or else to the
/// first one. Each answer is a line.
#[derive(Debug)]
pub struct Agents {
    id: u32,
    incarnation: u64,
    is_ephemeral: bool,
    times: Times,
    /// See [`Here::kept`].
    kept: usize,
    directory: Arc<Directory>,
    /// By group; `None` for those without a replica here.
    replicas: Vec<Option<Replica>>,
    /// By id.
    peers: Vec<Peer>,
    /// The server that leads the replicas of a group, as far as this one was told.
    routes: Vec<Option<u32>>,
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
    /// Groups for which something happened.
    dirty: BTreeSet<usize>,
    /// Groups that are unfinished, and when to look at them.
    ticking: BTreeSet<usize>,
    ticks_at: Option<Instant>,
    /// When to look at single groups.
    alarms: BTreeSet<(Instant, usize)>,
    alarm_of: BTreeMap<usize, Instant>,
}

#[derive(Debug, Default)]
struct Peer {
    is_up: bool,
    /// The agents that it describes as this server does.
    fits: BTreeSet<usize>,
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
}

impl Agents {
    fn here<'a>(&self, cx: &Cx<'_>, directory: &'a Directory, group: usize) -> Here<'a> {
        Here {
            scope: scope(directory, group),
            group,
            server: self.id,
            incarnation: self.incarnation,
            now: cx.now(),
            observes: cx.observes(),
            generation: self.replicas[group].as_ref().map_or(0, |it| it.generation),
            kept: self.kept,
        }
    }

    fn id_of(&self, group: usize) -> GroupId {
        (
            self.directory.agent_of(group).id,
            self.directory.groups[group].shard,
        )
    }

    fn is_stored(&self, group: usize) -> bool {
        self.directory.agent_of(group).durable && !self.is_ephemeral
    }

    /// Returns a number that is the same on servers that agree on where an agent's replicas are.
    fn structure(&self, agent: usize) -> u64 {
        let groups = self.directory.groups.iter().filter(|it| it.agent == agent);
        let voters: Vec<_> = groups.map(|it| &it.voters).collect();
        let agent = &self.directory.agents[agent];
        let text = format!("{} {:?} {}", agent.kind.name, voters, agent.durable);
        hash(text.as_bytes())
    }

    /// Creates the replicas of this server from what was recovered.
    fn create_replicas(&mut self, cx: &mut Cx<'_>) {
        let directory = Arc::clone(&self.directory);
        let mut recovered = core::mem::take(&mut self.recovery).groups;
        if let Some(disk) = recovered.remove(&DISK) {
            self.disk = (&*disk.snapshot).number().unwrap_or_default();
            self.journal.keep(DISK, &disk);
        }
        if !self.is_ephemeral && self.disk == 0 {
            self.disk = self.incarnation;
            self.store_disk(cx);
        }
        for (group, it) in directory.groups.iter().enumerate() {
            if !it.voters.contains(&self.id) {
                continue;
            }
            let here = self.here(cx, &directory, group);
            let is_stored = self.is_stored(group);
            let mut replica = Replica::new(here, is_stored, self.times.patience(PAUSE));
            let id = self.id_of(group);
            let name = &directory.agent_of(group).name;
            if let Some(found) = recovered.remove(&id).filter(|_| is_stored) {
                if found.voters != it.voters {
                    return self.refusal.refuse(format!(
                        "the replicas of the agent {name} are stored on servers {:?}, and the grid's file \
                         places them on {:?}: undo that change of the file",
                        found.voters, it.voters
                    ));
                }
                self.journal.keep(id, &found);
                let records: Vec<_> = found.records.iter().map(|(_, it)| &**it).collect();
                if !replica.recover(here, &found.snapshot, &records) {
                    return self.refusal.refuse(format!(
                        "the stored state of the agent {name} can't be read by its type {}: start the \
                         program that wrote it",
                        directory.agent_of(group).kind.name
                    ));
                }
            } else if is_stored {
                let (snapshot, records) = replica.checkpoint();
                self.store(cx, group, ToStore::Checkpoint(snapshot, records));
            }
            self.replicas[group] = Some(replica);
        }
        if !recovered.is_empty() {
            let count = recovered.len();
            self.refusal.refuse(format!(
                "{count} replicas are stored here whose agents are not in the grid's file, or not on this \
                 server: undo that change of the file"
            ));
        }
    }

    fn store_disk(&mut self, cx: &mut Cx<'_>) {
        let mut bytes = Vec::new();
        bytes.number(self.disk);
        let mut last = 0;
        let checkpoint = ToStore::Checkpoint(bytes, Vec::new());
        self.journal.store(DISK, &[], checkpoint, |record| {
            last = cx.store(LOG, record);
            last
        });
        self.disk_storing = Some(last);
    }

    fn store(&mut self, cx: &mut Cx<'_>, group: usize, what: ToStore) {
        let (id, directory) = (self.id_of(group), Arc::clone(&self.directory));
        let voters = &directory.groups[group].voters;
        self.journal
            .store(id, voters, what, |record| cx.store(LOG, record));
    }

    /// Runs the replicas: those that store nothing at once, the others with the identity of the disk.
    fn start_replicas(&mut self, cx: &mut Cx<'_>, are_stored: bool) {
        let directory = Arc::clone(&self.directory);
        let disk = match are_stored {
            true => self.disk,
            false => self.incarnation,
        };
        for group in 0..self.replicas.len() {
            let here = self.here(cx, &directory, group);
            if let Some(replica) = &mut self.replicas[group]
                && replica.is_stored == are_stored
            {
                replica.start(here, disk.max(1), &mut self.wishes);
                self.dirty.insert(group);
            }
        }
    }

    /// Returns the server that decides what a group receives, as far as this one knows.
    fn leader(&self, group: usize) -> Option<u32> {
        let voters = &self.directory.groups[group].voters;
        match &self.replicas[group] {
            Some(replica) if replica.leads() => Some(self.id),
            Some(replica) => replica.leader().map(|leader| voters[leader as usize]),
            None => self.routes[group].or_else(|| {
                let is_up = |id: &&u32| self.peers[**id as usize].is_up;
                voters.iter().find(is_up).copied()
            }),
        }
    }

    /// Adds something to the next frame for a peer.
    fn push(&mut self, cx: &mut Cx<'_>, peer: u32, write: impl FnOnce(&mut Vec<u8>)) {
        let it = &mut self.peers[peer as usize];
        if it.is_up {
            write(&mut it.frame);
            if it.frame.len() >= FRAME {
                self.send(cx, peer);
            }
        }
    }

    fn send(&mut self, cx: &mut Cx<'_>, peer: u32) {
        let frame = core::mem::take(&mut self.peers[peer as usize].frame);
        if !frame.is_empty() {
            cx.send(peer, &frame);
        }
    }

    /// Hands a parcel to its receiver, or to a server that knows more.
    fn route(&mut self, cx: &mut Cx<'_>, hops: u8, parcel: Parcel) {
        let place = match parcel.to {
            Party::Server(server) if server == self.id => {
                return self.receive(cx, parcel.content);
            }
            Party::Server(server) => {
                if (server as usize) < self.peers.len() {
                    self.forward(cx, server, hops, &parcel);
                }
                return;
            }
            Party::Agent(place) => place,
        };
        let Some(group) = self.directory.group_of(place) else {
            return;
        };
        let leader = self.leader(group);
        if leader.is_some_and(|leader| leader != self.id) && hops < MAX_HOPS {
            self.forward(cx, leader.unwrap_or_default(), hops, &parcel);
        }
        if leader != Some(self.id) {
            return;
        }
        let directory = Arc::clone(&self.directory);
        let here = self.here(cx, &directory, group);
        let Some(replica) = &mut self.replicas[group] else {
            return;
        };
        match parcel.content {
            Content::Letter(entry) => replica.receive(here, entry, &mut self.wishes),
            Content::Took(by, at) => replica.handle_taken(cx.now(), place.bucket, by, at),
            Content::Answer(..) => {}
        }
        self.dirty.insert(group);
    }

    fn forward(&mut self, cx: &mut Cx<'_>, server: u32, hops: u8, parcel: &Parcel) {
        self.push(cx, server, |out| {
            out.push(1);
            out.push(hops + 1);
            parcel.write(out);
        });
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
                    let replies = self.gateway.handle_answer(incarnation, request, text);
                    self.reply(cx, replies);
                }
            }
            Content::Took(..) | Content::Letter(_) => {}
        }
        self.parcels.extend(parcels.into_iter().map(|it| (0, it)));
    }

    fn reply(&self, cx: &mut Cx<'_>, replies: Replies) {
        for (client, request, reply) in replies {
            if cx.observes() && reply != Reply::Text(None) {
                cx.emit(AgentsEvent::Answered {
                    client,
                    sender: self.gateway.sender(request),
                    is_error: matches!(reply, Reply::Error(..)),
                });
            }
            match reply {
                Reply::Text(Some(mut text)) => {
                    text.push(b'\n');
                    cx.reply(client, &text);
                }
                Reply::Text(None) => {}
                Reply::Error(code, why) => cx.refuse_with(client, code, &why),
            }
        }
    }

    /// Does what replicas want.
    fn grant(&mut self, cx: &mut Cx<'_>) {
        let wishes = core::mem::take(&mut self.wishes);
        for event in wishes.events {
            cx.emit(event);
        }
        for (group, what) in wishes.records {
            self.store(cx, group, what);
        }
        for (group, server, message) in wishes.messages {
            let (agent, shard) = self.id_of(group);
            self.push(cx, server, |out| {
                out.push(0);
                out.number(agent);
                out.number(shard.into());
                out.bytes(&message);
            });
        }
        for (incarnation, request, text) in wishes.answers {
            let replies = self.gateway.handle_answer(incarnation, request, text);
            self.reply(cx, replies);
        }
        let parcels = wishes.parcels.into_iter().map(|parcel| (0, parcel));
        self.parcels.extend(parcels);
        for group in wishes.skipped {
            for place in self.gateway.places() {
                if self.directory.group_of(place) == Some(group)
                    && let Some(replica) = &self.replicas[group]
                {
                    let at = replica.state.taken(place.bucket, Party::Server(self.id));
                    let replies = self.gateway.skip(place, at);
                    self.reply(cx, replies);
                }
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
        let mut replica = Replica::new(here, false, self.times.patience(PAUSE));
        for (index, peer) in (0..).zip(&directory.groups[group].voters) {
            let peer = &self.peers[*peer as usize];
            if peer.fits.contains(&directory.groups[group].agent) {
                replica.handle_peer(index, true);
            }
        }
        replica.start(here, self.incarnation.max(1), &mut self.wishes);
        let before = self.replicas[group].replace(replica);
        self.dirty.insert(group);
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
        let due = replica.due().filter(|at| *at > here.now);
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
        let leader = self.leader(group);
        let before = core::mem::replace(&mut self.routes[group], leader);
        if before == leader {
            return;
        }
        if leader.is_some() {
            self.send_again_to(here.now, &[group].into());
        }
        if before == Some(self.id) || leader == Some(self.id) {
            for peer in 0..self.peers.len() as u32 {
                self.announce(cx, peer, group);
            }
        }
    }

    /// Sends everything again that waits for some parties, because they can be reached again.
    fn send_again(&mut self, now: Instant, concerns: impl Fn(&Directory, Party) -> bool) {
        let directory = Arc::clone(&self.directory);
        let mut parcels = Vec::new();
        for place in self.gateway.places() {
            if concerns(&directory, Party::Agent(place)) {
                self.gateway.send_all(place, &mut parcels);
            }
        }
        self.parcels.extend(parcels.into_iter().map(|it| (0, it)));
        for (group, replica) in self.replicas.iter_mut().enumerate() {
            if let Some(replica) = replica
                && replica.state.waiting > 0
                && replica.leads()
            {
                replica.send_again(now, |party| concerns(&directory, party));
                self.dirty.insert(group);
            }
        }
    }

    /// Sends everything again that waits for groups that have a new leader.
    fn send_again_to(&mut self, now: Instant, groups: &BTreeSet<usize>) {
        if !groups.is_empty() {
            self.send_again(now, |directory, party| match party {
                Party::Agent(place) => {
                    { directory.group_of(place) }.is_some_and(|group| groups.contains(&group))
                }
                Party::Server(_) => false,
            });
        }
    }

    /// Tells a peer whether this server leads a group.
    fn announce(&mut self, cx: &mut Cx<'_>, peer: u32, group: usize) {
        let (agent, shard) = self.id_of(group);
        let leads = self.routes[group] == Some(self.id);
        self.push(cx, peer, |out| {
            out.push(if leads { 3 } else { 4 });
            out.number(agent);
            out.number(shard.into());
        });
    }

    /// Tells a peer which agents this server knows.
    fn introduce(&mut self, cx: &mut Cx<'_>, peer: u32) {
        let count = self.directory.agents.len();
        let mut frame = Vec::new();
        frame.push(2);
        frame.number(count as u64);
        for agent in 0..count {
            frame.number(self.directory.agents[agent].id);
            frame.number(self.structure(agent));
        }
        cx.send(peer, &frame);
    }

    /// Handles the agents that a peer knows.
    fn meet(&mut self, cx: &mut Cx<'_>, peer: u32, from: &mut &[u8]) -> Option<()> {
        let mut known = BTreeMap::new();
        for _ in 0..from.number()? {
            known.insert(from.number()?, from.number()?);
        }
        let directory = Arc::clone(&self.directory);
        for (index, agent) in directory.agents.iter().enumerate() {
            if known.get(&agent.id) == Some(&self.structure(index)) {
                self.peers[peer as usize].fits.insert(index);
            } else {
                let agent = Arc::clone(&agent.name);
                cx.emit(AgentsEvent::Differs { agent, peer });
            }
        }
        self.handle_peer(peer, true);
        for group in 0..self.replicas.len() {
            if self.routes[group] == Some(self.id) {
                self.announce(cx, peer, group);
            }
        }
        self.send_again(cx.now(), |_, party| party == Party::Server(peer));
        Some(())
    }

    /// Tells the replicas of agents that a peer also has that it is up or down.
    fn handle_peer(&mut self, peer: u32, is_up: bool) {
        let directory = Arc::clone(&self.directory);
        for (group, it) in directory.groups.iter().enumerate() {
            let index = it.voters.iter().position(|id| *id == peer);
            if let Some(index) = index
                && self.peers[peer as usize].fits.contains(&it.agent)
                && let Some(replica) = &mut self.replicas[group]
            {
                replica.handle_peer(index as u32, is_up);
                self.dirty.insert(group);
            }
            if !is_up && self.routes[group] == Some(peer) {
                self.routes[group] = None;
            }
        }
    }

    /// Handles a peer's frame. Returns `None` if it is invalid.
    fn read(&mut self, cx: &mut Cx<'_>, peer: u32, from: &mut &[u8]) -> Option<()> {
        let mut led = BTreeSet::new();
        while !from.is_empty() {
            match from.byte()? {
                0 => {
                    let (agent, shard, mut message) =
                        (from.number()?, from.small()?, from.bytes()?);
                    let Some(group) = self.directory.group(agent, shard) else {
                        continue;
                    };
                    let directory = Arc::clone(&self.directory);
                    let voters = &directory.groups[group].voters;
                    let index = voters.iter().position(|id| *id == peer);
                    let fits = { &self.peers[peer as usize].fits }
                        .contains(&directory.groups[group].agent);
                    let generation = message.number()?;
                    let message = ToReplica::read(&mut message, voters.len() as u32)?;
                    let Some(index) = index.filter(|_| fits) else {
                        continue;
                    };
                    if { &self.replicas[group] }
                        .as_ref()
                        .is_some_and(|it| !it.is_stored && it.generation < generation)
                    {
                        self.begin_again(cx, group, generation);
                    }
                    let here = self.here(cx, &directory, group);
                    if let Some(replica) = &mut self.replicas[group]
                        && replica.generation == generation
                    {
                        replica.handle(here, index as u32, message, &mut self.wishes);
                        self.dirty.insert(group);
                    }
                }
                1 => {
                    let (hops, parcel) = (from.byte()?, Parcel::read(from)?);
                    self.parcels.push_back((hops, parcel));
                }
                2 => self.meet(cx, peer, from)?,
                tag @ (3 | 4) => {
                    let (agent, shard) = (from.number()?, from.small()?);
                    let group = self.directory.group(agent, shard);
                    // Other replicas know better.
                    let group = group.filter(|group| self.replicas[*group].is_none());
                    if let Some(group) = group.filter(|_| tag == 3) {
                        self.routes[group] = Some(peer);
                        led.insert(group);
                    } else if let Some(group) = group {
                        self.routes[group].take_if(|leader| *leader == peer);
                    }
                }
                _ => return None,
            }
        }
        self.send_again_to(cx.now(), &led);
        Some(())
    }

    /// Does everything that follows from what was handled, as far as there is time.
    fn settle(&mut self, cx: &mut Cx<'_>) {
        for _ in 0..STEPS {
            self.grant(cx);
            if let Some((hops, parcel)) = self.parcels.pop_front() {
                self.route(cx, hops, parcel);
            } else if let Some(group) = self.dirty.pop_first() {
                self.run(cx, group);
            } else {
                break;
            }
        }
        self.grant(cx);
        while let Some(id) = self.journal.oldest() {
            self.store_again(cx, id);
        }
        for peer in 0..self.peers.len() as u32 {
            self.send(cx, peer);
        }
    }

    /// Stores everything again that a group needs.
    fn store_again(&mut self, cx: &mut Cx<'_>, id: GroupId) {
        if id == DISK {
            return self.store_disk(cx);
        }
        let group = self.directory.group(id.0, id.1);
        let Some(group) = group.filter(|group| self.replicas[*group].is_some()) else {
            return;
        };
        if let Some(replica) = &mut self.replicas[group] {
            let (snapshot, records) = replica.checkpoint();
            self.store(cx, group, ToStore::Checkpoint(snapshot, records));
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
        let mut parcels = Vec::new();
        for place in self.gateway.places() {
            let group = directory.group_of(place);
            let has_leader = group.is_some_and(|group| match &self.replicas[group] {
                Some(replica) => replica.leads() || replica.leader().is_some(),
                None => self.routes[group].is_some(),
            });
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
            let reason = replica.as_ref()?.lacks()?;
            Some((&*self.directory.agent_of(group).name, reason))
        })
    }
}

fn scope(directory: &Directory, group: usize) -> Scope<'_> {
    Scope {
        directory,
        agent: directory.agent_of(group),
        group: &directory.groups[group],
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
        let directory = match refusal.reason() {
            Some(_) => Directory::default(),
            None => Directory::new(&config.protocol, config.servers),
        };
        let groups = directory.groups.len();
        Self {
            id: config.id,
            incarnation: config.incarnation,
            is_ephemeral: config.ephemeral,
            times: config.times.clone(),
            kept: config.limits.high_water / 4,
            directory: Arc::new(directory),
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
            dirty: BTreeSet::new(),
            ticking: BTreeSet::new(),
            ticks_at: None,
            alarms: BTreeSet::new(),
            alarm_of: BTreeMap::new(),
        }
    }

    fn longest_command(limits: &Limits) -> usize {
        limits.text
    }

    fn parse<'a>(_: &Limits, line: &'a str) -> Result<Command<'a>, String> {
        match line.strip_prefix("agent ") {
            Some(name) => Ok(Command::Choose(name)),
            // The node answers it, but only if the protocol does not take it.
            None if line == "codes" => Err("codes is no message for an agent".into()),
            None => Ok(Command::Message(line)),
        }
    }

    fn needed_role(command: &Command<'_>) -> Role {
        match command {
            Command::Choose(_) => Role::Read,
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
            self.create_replicas(cx);
        }
        if self.refusal.reason().is_some() {
            return cx.crash();
        }
        self.start_replicas(cx, false);
        if self.disk_storing.is_none() {
            self.start_replicas(cx, true);
        }
    }

    fn stored(&mut self, cx: &mut Cx<'_>, _: VolumeId, next: u64) {
        let (counts, through) = self.journal.stored(next);
        for ((agent, shard), count) in counts {
            if let Some(group) = self.directory.group(agent, shard)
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
            self.start_replicas(cx, true);
        }
    }

    fn peer_up(&mut self, cx: &mut Cx<'_>, peer: u32) {
        self.peers[peer as usize] = Peer {
            is_up: true,
            ..Peer::default()
        };
        self.introduce(cx, peer);
    }

    fn peer_down(&mut self, _: &mut Cx<'_>, peer: u32) {
        self.handle_peer(peer, false);
        self.peers[peer as usize] = Peer::default();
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
            None => Err(CloseReason::Malformed),
        }
    }

    fn command(&mut self, cx: &mut Cx<'_>, client: Conn, command: Command<'_>) {
        if !self.gateway.knows(client) {
            self.gateway.keep(|conn| cx.is_open(conn));
        }
        let message = match command {
            Command::Message(message) => message,
            Command::Choose(name) => {
                if let Some(agent) = self.directory.find(name) {
                    return self.gateway.choose(client, agent);
                }
                // Its messages must not reach another agent.
                self.gateway.choose(client, usize::MAX);
                let names = self.directory.agents.iter().take(20).map(|it| &*it.name);
                let names: Vec<_> = names.collect();
                let why = format!("there is no agent {name:?}: expected {}", names.join(", "));
                let replies = self.gateway.refuse(client, ErrorCode::Invalid, why);
                return self.reply(cx, replies);
            }
        };
        let agent = self.gateway.agent_of(client);
        let replies = if self.directory.agents.is_empty() {
            let why = "the grid's file has no agents".into();
            self.gateway.refuse(client, ErrorCode::Unavailable, why)
        } else if agent >= self.directory.agents.len() {
            let why = "the agent that was chosen last does not exist".into();
            self.gateway.refuse(client, ErrorCode::Invalid, why)
        } else if let Some(place) = self.directory.place(agent, message.as_bytes()) {
            if let Some(answer) = self.read_here(client, agent, place, message.as_bytes()) {
                let replies = self.gateway.reply(client, Reply::Text(Some(answer)));
                return self.reply(cx, replies);
            }
            let mut parcels = Vec::new();
            let message = (client, message.as_bytes());
            let request = { &mut self.gateway }.submit(cx.now(), message, place, &mut parcels);
            if cx.observes() {
                cx.emit(AgentsEvent::Asked {
                    client,
                    sender: self.gateway.sender(request),
                    agent: Arc::clone(&self.directory.agents[agent].name),
                    message: message.1.into(),
                });
            }
            self.parcels.extend(parcels.into_iter().map(|it| (0, it)));
            self.ticks_at.get_or_insert(cx.now() + TICK);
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
        let replies = self.gateway.reply(client, Reply::Text(Some(line.into())));
        self.reply(cx, replies);
    }

    fn unready(&self, _: u32, _: u32) -> Option<String> {
        let (name, reason) = self.lacking().next()?;
        Some(format!("agent {name}: {reason}"))
    }

    fn gauges(&self) -> Vec<ProtocolGauge> {
        let here = self.replicas.iter().flatten();
        let leads = here.clone().filter(|it| it.leads()).count() as u64;
        let count = here.count() as u64;
        let lacking = self.lacking().count() as u64;
        [
            ("replicas", "Replicas of agents on this server", count),
            ("leads", "Replicas on this server that lead", leads),
            (
                "lacking",
                "Replicas that could not replace another one",
                lacking,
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
        while let Some((at, group)) = self.alarms.first().copied().filter(|(at, _)| *at <= now) {
            self.alarms.remove(&(at, group));
            self.alarm_of.remove(&group);
            self.dirty.insert(group);
        }
    }

    fn next_timeout(&self) -> Option<Instant> {
        if !self.parcels.is_empty() || !self.dirty.is_empty() {
            return Some(Instant::ZERO);
        }
        let alarm = self.alarms.first().map(|(at, _)| *at);
        alarm.into_iter().chain(self.ticks_at).min()
    }
}
