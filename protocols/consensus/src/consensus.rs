//! One server: dispatches each message to its acceptor, leader or learner, and coordinates these
//! roles.
//!
//! Phase 1 of Paxos elects a leader, and phase 2 replicates the value of one slot.

use crate::acceptor::Acceptor;
use crate::attempt::Attempt;
use crate::ballot::Ballot;
use crate::election::Election;
use crate::group::{Group, Peer};
use crate::leader::{Leader, Promises, Role, Scout};
use crate::learner::{Learner, send_decided};
use crate::log::{Learned, Log};
use crate::members::{Change, Members, Memberships, Quorums, Votes};
use crate::output::{Message, Outbox, Output, Record, Status};
use crate::value::Value;
use alloc::collections::VecDeque;
use alloc::vec;
use alloc::vec::Vec;
use chatroom_machine::{Duration, Instant};

/// Decisions more than this many slots beyond the first undecided slot are ignored. A bogus slot
/// number would otherwise make the next leader fill every slot below it.
const MAX_DISTANCE: u64 = 1 << 20;

/// The default for [`Config::pause`], the minimum time between two election attempts. The wait
/// doubles with every failed ballot, so that one of several candidates gets enough time to win.
pub const PAUSE: Duration = Duration::from_millis(200);
/// How long a server lets a peer with a lower id campaign first, in multiples of [`Config::pause`].
const CANDIDACY_DELAY: u64 = 3;
/// How long a proposal may stay undecided before it is resent to the acceptors that have not
/// acknowledged it, in multiples of [`Config::pause`]. The interval doubles with each retry.
const RESEND_TIMEOUT: u64 = 5;
/// How long a peer may stay silent during catch-up before another peer is asked, in multiples of
/// [`Config::pause`]. A slow link can need this long for one message, and each retry makes it carry
/// the same slots again, so the timeout doubles. A disconnect cancels the request at once.
const CATCH_UP_TIMEOUT: u64 = 15;

/// The configuration of a server.
#[derive(Clone, Debug)]
pub struct Config<Q> {
    /// The id of this server, below `servers`.
    pub id: u32,
    /// The number of servers, members or not. Their ids begin at 0.
    pub servers: u32,
    /// The initial members, which must be the same on all servers.
    pub members: Members,
    /// The [quorum rules](Quorums), usually an [`InitialQuorum`](crate::InitialQuorum).
    pub quorums: Q,
    /// The minimum time between two election attempts. The other timeouts are multiples of it, and
    /// those of elections grow if the disk is slow. Use [`PAUSE`], or more if links are slow.
    pub pause: Duration,
}

/// How many more bytes a log may take, while a checkpoint needs the rest of its disk. A value may
/// exceed what is left, unless that is nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Credit {
    /// For the values that the server proposes.
    pub proposing: u64,
    /// For those that it accepts or learns. A follower that drops values falls behind, so this should
    /// last longer.
    pub storing: u64,
    /// Whether it may accept values at all. Otherwise it only learns the decided ones.
    pub accepts: bool,
}

impl Credit {
    /// The credit of a log whose disk has room.
    pub const UNLIMITED: Self = Self {
        proposing: u64::MAX,
        storing: u64::MAX,
        accepts: true,
    };

    /// Returns what is left after `bytes` of other records.
    #[must_use]
    pub const fn less(self, bytes: u64) -> Self {
        Self {
            proposing: self.proposing.saturating_sub(bytes),
            storing: self.storing.saturating_sub(bytes),
            ..self
        }
    }
}

/// Takes a value's size out of a credit. An unlimited one stays so, or the model checker would tell
/// equal states apart.
pub(crate) const fn spend(credit: &mut u64, bytes: usize) {
    if *credit != u64::MAX {
        *credit = credit.saturating_sub(bytes as u64);
    }
}

/// The latency and health of a server's disk. A server without a disk uses the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Disk {
    /// How long the disk takes to make a record durable.
    pub time: Duration,
    /// Whether the write backlog is at its limit. Meanwhile the server does not lead, accept
    /// proposals or catch up.
    pub is_full: bool,
    /// Whether writes have stalled. A leader then steps down if its peers decide slots without it.
    pub hangs: bool,
}

/// One server of a group that agrees on a log of values.
#[derive(Clone, Debug, Hash)]
pub struct Consensus<V, Q> {
    group: Group<Q>,
    /// The next slot to hand to the caller.
    next: u64,
    acceptor: Acceptor<V>,
    log: Log<V>,
    learner: Learner,
    election: Election,
    role: Role<V>,
    pause: Duration,
    disk: Disk,
    /// Whether housekeeping proposals are suppressed: see [`reserve`](Self::reserve).
    is_reserved: bool,
    /// See [`Credit::proposing`].
    credit: u64,
    /// The first undecided slot at the last tick, to detect a stall.
    last_frontier: u64,
    out: Outbox<V>,
}

impl<V: Value, Q: Quorums> Consensus<V, Q> {
    /// Creates a server with an empty log.
    #[must_use]
    pub fn new(config: Config<Q>) -> Self {
        Self {
            group: Group {
                id: config.id,
                disk: 0,
                quorums: config.quorums,
                memberships: Memberships::new(config.members),
                peers: vec![Peer::default(); config.servers as usize],
            },
            next: 0,
            acceptor: Acceptor::new(),
            log: Log::default(),
            learner: Learner::default(),
            election: Election::default(),
            role: Role::Follower,
            pause: config.pause,
            disk: Disk::default(),
            is_reserved: false,
            credit: u64::MAX,
            last_frontier: 0,
            out: Outbox(VecDeque::new()),
        }
    }

    /// Asserts what must be true of this server between any two calls. It scans the log, so it is
    /// meant for tests and simulations.
    ///
    /// # Panics
    /// If an invariant is violated.
    pub fn check_invariants(&self) {
        assert_eq!(self.next, self.log.frontier(), "the next slot to deliver");
        self.log.check_invariants();
        self.acceptor.check_invariants(&self.log);
        self.role
            .check_invariants(&self.group, &self.acceptor, &self.log);
    }

    /// Returns the next output for the caller to handle. After any call that changes this server,
    /// poll until the result is `None`.
    pub fn poll(&mut self) -> Option<Output<V>> {
        self.out.0.pop_front()
    }

    /// Frees the queue capacity left over from a burst. This matters in a process that hosts many
    /// groups.
    pub fn shrink(&mut self) {
        const USUAL: usize = 8;
        if self.out.0.is_empty() && self.out.0.capacity() > 2 * USUAL {
            self.out.0 = VecDeque::new();
            self.acceptor.shrink_to(USUAL);
        }
    }

    /// Returns the log.
    #[must_use]
    pub const fn log(&self) -> &Log<V> {
        &self.log
    }

    /// Returns the first slot that is not known to be decided.
    #[must_use]
    pub fn frontier(&self) -> u64 {
        self.log.frontier()
    }

    /// Returns this server's view of its peers and the membership.
    #[must_use]
    pub const fn group(&self) -> &Group<Q> {
        &self.group
    }

    /// Returns the highest ballot that this server has promised.
    #[must_use]
    pub const fn promised(&self) -> Ballot {
        self.acceptor.promised()
    }

    /// Returns the undecided slots for which this server has accepted a value, in order, with their
    /// values.
    pub fn accepted(&self) -> impl Iterator<Item = (u64, &V)> {
        let accepted = self.acceptor.accepted().iter();
        accepted.map(|(slot, (_, value))| (*slot, value))
    }

    /// Returns the ballot with which this server leads, if it does.
    #[must_use]
    pub fn leads(&self) -> Option<Ballot> {
        self.role.leader().map(|leader| leader.ballot)
    }

    /// Returns whether this server tries to become the leader.
    #[must_use]
    pub const fn is_candidate(&self) -> bool {
        matches!(self.role, Role::PreVoting { .. } | Role::Scouting(_))
    }

    /// Returns whether this server has begun phase 1, but its P1a still waits for the disk.
    #[must_use]
    pub const fn is_storing_ballot(&self) -> bool {
        matches!(&self.role, Role::Scouting(scout) if !scout.sent)
    }

    /// Returns whether this server leads or is connected to a leader.
    #[must_use]
    pub fn knows_leader(&self) -> bool {
        self.leads().is_some() || self.group.leader().is_some()
    }

    /// Returns whether this server leads and has completed every slot that an earlier leader may
    /// have decided. Only then is its [`frontier`](Self::frontier) a safe read index.
    #[must_use]
    pub fn has_settled(&self) -> bool {
        let leader = self.role.leader();
        leader.is_some_and(|leader| leader.has_settled(&self.group, self.log.frontier()))
    }

    /// Returns the values that this leader has inherited from earlier leaders, from the slot `from`
    /// on. They are decided or will be proposed again. Empty unless this server leads.
    pub fn inherited(&self, from: u64) -> impl Iterator<Item = &V> {
        let leader = self.role.leader().into_iter();
        leader.flat_map(move |leader| leader.inherited(&self.group, &self.log, from))
    }

    fn members(&self) -> &Members {
        self.group.memberships.at(self.log.frontier())
    }

    /// Returns whether this server votes on the next slot.
    #[must_use]
    pub fn has_vote(&self) -> bool {
        self.group.votes(self.members(), self.group.id)
    }

    /// Returns whether this server is connected to enough voters to decide the next slot.
    #[must_use]
    pub fn has_quorum(&self) -> bool {
        let members = self.members();
        self.group.voters_up(members) >= self.group.quorum(members)
    }

    /// Returns whether a connected peer has reported more decided slots than this server has.
    #[must_use]
    pub fn is_behind(&self) -> bool {
        self.group.ahead(self.log.frontier()).is_some()
    }

    /// Returns whether [`handle_tick`](Self::handle_tick) is needed.
    #[must_use]
    pub fn needs_ticks(&self) -> bool {
        let leader = self.role.leader();
        leader.is_some_and(|leader| leader.has_open_slots(&self.group))
            || !self.knows_leader()
            || self.log.has_gap()
            || self.is_behind()
            || self.learner.is_waiting()
            || self.last_frontier < self.log.frontier()
    }

    /// Returns whether this server is eligible to lead: it is a voter, is connected to a quorum,
    /// and its disk keeps up with the group.
    fn is_quorate(&self) -> bool {
        // If all disks are as slow, another leader would do no better.
        let hangs = self.disk.hangs && self.acceptor.is_overtaken(self.log.frontier());
        let is_able = !self.disk.is_full && !hangs && self.group.quorums.may_lead();
        is_able && self.has_vote() && self.has_quorum()
    }

    fn status(&self) -> Status {
        Status {
            leading: self.leads(),
            quorate: self.is_quorate(),
            knows_leader: self.knows_leader(),
            frontier: self.log.frontier(),
        }
    }

    /// Sends the status of this server to its peers, if anything but the frontier changed.
    fn announce(&mut self) {
        let status = self.status();
        let announced = Status {
            frontier: status.frontier,
            ..self.election.announced
        };
        if status != announced {
            self.election.announced = status;
            self.out.broadcast(Message::Status(status));
        }
    }

    /// Replays a stored record at startup, before any input is handled. Returns `false` if the
    /// record depends on a record or snapshot that is missing.
    #[must_use]
    pub fn recover(&mut self, record: Record<V>) -> bool {
        let is_whole = self.acceptor.recover(&mut self.log, record);
        self.deliver();
        is_whole
    }

    /// Sets the id of this server's disk, and announces it. The id must be nonzero, already
    /// durable, and unique among all disks: peers use it to detect that a server has lost its
    /// promises.
    pub fn set_disk_id(&mut self, disk: u64) {
        self.group.disk = disk;
        self.out.broadcast(Message::Disk(disk));
    }

    /// Updates the latency and health of this server's disk.
    pub const fn set_disk(&mut self, disk: Disk) {
        self.disk = disk;
        self.acceptor.is_full = disk.is_full;
    }

    /// Limits the growth of the log until the next call. Unlike a server with a
    /// [full](Disk::is_full) backlog, one without credit may go on leading.
    pub fn set_credit(&mut self, credit: Credit) {
        // The leader's own acceptor may have refused proposals, and now has room for some.
        if self.awaits_credit(credit)
            && let Role::Leading(leader) = &mut self.role
        {
            leader.reset_backoff();
        }
        self.credit = credit.proposing;
        self.acceptor.credit = credit.storing;
        self.acceptor.is_closed = !credit.accepts;
    }

    /// Returns whether a kind of credit is used up, of which `offered` has some.
    #[must_use]
    pub const fn awaits_credit(&self, offered: Credit) -> bool {
        self.credit == 0 && offered.proposing > 0
            || self.acceptor.credit == 0 && offered.storing > 0
            || self.acceptor.is_closed && offered.accepts
    }

    /// Returns the size in bytes of the accepted values that are not decided yet.
    #[must_use]
    pub fn undecided_size(&self) -> u64 {
        self.accepted().map(|(_, value)| value.size() as u64).sum()
    }

    /// Sets whether to suppress housekeeping proposals, so that new slots carry only the caller's
    /// values. Housekeeping means registering disk ids, and the no-ops that bring a membership
    /// change into force. What a new group needs to [start](Quorums::has_begun) is still proposed.
    pub const fn reserve(&mut self, is_reserved: bool) {
        self.is_reserved = is_reserved;
    }

    /// Returns the rules for quorums, to change whether this server [may lead](Quorums::may_lead).
    pub const fn quorums_mut(&mut self) -> &mut Q {
        &mut self.group.quorums
    }

    /// Replaces the membership directly, for groups that are reconfigured outside their log, and
    /// steps down.
    ///
    /// For safety, the caller must disconnect from all servers that use a different membership, and
    /// every quorum of `members` must include a server that knows all that the previous members may
    /// have decided.
    pub fn set_members(&mut self, now: Instant, members: Members) {
        self.step_down(now);
        self.group.memberships = Memberships::new(members);
        self.election.next_attempt = now;
        self.election.failed_ballots = 0;
    }

    /// Raises [`Config::servers`] to `servers`, if it is lower. The members stay the same.
    pub fn add_servers(&mut self, servers: u32) {
        let count = self.group.peers.len().max(servers as usize);
        self.group.peers.resize(count, Peer::default());
    }

    /// Reports that the next `count` records from [`Output::Store`] are durable, in order. This
    /// releases the replies that waited for them.
    pub fn handle_stored(&mut self, count: usize) {
        self.acceptor.handle_stored(&mut self.out, &self.log, count);
    }

    /// Reports a new connection to `peer`. Unanswered requests are resent, since messages on
    /// earlier connections may have been lost. A long backoff between elections ends, since the
    /// ballots may have failed for lack of links.
    pub fn handle_peer_up(&mut self, peer: u32) {
        self.group.peers[peer as usize] = Peer {
            up: true,
            ..Peer::default()
        };
        if self.group.disk != 0 {
            self.out.send(peer, Message::Disk(self.group.disk));
        }
        self.out.send(peer, Message::Status(self.status()));
        self.send_requests(peer);
        let remembered = self.group.quorums.remembered_failures();
        self.election.forget_failures(remembered);
    }

    /// Reports that the connection to `peer` is lost.
    pub fn handle_peer_down(&mut self, peer: u32) {
        self.group.peers[peer as usize] = Peer::default();
        self.election
            .supported
            .take_if(|(candidate, _)| *candidate == peer);
        self.learner.forget(peer);
    }

    /// Resends overdue requests, and reports this server's progress to its peers. Call it about
    /// every 100 ms while [`needs_ticks`](Self::needs_ticks) is true.
    pub fn handle_tick(&mut self, now: Instant) {
        self.election.shorten_back_off(now, self.ballot_time());
        self.resend_late(now);
        let frontier = self.log.frontier();
        let stalled = core::mem::replace(&mut self.last_frontier, frontier) == frontier;
        let status = Message::Status(self.status());
        if stalled {
            // Nothing changed.
        } else if self.leads().is_some() {
            // `Decide` covers only this leader's proposals, not slots learned from earlier leaders.
            self.out.broadcast(status);
        } else if let Some(leader) = self.group.leader() {
            // The leader uses this to report how far each server is.
            self.out.send(leader, status);
        }
        self.learner.tick(now, self.pause.times(CATCH_UP_TIMEOUT));
        // A server connected to the leader receives every decision, unless a link broke or an
        // earlier request got no answer.
        if !self.knows_leader() || self.log.has_gap() || stalled && self.is_behind() {
            let peers = &self.group.peers;
            if let Some(peer) = self.learner.next(peers.len(), |peer| peers[peer].up) {
                self.request_slots(now, peer);
            }
        }
    }

    /// Handles a message of a server, which may be this one.
    pub fn handle_message(&mut self, now: Instant, from: u32, message: Message<V>) {
        match message {
            Message::Disk(disk) => self.group.peers[from as usize].disk = disk,
            Message::Status(status) => self.handle_status(now, from, status),
            Message::PreVote(number, slot) => {
                self.handle_pre_vote(now, from, number, slot);
            }
            Message::PreVoteGranted(number) => self.handle_pre_vote_granted(now, from, number),
            Message::P1a(ballot, slot) => {
                self.election.observe(ballot);
                self.acceptor
                    .prepare(&mut self.out, &self.log, from, ballot, slot);
                if from != self.group.id && self.acceptor.promised() == ballot {
                    self.election.supported = Some((from, now));
                }
            }
            Message::Pvalue(ballot, slot, at, value) => {
                self.role.handle_pvalue(ballot, slot, at, value)
            }
            Message::P1b(ballot) => self.handle_p1b(from, ballot),
            Message::P2a(ballot, slot, value) => {
                self.election.observe(ballot);
                self.acceptor
                    .accept(&mut self.out, &self.log, from, ballot, slot, value);
            }
            Message::P2b(ballot, slot, count) => {
                self.handle_p2b(now, from, ballot, slot..slot.saturating_add(count))
            }
            Message::Nack(promised) => self.handle_nack(now, promised),
            Message::Decide(ballot, slot) => self.handle_decide(now, from, ballot, slot),
            // The server asks again once it has credit.
            Message::Chosen(..) if self.acceptor.credit == 0 => {}
            Message::Chosen(slot, value) => {
                self.learner.extend(now, from);
                self.learn(now, from, slot, value);
            }
            Message::Learn(slot) => {
                if slot < self.log.first() {
                    self.out.push(Output::SendSnapshot(from));
                } else {
                    send_decided(&mut self.out, &self.log, from, slot);
                }
                let frontier = self.log.frontier();
                self.out.send(from, Message::Tip(frontier));
            }
            // This server's own acceptor refused to promise, because it has compacted those slots
            // since.
            Message::Tip(_) if from == self.group.id => {
                if let Role::Scouting(scout) = &mut self.role
                    && !scout.sent
                {
                    scout.from = self.log.frontier();
                    self.out.send(from, Message::P1a(scout.ballot, scout.from));
                }
            }
            Message::Tip(frontier) => {
                if !self.learner.has_asked(from) {
                    self.role.handle_refusal();
                }
                self.learner.end(from);
                self.group.peers[from as usize].status.frontier = frontier;
                // Another peer may have said meanwhile that it knows more.
                if let Some(peer) = self.group.ahead(self.log.frontier()) {
                    self.request_slots(now, peer);
                }
            }
        }
    }

    #[cold]
    fn handle_status(&mut self, now: Instant, peer: u32, status: Status) {
        self.group.peers[peer as usize].status = status;
        if let Some(ballot) = status.leading {
            self.election.observe(ballot);
            let promised = self.acceptor.promised();
            if ballot < promised {
                self.out.send(peer, Message::Nack(promised));
            }
            if self.role.ballot().is_some_and(|own| own < ballot) {
                self.step_down(now);
            }
        }
        if status.frontier > self.log.frontier() {
            self.request_slots(now, peer);
        }
        // The peer may have refused because it had not noticed yet that the leader was gone.
        if let Role::PreVoting { number, votes } = &mut self.role {
            if status.knows_leader {
                votes.remove(&peer);
            } else {
                let number = *number;
                let from = self.log.frontier();
                self.out.send(peer, Message::PreVote(number, from));
            }
        }
    }

    #[cold]
    fn handle_pre_vote(&mut self, now: Instant, peer: u32, number: u64, from: u64) {
        if from < self.log.first() {
            // The peer lacks slots that this server has only in a snapshot, and must learn them
            // first.
            let frontier = self.log.frontier();
            return self.out.send(peer, Message::Tip(frontier));
        }
        let led_by_another = self.knows_leader() && self.group.leader() != Some(peer);
        let busy = matches!(self.role, Role::Scouting(_)) || self.supports_another(now, peer);
        if !led_by_another && !busy {
            self.out.send(peer, Message::PreVoteGranted(number));
        }
    }

    #[cold]
    fn handle_pre_vote_granted(&mut self, now: Instant, peer: u32, number: u64) {
        let members = self.group.memberships.at(self.log.frontier());
        if let Role::PreVoting { number: own, votes } = &mut self.role
            && *own == number
        {
            votes.insert(peer, self.group.disk_of(peer));
            if self.group.is_quorum(members, votes) {
                self.start_scout(now, false);
            }
        }
    }

    #[cold]
    fn supports_another(&self, now: Instant, server: u32) -> bool {
        let time = self.pause.max(self.disk.time.times(3));
        self.election.supports_another(now, server, time)
    }

    /// Returns whether a connected peer with a lower id is eligible to lead and knows no leader.
    #[cold]
    fn should_defer(&self) -> bool {
        let mut lower = self.group.up().take_while(|(id, _)| *id < self.group.id);
        lower.any(|(_, peer)| peer.status.quorate && !peer.status.knows_leader)
    }

    /// Starts an election, steps down or keeps waiting, depending on which peers are up. Must be
    /// called after every message, connection change and tick.
    pub fn update_candidacy(&mut self, now: Instant) {
        let quorate = self.is_quorate();
        let is_led = self.group.leader().is_some();
        match &self.role {
            // Another server was elected before this one's promise was durable.
            Role::Scouting(scout) if !scout.sent && is_led && !scout.takes_over => {
                self.step_down(now);
            }
            Role::Leading(_) | Role::Scouting(_) if quorate => return,
            Role::Leading(_) | Role::Scouting(_) => self.step_down(now),
            Role::Follower | Role::PreVoting { .. } => {}
        }
        if !quorate || is_led {
            self.role = Role::Follower;
            self.election.leaderless_since = None;
            return;
        }
        let since = *self.election.leaderless_since.get_or_insert(now);
        let waits = self.should_defer() && now.since(since) < self.pause.times(CANDIDACY_DELAY);
        if waits || now < self.election.next_attempt || self.supports_another(now, self.group.id) {
            return;
        }
        self.election.next_attempt = now + self.pause;
        if !matches!(self.role, Role::PreVoting { .. }) {
            self.election.pre_votes += 1;
            let number = self.election.pre_votes;
            let votes = Votes::new();
            self.role = Role::PreVoting { number, votes };
        }
        let number = self.election.pre_votes;
        let from = self.log.frontier();
        self.out.broadcast(Message::PreVote(number, from));
        self.handle_pre_vote_granted(now, self.group.id, number);
    }

    /// Starts an election without a pre-vote, even if there is a leader. Another server may win, so
    /// call this repeatedly. Attempts are subject to a backoff that differs between servers, or two
    /// of them could depose each other forever.
    #[cold]
    pub fn take_over(&mut self, now: Instant) {
        if !matches!(self.role, Role::Scouting(_))
            && self.is_quorate()
            && now >= self.election.next_attempt
            && !self.supports_another(now, self.group.id)
        {
            self.back_off(now);
            self.start_scout(now, true);
        }
    }

    /// Returns the time to allow for phase 1, which takes two disk writes in sequence: the
    /// candidate's, then its peers'.
    fn ballot_time(&self) -> Duration {
        self.pause.max(self.disk.time.times(2))
    }

    fn back_off(&mut self, now: Instant) {
        let pause = self.ballot_time();
        let id = self.group.id;
        let servers = self.group.peers.len();
        self.election.back_off(now, pause, id, servers);
    }

    /// Begins phase 1 with a ballot above every one seen so far.
    fn start_scout(&mut self, now: Instant, takes_over: bool) {
        self.election.observe(self.acceptor.promised());
        let ballot = self.election.next_ballot(self.group.id);
        let from = self.log.frontier();
        self.role = Role::Scouting(Scout {
            ballot,
            from,
            sent: false,
            asked: Attempt::first(now),
            takes_over,
            is_refused: false,
            promises: Promises::default(),
        });
        self.out.send(self.group.id, Message::P1a(ballot, from));
    }

    #[cold]
    fn handle_p1b(&mut self, peer: u32, ballot: Ballot) {
        let vote = self.group.disk_of(peer);
        if let Some(leader) = self
            .role
            .leader_mut()
            .filter(|leader| leader.ballot == ballot)
        {
            leader.promises.votes.insert(peer, vote);
        }
        let Role::Scouting(scout) = &mut self.role else {
            return;
        };
        if scout.ballot != ballot {
            return;
        }
        scout.promises.votes.insert(peer, vote);
        if peer == self.group.id && !scout.sent {
            scout.sent = true;
            let from = scout.from;
            self.out.broadcast(Message::P1a(ballot, from));
        }
        let members = self.group.memberships.at(self.log.frontier());
        if self.group.is_quorum(members, &scout.promises.votes)
            && let Role::Scouting(scout) = core::mem::replace(&mut self.role, Role::Follower)
        {
            self.role = Role::Leading(Leader::new(scout, &self.log).into());
            // Announce leadership before proposing. On a slow link, proposals would delay the
            // announcement, and a peer that knows no leader starts an election.
            self.announce();
            self.out.push(Output::Leading(ballot));
        }
    }

    /// Handles the rejection of a ballot. Stops leading, or trying to, if a higher ballot than this
    /// server's was promised.
    #[cold]
    fn handle_nack(&mut self, now: Instant, promised: Ballot) {
        self.election.observe(promised);
        if self.role.ballot().is_some_and(|own| own < promised) {
            self.step_down(now);
            let other = self.group.peers.get(promised.server as usize);
            if !other.is_some_and(|other| other.up) {
                // It is the ballot of a dead leader: nobody competes.
                self.election.next_attempt = now;
                self.election.failed_ballots = 0;
            }
        }
    }

    /// Stops leading, or trying to. Undecided proposals are left to the next leader.
    #[cold]
    pub fn step_down(&mut self, now: Instant) {
        if let Some(ballot) = self.role.ballot() {
            self.out.push(Output::Deposed(ballot));
        }
        if self.role.has_failed(self.log.frontier()) {
            self.back_off(now);
            self.election.failed_ballots += 1;
        }
        self.role = Role::Follower;
    }

    /// On the leader, proposes values until the window of in-flight slots is full. On any server,
    /// announces a changed status. Must be called after every message, connection change and tick.
    ///
    /// `next` yields the caller's next value. Set `waits` if the caller has values to propose, or
    /// is waiting for [`has_settled`](Self::has_settled).
    pub fn propose(&mut self, now: Instant, waits: bool, mut next: impl FnMut() -> Option<V>) {
        self.register_disks();
        while let Some(leader) = self.role.leader_mut()
            && leader.advance(&self.group, &self.log, waits)
        {
            if !leader.has_promises(&self.group, leader.next) {
                if leader.should_request_promises(now, self.pause.times(RESEND_TIMEOUT)) {
                    let ballot = leader.ballot;
                    let from = self.log.frontier();
                    self.out.broadcast(Message::P1a(ballot, from));
                }
                break;
            }
            let next = || (self.credit > 0).then(&mut next)?;
            let Some(value) = leader.next_value(&self.group, self.is_reserved, next) else {
                break;
            };
            spend(&mut self.credit, value.size());
            let message = leader.propose(now, value);
            self.out.broadcast(message.clone());
            self.out.send(self.group.id, message);
        }
        self.announce();
    }

    /// Proposes a change of the members, if this server leads, none is in progress, and the change
    /// is based on the latest members.
    #[cold]
    pub fn propose_change(&mut self, change: Change) {
        let since = self.group.memberships.since();
        let frontier = self.log.frontier();
        if let Some(leader) = self.role.leader_mut() {
            leader.queue_change(since, frontier, change);
        }
    }

    /// Proposes to register the disks of initial members that the log does not have yet.
    fn register_disks(&mut self) {
        let members = self.group.memberships.latest();
        if self.leads().is_none()
            || members.has_all_disks()
            || self.is_reserved && self.group.quorums.has_begun(members)
        {
            return;
        }
        let mut known = Members::clone(members);
        for id in members.ids().filter(|id| members.disk(*id) == Some(0)) {
            known.insert(id, self.group.disk_of(id));
        }
        if known != **members && self.group.quorums.has_begun(&known) {
            let after = self.group.memberships.since();
            let members = known;
            self.propose_change(Change { after, members });
        }
    }

    fn handle_p2b(
        &mut self,
        now: Instant,
        peer: u32,
        ballot: Ballot,
        slots: core::ops::Range<u64>,
    ) {
        let leader = self
            .role
            .leader_mut()
            .filter(|leader| leader.ballot == ballot);
        let decided = leader.map(|leader| leader.count(&self.group, peer, slots));
        for (slot, value) in decided.unwrap_or_default() {
            self.out.broadcast(Message::Decide(ballot, slot));
            self.learn(now, self.group.id, slot, value);
        }
    }

    /// Handles the leader's announcement that its proposal for a slot is decided.
    fn handle_decide(&mut self, now: Instant, peer: u32, ballot: Ballot, slot: u64) {
        self.group.peers[peer as usize].status.frontier = slot.saturating_add(1);
        match self.acceptor.accepted().get(&slot) {
            Some((accepted, value)) if *accepted == ballot && self.log.has_room_for(slot) => {
                let value = value.clone();
                self.learn(now, peer, slot, value);
            }
            // This server missed the proposal, or is too far behind to use it.
            Some(_) | None if slot >= self.log.frontier() => self.request_slots(now, peer),
            Some(_) | None => {}
        }
    }

    /// Learns from `peer` that a slot was decided.
    fn learn(&mut self, now: Instant, peer: u32, slot: u64, value: V) {
        // If so distant a slot really exists, catch-up will fetch it later.
        if slot.saturating_sub(self.log.frontier()) > MAX_DISTANCE {
            return;
        }
        match self.log.learn(slot, value.clone()) {
            Learned::Ignored => {}
            Learned::Differs => self.out.push(Output::Disagreement(slot, peer)),
            Learned::New => {
                self.election.failed_ballots = 0;
                self.acceptor.close(&mut self.out, slot, &value);
                // If another value was decided, a majority has promised a higher ballot. Step down
                // without waiting for a rejection, so that the caller learns that its proposal is
                // lost.
                let leader = self.role.leader_mut();
                if leader.is_some_and(|leader| leader.end(slot, &value)) {
                    self.step_down(now);
                }
                self.deliver();
            }
        }
        if self.log.has_gap() && peer != self.group.id {
            self.request_slots(now, peer);
        }
    }

    /// Hands decided slots to the caller, up to the first gap.
    fn deliver(&mut self) {
        while let Some(value) = self.log.get(self.next).cloned() {
            let slot = self.next;
            self.next += 1;
            if let Some(change) = value.change() {
                let window = self.group.quorums.window();
                self.group.memberships.apply(window, slot, change);
            }
            self.out.push(Output::Decided(slot, value));
        }
    }

    /// Requests decided slots from a peer, unless an earlier request is still unanswered or the
    /// log may not grow.
    #[cold]
    fn request_slots(&mut self, now: Instant, peer: u32) {
        if !self.learner.is_waiting() && !self.disk.is_full && self.acceptor.credit > 0 {
            self.learner.ask(now, peer);
            let from = self.log.frontier();
            self.out.send(peer, Message::Learn(from));
        }
    }

    /// Reports that a snapshot chunk arrived from `peer`, which restarts the catch-up timeout.
    pub fn handle_snapshot_part(&mut self, now: Instant, peer: u32) {
        self.learner.extend(now, peer);
    }

    /// Resends open requests to a peer, because they may have been lost.
    fn send_requests(&mut self, peer: u32) {
        let from = self.log.frontier();
        match &self.role {
            Role::PreVoting { number, .. } => {
                let number = *number;
                self.out.send(peer, Message::PreVote(number, from));
            }
            Role::Scouting(scout) if scout.sent => {
                let ballot = scout.ballot;
                let from = scout.from;
                self.out.send(peer, Message::P1a(ballot, from));
            }
            Role::Leading(leader) => {
                for message in leader.requests_to(peer, from) {
                    self.out.send(peer, message);
                }
            }
            Role::Follower | Role::Scouting(_) => {}
        }
    }

    /// Resends overdue requests. A leader resends proposals, which a lagging acceptor may have
    /// refused. A candidate resends its phase 1 request once it has caught up further.
    fn resend_late(&mut self, now: Instant) {
        let frontier = self.log.frontier();
        let pause = self.pause.times(RESEND_TIMEOUT);
        let late = match &mut self.role {
            Role::Follower | Role::PreVoting { .. } => false,
            // Acceptors that have only a snapshot of some of these slots refused, and may promise
            // now.
            Role::Scouting(scout) => {
                let has_learned = scout.sent && scout.from < frontier;
                let late = has_learned && (scout.is_refused || scout.asked.is_late(now, pause));
                if late {
                    scout.is_refused = false;
                    scout.asked.repeat(now);
                    scout.from = frontier;
                }
                late
            }
            Role::Leading(leader) => leader.should_resend(now, pause),
        };
        let up: Vec<_> = self.group.up().map(|(id, _)| id).collect();
        for peer in up.into_iter().filter(|_| late) {
            self.send_requests(peer);
        }
        // The leader's own acceptor refuses too while its disk lacks room, and its vote may be needed.
        if let Role::Leading(leader) = &self.role
            && late
        {
            let id = self.group.id;
            for message in leader.requests_to(id, frontier) {
                if let Message::P2a(..) = message {
                    self.out.send(id, message);
                }
            }
        }
    }

    /// Returns all records that a snapshot of the slots below `slot` does not replace.
    pub fn records_after(&self, slot: u64) -> impl Iterator<Item = Record<V>> {
        let promised = [Record::Promised(self.acceptor.promised())].into_iter();
        let accepted = self
            .acceptor
            .accepted()
            .iter()
            .map(|(slot, (ballot, value))| Record::Accepted(*slot, *ballot, value.clone()));
        let decided = self.log.range(slot);
        let decided = decided.map(|(slot, value)| Record::Learned(slot, value.clone()));
        promised.chain(accepted).chain(decided)
    }

    /// Drops decided slots below `slot`. The caller must have applied them, and have a snapshot for
    /// peers that need one.
    pub fn forget_below(&mut self, slot: u64) {
        self.log.forget_below(slot);
    }

    /// Continues from a snapshot that covers all slots below `slot`. `members` is the membership
    /// stored in that snapshot. A leader or candidate steps down.
    pub fn restore(&mut self, now: Instant, slot: u64, members: Memberships) {
        if !matches!(self.role, Role::Follower) {
            self.step_down(now);
        }
        self.log.forget_below(slot);
        self.acceptor.forget_below(slot);
        self.group.memberships = members;
        self.next = slot;
        self.deliver();
    }
}
