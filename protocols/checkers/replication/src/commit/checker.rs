//! The checker for atomic commit, whose servers replicate a playlist (a map from songs to URLs).
//! AC1 to AC5 are the conditions of Bernstein, Hadzilacos and Goodman (1987), section 7.3.
//!
//! A *total failure* is the failure of all servers that take part in transactions.

use super::generate::LAST;
use super::grids::{Grid, Grids};
use super::taint::Taint;
use super::up_sets::{UP_SETS, UpSets};
use crate::causes::BEYOND_CRASHES;
use crate::monitor::{CommitDecoder, Monitor};
use crate::slow;
use chatroom_commit::{
    Broken, Commit, CommitEvent, Decision, NodeEvent, OUTCOME_UNKNOWN, PaxosCommit, Pending, Txn,
};
use chatroom_core::{Node, Protocol};
use chatroom_machine::{Duration, Instant};
use chatroom_sim::lines::LineObserver;
use chatroom_sim::names::{Client, Host};
use chatroom_sim::observer::{Context, Ending, Event, Violation};
use chatroom_sim::plan::{Change, DiskFault, Plan};
use chatroom_sim::recovery::Recovery;
use chatroom_sim::sometimes::Sometimes;
use chatroom_sim::waiver::{Cause, PROTOCOL};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// AC1: no two servers decide a transaction differently, and at the end all have the same playlist.
pub const AGREEMENT: &str = "ac1-agreement";
/// AC2: no server reverses a decision, in any incarnation.
pub(crate) const REVERSAL: &str = "ac2-no-reversal";
/// AC3: a transaction is committed only if all its participants voted YES.
pub const VALIDITY: &str = "ac3-validity";
/// AC4: a transaction is committed if there are no faults and nobody votes NO.
pub(crate) const NON_TRIVIALITY: &str = "ac4-non-triviality";
/// AC5: once all faults are over, everything is decided and requests are answered.
pub(crate) const TERMINATION: &str = "ac5-termination";
/// Property: a committed transaction is never lost, even if servers lose power.
pub(crate) const DURABILITY: &str = "durability";
/// Property: after a total failure nothing is decided without the last server to fail. Otherwise
/// two transactions could be committed in one slot.
pub(crate) const LAST_TO_FAIL: &str = "last-to-fail";
/// Property: no two concurrent transactions touch the same song.
pub(crate) const ISOLATION: &str = "isolation";
/// Property: once a client is told of a commit, every participating server has applied it.
pub(crate) const ACKNOWLEDGED: &str = "acknowledged";
/// Property: clients are told the outcomes of their own requests, in order. Checked only for Paxos
/// Commit and two-phase commit, and only without concurrent transactions.
pub(crate) const ANSWERED: &str = "answered";

/// Property: a grid takes over only those songs of another that the other has not deleted or
/// replaced, and a merge undoes no change that either commits afterwards.
const MERGE: &str = "merge";

/// The name of the coverage counter for split brain: servers that knew of no others formed a second
/// cluster, and both clusters began transactions.
pub const SPLIT: &str = "two grids decided";
const TWO_GRIDS: Cause = Cause::new("the merge of two grids may need a server that was down");

/// How long after a fault all running servers must have rejoined, with fast links and disks.
pub(super) const RECOVERY: Duration = Duration::from_millis(2_100);
/// How long the transactions of the requests that have waited until then may take.
pub(super) const ANSWER: Duration = Duration::from_millis(1_900);

/// How long a server must be the only one up in order to know, after a restart, that it was the
/// last to fail. It needs this time to detect the others' deaths and persist that fact.
const ALONE: Duration = Duration::from_millis(1500);

/// If something was decided within this time before the end, requests may still be queued.
const QUIET_PERIOD: Duration = Duration::from_millis(500);

/// The state of a server that the checker inspects.
pub trait Replica: Protocol<Event = CommitEvent> + 'static {
    /// Whether the protocol decides by majority and keeps its guarantees whatever the network does.
    /// Otherwise it keeps them only if servers do no more than crash.
    const BY_MAJORITY: bool;

    /// Returns whether the server takes part in transactions.
    fn participates(&self) -> bool;

    /// Returns a transaction that the server voted on without knowing the decision.
    fn undecided(&self) -> Option<Txn>;

    /// Returns the server's songs and their URLs.
    fn playlist(&self) -> BTreeMap<String, String>;
}

fn owned<'a>(songs: impl Iterator<Item = (&'a str, &'a str)>) -> BTreeMap<String, String> {
    songs
        .map(|(song, url)| (song.to_owned(), url.to_owned()))
        .collect()
}

impl Replica for Commit<Broken> {
    const BY_MAJORITY: bool = false;

    fn participates(&self) -> bool {
        !self.members().is_empty()
    }

    fn undecided(&self) -> Option<Txn> {
        self.report()
            .pending
            .as_ref()
            .map(|pending| pending.round.txn)
    }

    fn playlist(&self) -> BTreeMap<String, String> {
        owned(self.songs())
    }
}

impl Replica for PaxosCommit<Broken> {
    const BY_MAJORITY: bool = true;

    fn participates(&self) -> bool {
        self.leader().is_some()
    }

    fn undecided(&self) -> Option<Txn> {
        Self::undecided(self)
    }

    fn playlist(&self) -> BTreeMap<String, String> {
        owned(self.songs())
    }
}

/// Returns whether three-phase commit is designed for a fault: whether it is a power cut, or a stall
/// that counts as a crash.
const fn is_tolerated(fault: &Change) -> bool {
    use DiskFault::{Hang, PowerCut, Slow};
    matches!(fault, Change::Disk(_, PowerCut | Slow(_) | Hang(_)))
}

/// A decision, with the server that made it and the step at which it did.
#[derive(Clone, Debug)]
struct SeenDecision {
    decision: Decision,
    host: Host,
    step: u64,
    /// The number of total failures before this decision.
    failures: u64,
}

/// The checker for atomic commit: observes a run, and checks agreement, validity, termination,
/// durability and the replies to clients.
#[derive(Debug)]
pub struct Judge {
    hosts: u16,
    recovery: Recovery,
    /// How much longer everything may take than usual: see [`slow::allowance`].
    slow: Duration,
    taint: Taint,
    grids: Grids,
    /// The number of acceptors that may fail, or `None` if servers do not decide by majority.
    faults: Option<u32>,
    /// Whether answers are in the order of requests. With a pipeline, conflicts are answered first;
    /// with three-phase commit, the next coordinator's announcement can replace an answer.
    in_order: bool,
    /// Whether servers have done no more than crash, the only fault that three-phase commit is designed
    /// for.
    crashes_only: bool,
    /// The first decision on each transaction.
    decisions: BTreeMap<Txn, SeenDecision>,
    /// Each server's decisions, with their steps.
    decided_by: BTreeMap<(Host, Txn), (bool, u64)>,
    /// The committed transactions, by grid and slot.
    committed: BTreeMap<(Grid, u64), SeenDecision>,
    /// The participants of each transaction, and those that voted YES.
    participants: BTreeMap<Txn, BTreeSet<u32>>,
    voted: BTreeMap<Txn, BTreeSet<u32>>,
    /// Transactions with votes but no decision: the song, and the step of the first vote.
    open: BTreeMap<Txn, (String, u64)>,
    /// The unanswered requests of each client. `requests` counts how often each request was made.
    asked: BTreeMap<Client, VecDeque<String>>,
    requests: BTreeMap<String, u32>,
    /// The committed operations.
    done: BTreeSet<String>,
    /// The unanswered last request of each client: its song, its step and its time.
    unanswered: BTreeMap<Client, (String, u64, Instant)>,
    up: BTreeSet<Host>,
    /// The servers that are members, as far as their events tell.
    current: BTreeSet<Host>,
    /// The last time that a server started or ended.
    last_change: Instant,
    /// The member that knows that it was the last to fail, until the cluster resumes.
    last_to_fail: Option<Host>,
    failures: u64,
    /// Whether anything happened that may cause an abort.
    may_abort: bool,
    suspicion: Duration,
    /// The time of the last decision.
    last_decision: Instant,
    monitor: Option<Monitor<CommitDecoder>>,
    /// The monitor of three-phase commit.
    up_sets: Option<UpSets>,
    sometimes: Sometimes,
}

impl Judge {
    /// Creates a checker for a run of this plan. `faults` is the number of acceptors that may fail,
    /// or `None` if servers do not decide by majority; `pipelined` is whether transactions may run
    /// concurrently.
    #[must_use]
    pub(crate) fn new(plan: &Plan, faults: Option<u32>, pipelined: bool) -> Self {
        let mut sometimes = Sometimes::new();
        for name in [
            "aborted",
            "caught up",
            "committed",
            "crashed after sending",
            "elected",
            "last request answered",
            "total failure",
        ] {
            sometimes.expect(name);
        }
        if faults.is_none() {
            sometimes.expect("waited for the last server to fail");
        }
        if pipelined {
            sometimes.expect("conflicting request aborted");
            sometimes.expect("ran concurrently");
            if faults.is_none() {
                sometimes.expect("round partly committed");
            }
        }
        Self {
            hosts: plan.hosts,
            // How many servers are needed depends on which: see `check_end`.
            recovery: slow::recovery(plan, RECOVERY, ANSWER).needing(1),
            slow: slow::allowance(plan),
            taint: Taint::new(plan),
            grids: Grids::default(),
            faults,
            in_order: faults.is_some() && !pipelined,
            crashes_only: true,
            decisions: BTreeMap::new(),
            decided_by: BTreeMap::new(),
            committed: BTreeMap::new(),
            participants: BTreeMap::new(),
            voted: BTreeMap::new(),
            open: BTreeMap::new(),
            asked: BTreeMap::new(),
            requests: BTreeMap::new(),
            done: BTreeSet::new(),
            unanswered: BTreeMap::new(),
            up: BTreeSet::new(),
            current: BTreeSet::new(),
            last_change: Instant::ZERO,
            last_to_fail: None,
            failures: 0,
            may_abort: false,
            suspicion: slow::times(plan).suspicion,
            last_decision: Instant::ZERO,
            monitor: None,
            up_sets: faults.is_none().then(|| UpSets::new(plan.hosts)),
            sometimes,
        }
    }

    /// Also checks the rules of Paxos, for servers whose configuration `decoder` describes.
    pub(super) fn with_monitor(mut self, decoder: CommitDecoder) -> Self {
        self.monitor = Some(Monitor::new(decoder));
        self
    }

    /// Takes the coverage counters, which say how often each interesting case occurred in the run.
    pub(crate) fn sometimes(&mut self) -> Sometimes {
        core::mem::take(&mut self.sometimes)
    }

    /// Returns why what a server does from now on may break the properties, if it may.
    fn taint_of(&self, host: Host) -> Option<Cause> {
        let of_all = self.taints_all().then_some(Cause::CORRUPTION);
        self.taint.of(host).or(of_all)
    }

    /// A damaged byte closes its link, and three-phase commit takes a closed link for a crash.
    fn taints_all(&self) -> bool {
        self.faults.is_none() && self.taint.has_damage()
    }

    fn is_exempt(&self, host: Host) -> bool {
        self.taint_of(host).is_some()
    }

    /// Returns whether a change lets transactions abort although nobody votes NO.
    fn may_cause_aborts(&self, change: &Change) -> bool {
        // Three-phase commit treats a server as failed if its disk takes longer than the suspicion
        // timeout.
        let stalls =
            matches!(change, Change::Disk(_, DiskFault::Slow(by)) if *by >= self.suspicion);
        !is_tolerated(change) || self.faults.is_none() && stalls
    }

    /// Returns the note that ends a report of different decisions.
    const fn crash_only_note(&self) -> &'static str {
        if self.crashes_only || self.faults.is_some() {
            ""
        } else {
            " (three-phase commit guarantees agreement only if servers do no more than crash)"
        }
    }

    fn grid_of(&self, txn: Txn) -> Grid {
        self.up_sets.as_ref()?.grid_of(txn.term)
    }

    fn grid_at(&self, host: Host) -> Grid {
        self.up_sets.as_ref()?.grid_at(host)
    }

    /// Handles a YES vote or a pre-commit that a server recorded.
    fn recorded(&mut self, step: u64, host: Host, pending: &Pending) -> Result<(), Violation> {
        let txn = pending.txn;
        let song = pending.op.song();
        let grid = self.grid_of(txn);
        let is_copy = pending.participants.is_empty();
        // A server that has restarted may report a copy long after it has made it.
        if is_copy && !self.grids.has_begun(txn) && self.current.contains(&host) {
            self.sometimes.hit("merged a song");
            let op = &pending.op;
            Violation::unless(self.grids.may_copy(grid, op), MERGE, [step], || {
                format!("server {host} merged `{op}`, which no other grid's playlist still has")
            })?;
        }
        self.grids.begin(step, grid, txn, &pending.op, is_copy);
        let all = pending.participants.iter().collect();
        self.participants.insert(txn, all);
        // A pre-commit is recorded too, whatever its receiver voted.
        if !pending.committable {
            self.voted.entry(txn).or_default().insert(host.0.into());
        }
        if self.decisions.contains_key(&txn) {
            return Ok(());
        }
        // Transactions of another coordinator may stay undecided for as long as its servers are
        // down.
        let others = self.open.iter();
        let mut others = others.filter(|(other, _)| other.term == txn.term && **other != txn);
        if others.clone().next().is_some() {
            self.sometimes.hit("ran concurrently");
        }
        if let Some((other, (_, at))) = others.find(|(_, (touched, _))| touched == song) {
            let text = format!(
                "server {host} voted on {txn} before {other} was decided: both touch {song}"
            );
            return Violation::unless(false, ISOLATION, [*at, step], || text);
        }
        self.open
            .entry(txn)
            .or_insert_with(|| (song.to_owned(), step));
        Ok(())
    }

    fn decided(&mut self, step: u64, host: Host, decision: &Decision) -> Result<(), Violation> {
        let grid = self.grid_of(decision.txn);
        self.grids.decide(step, grid, decision);
        if self.grids.is_split() {
            self.sometimes.hit(SPLIT);
        }
        self.open.remove(&decision.txn);
        let seen = SeenDecision {
            decision: decision.clone(),
            host,
            step,
            failures: self.failures,
        };
        let Decision { txn, commit, .. } = *decision;
        if commit {
            self.done.insert(decision.op.to_string());
        }
        self.sometimes
            .hit(if commit { "committed" } else { "aborted" });
        // The transactions of a round are decided in consecutive steps.
        let seq = txn.seq.saturating_sub(1);
        let term = txn.term;
        let neighbour = self.decided_by.get(&(host, Txn { seq, term }));
        if neighbour.is_some_and(|(other, at)| *other != commit && at + 1 == step) {
            self.sometimes.hit("round partly committed");
        }
        let (before, at) = *self.decided_by.entry((host, txn)).or_insert((commit, step));
        Violation::unless(before == commit, REVERSAL, [at, step], || {
            format!("server {host} decided {decision} after deciding otherwise")
        })?;
        let first = self.decisions.entry(txn).or_insert_with(|| seen.clone());
        let same = first.decision == *decision;
        let events = [first.step, step];
        let whose = first.host;
        let first = first.decision.clone();
        Violation::unless(same, AGREEMENT, events, || {
            let note = self.crash_only_note();
            format!("server {host} decided {decision}, but server {whose} decided {first}{note}")
        })?;
        if !commit {
            return Violation::unless(self.may_abort, NON_TRIVIALITY, [step], || {
                format!("server {host} decided {decision} although nothing had failed")
            });
        }
        let none = BTreeSet::new();
        let voted = self.voted.get(&txn).unwrap_or(&none);
        let all = self.participants.get(&txn).unwrap_or(&none);
        Violation::unless(all.is_subset(voted), VALIDITY, [step], || {
            format!("server {host} decided {decision}, but of {all:?} only {voted:?} voted YES")
        })?;
        let first_commit = self.committed.entry((grid, txn.seq)).or_insert(seen);
        let other = &first_commit.decision;
        let whose = first_commit.host;
        let events = [first_commit.step, step];
        let property = if first_commit.failures < self.failures {
            LAST_TO_FAIL
        } else {
            AGREEMENT
        };
        let same = other.txn == txn;
        let text = format!(
            "server {host} decided {decision}, but server {whose} decided {other} for this slot"
        );
        Violation::unless(same, property, events, || text + self.crash_only_note())
    }

    /// Returns why servers may still be busy at `now`, the end of the run, if they may. Requests have
    /// no timeout, so slow disks can leave any backlog, and only its last decision shows that it is done.
    fn why_unsettled(&self, now: Instant) -> Option<Cause> {
        // A transaction may wait for four syncs in a row.
        let quiet = QUIET_PERIOD + Duration::from_micros(self.slow.as_micros() * 2 / 5);
        let is_busy = now.since(self.last_decision) < quiet;
        let cause = self.recovery.why_not_due(now);
        cause
            .or(self.recovery.why_not_caught_up(Instant::ZERO, now))
            .or(is_busy.then_some(Cause::EARLY_END))
    }

    /// Checks the playlist with which `host` and the other members end.
    fn check_playlist<P: Replica>(
        &mut self,
        context: &Context<'_, Node<P>>,
        host: Host,
        playlist: &BTreeMap<String, String>,
        are_all_up: bool,
    ) -> Result<(), Violation> {
        let step = context.step;
        let grid = self.grid_at(host);
        let expected = self.grids.playlist(grid);
        Violation::unless(*playlist == expected, DURABILITY, [step], || {
            format!("at the end server {host} has {playlist:?}, but {expected:?} was committed")
        })?;
        if let Some((change, steps)) = self.grids.undone_change(playlist) {
            let url = &playlist[change.song()];
            Violation::unless(false, MERGE, steps, || {
                format!("a merge has undone `{change}`: at the end server {host} has the URL {url}")
            })?;
        }
        for (song, added) in self.grids.lost_songs(playlist) {
            // A merge waits for the servers of a grid with the song, and they may wait for any other.
            let mut grids = (0..self.hosts).map(|other| self.grid_at(Host(other)));
            let is_pending = !are_all_up
                && grids.any(|other| other != grid && self.grids.may_have(other, &song));
            Violation::unless(is_pending, DURABILITY, [added, step], || {
                format!("at the end server {host} lacks {song}, which another grid has committed")
            })?;
            self.sometimes.excuse(DURABILITY, TWO_GRIDS, context.now);
        }
        Ok(())
    }

    /// Checks everything that must hold at the end, unless the run is still unsettled.
    fn check_end<P: Replica>(&mut self, context: &Context<'_, Node<P>>) -> Result<(), Violation> {
        let hosts = (0..self.hosts).map(Host);
        let live: Vec<_> = hosts
            .filter_map(|host| Some((host, context.machine(host)?.protocol())))
            .collect();
        // A tainted server that still runs may keep the others from finishing.
        let tainted = live.iter().find_map(|(host, _)| self.taint_of(*host));
        if let Some(cause) = tainted.or(self.why_unsettled(context.now)) {
            self.sometimes.waive(TERMINATION, cause, context.now);
            self.sometimes.waive(DURABILITY, cause, context.now);
            // Decisions were compared, but the final playlists are not.
            self.sometimes.excuse(AGREEMENT, cause, context.now);
            return Ok(());
        }
        let parts = live.iter().filter(|(_, server)| server.participates());
        let lists: Vec<_> = parts
            .map(|(host, server)| (*host, server.undecided(), server.playlist()))
            .collect();
        let step = context.step;
        for (host, undecided, playlist) in &lists {
            if let Some(txn) = undecided {
                let text = format!("server {host} has not decided {txn}");
                Violation::unless(false, TERMINATION, [step], || text)?;
            }
            let one = lists[0].0;
            let first = &lists[0].2;
            Violation::unless(playlist == first, AGREEMENT, [step], || {
                let note = self.crash_only_note();
                format!("server {one} ends with {first:?}, server {host} with {playlist:?}{note}")
            })?;
        }
        // Only then can every grid have been merged.
        let are_all_up = live.len() == usize::from(self.hosts);
        if let Some((host, _, playlist)) = lists.first() {
            self.check_playlist(context, *host, playlist, are_all_up)?;
        }
        let enough = match self.faults {
            // After a total failure the servers that are back may wait for the last one to fail.
            None => {
                lists.len() == live.len()
                    || are_all_up
                    || self
                        .last_to_fail
                        .is_some_and(|host| self.up.contains(&host))
            }
            Some(faults) => {
                let acceptors = live
                    .iter()
                    .filter(|(host, _)| u32::from(host.0) <= 2 * faults);
                acceptors.count() > faults as usize
            }
        };
        if !enough {
            // Only the transactions that had begun were checked.
            self.sometimes
                .excuse(TERMINATION, Cause::TOO_FEW_SERVERS, context.now);
            return Ok(());
        }
        let mut outsiders = BTreeSet::new();
        for (host, _) in live.iter().filter(|(_, server)| !server.participates()) {
            let is_foreign =
                |(member, ..): &(Host, _, _)| self.grid_at(*member) != self.grid_at(*host);
            let awaits_merge =
                !are_all_up && self.grids.is_split() && lists.first().is_some_and(is_foreign);
            Violation::unless(awaits_merge, TERMINATION, [step], || {
                format!("enough servers are back, but server {host} does not participate")
            })?;
            self.sometimes.excuse(TERMINATION, TWO_GRIDS, context.now);
            outsiders.insert(*host);
        }
        for (Client { host, .. }, (song, said, _)) in &self.unanswered {
            Violation::unless(outsiders.contains(host), TERMINATION, [*said], || {
                format!("server {host} did not answer the add of {song}")
            })?;
        }
        Ok(())
    }
}

impl<P: Replica> LineObserver<Node<P>> for Judge {
    fn client_sent(
        &mut self,
        context: &Context<'_, Node<P>>,
        client: Client,
        line: &[u8],
    ) -> Result<(), Violation> {
        self.may_abort |= line.starts_with(b"vote") || line.starts_with(b"crash");
        if line.starts_with(b"add ") || line.starts_with(b"delete ") {
            let request = String::from_utf8_lossy(line).into_owned();
            *self.requests.entry(request.clone()).or_default() += 1;
            self.asked.entry(client).or_default().push_back(request);
        }
        let line = String::from_utf8_lossy(line);
        if let (LAST, ["add", song, _]) = (client.number, &*line.split(' ').collect::<Vec<_>>()) {
            self.unanswered
                .insert(client, ((*song).to_owned(), context.step, context.now));
        }
        Ok(())
    }

    fn client_received(
        &mut self,
        context: &Context<'_, Node<P>>,
        client: Client,
        line: &[u8],
    ) -> Result<(), Violation> {
        let committed = line == b"ack commit";
        let answers = committed || line == b"ack abort";
        let unknown = line.strip_prefix(b"error ") == Some(OUTCOME_UNKNOWN.as_bytes());
        // With three-phase commit, the next coordinator's clients are told its id instead.
        let announced = self.faults.is_none() && line.starts_with(b"coordinator ");
        let last = self.unanswered.get(&client);
        let is_early =
            last.is_some_and(|(.., sent)| self.recovery.why_not_recovered(*sent).is_some());
        // The lead also changes when the leader's disk becomes slow.
        let replaced = (unknown || announced) && (is_early || self.slow > Duration::ZERO);
        if replaced || line.starts_with(b"error") && is_early {
            self.unanswered.remove(&client);
        }
        if self.is_exempt(client.host) || !answers && !unknown {
            return Ok(());
        }
        let asked = self.asked.get_mut(&client).and_then(VecDeque::pop_front);
        if let Some(request) = asked.filter(|_| answers && self.in_order) {
            let unique = self.requests.get(&request) == Some(&1);
            let right = self.done.contains(&request) == committed;
            Violation::unless(right || !unique, ANSWERED, [context.step], || {
                let line = String::from_utf8_lossy(line);
                format!("client {client} got {line:?} for {request:?}")
            })?;
        }
        if !answers {
            return Ok(());
        }
        let Some((song, said, _)) = self.unanswered.remove(&client) else {
            return Ok(());
        };
        self.sometimes.hit("last request answered");
        // A server that is paused or cut off may learn of the commit later.
        let must_be_applied =
            committed && (!is_early || self.faults.is_none() && self.crashes_only);
        for host in (0..self.hosts).map(Host).filter(|_| must_be_applied) {
            let server = context.machine(host).map(Node::protocol);
            let server = server.filter(|server| server.participates() && !self.is_exempt(host));
            let shown = server.is_none_or(|server| server.playlist().contains_key(&song));
            Violation::unless(shown, ACKNOWLEDGED, [said, context.step], || {
                let told = client.host;
                format!("server {told} acknowledged the add of {song}, but server {host} lacks it")
            })?;
        }
        Ok(())
    }

    fn observe(
        &mut self,
        context: &Context<'_, Node<P>>,
        event: &Event<'_, NodeEvent>,
    ) -> Result<(), Violation> {
        self.check_event(context, event)?;
        if let Some(up_sets) = &mut self.up_sets {
            if !self.crashes_only && up_sets.stop() {
                self.sometimes.waive(UP_SETS, BEYOND_CRASHES, context.now);
            }
            up_sets.observe(context, event)?;
        }
        match &mut self.monitor {
            Some(monitor) => monitor.observe(context, event, &mut self.sometimes),
            None => Ok(()),
        }
    }
}

impl Judge {
    /// Checks the end-to-end properties.
    fn check_event<P: Replica>(
        &mut self,
        context: &Context<'_, Node<P>>,
        event: &Event<'_, NodeEvent>,
    ) -> Result<(), Violation> {
        match self.taint.observe(event) {
            Some(_) if self.taints_all() => {
                self.sometimes
                    .waive(PROTOCOL, Cause::CORRUPTION, context.now)
            }
            Some(cause) => self.sometimes.excuse(PROTOCOL, cause, context.now),
            None => {}
        }
        self.recovery.observe(context.now, event);
        for fault in self.recovery.struck() {
            self.crashes_only &= is_tolerated(fault);
            self.may_abort |= self.may_cause_aborts(fault);
        }
        match event {
            Event::Started { who } => {
                self.up.insert(who.host);
                self.last_change = context.now;
            }
            Event::Ended { who, how } => {
                self.unanswered.retain(|client, _| client.host != who.host);
                self.may_abort = true;
                self.up.remove(&who.host);
                if *how == Ending::Done {
                    self.sometimes.hit("crashed after sending");
                }
                let member = self.current.remove(&who.host);
                let alone = context.now.since(self.last_change) >= ALONE + self.slow;
                self.last_change = context.now;
                if self.up.is_empty() {
                    self.last_to_fail = (member && alone).then_some(who.host);
                    self.failures += 1;
                    self.sometimes.hit("total failure");
                }
            }
            Event::Change {
                change: Change::Open(client, _),
            } => {
                self.asked.remove(client);
            }
            Event::ClientClosed { client, .. } => _ = self.unanswered.remove(client),
            Event::Over => return self.check_end(context),
            Event::Emitted {
                who,
                event: NodeEvent::Protocol(event),
                ..
            } if !self.is_exempt(who.host) => match event {
                CommitEvent::Recorded { pending } => {
                    return self.recorded(context.step, who.host, pending);
                }
                CommitEvent::Decided { decision } => {
                    self.last_decision = context.now;
                    return self.decided(context.step, who.host, decision);
                }
                CommitEvent::Conflict { .. } => self.sometimes.hit("conflicting request aborted"),
                CommitEvent::Waiting { .. } => {
                    self.sometimes.hit("waited for the last server to fail")
                }
                CommitEvent::Copied { .. } => self.sometimes.hit("caught up"),
                CommitEvent::Coordinator => self.sometimes.hit("elected"),
                CommitEvent::Left => {
                    self.current.remove(&who.host);
                    self.sometimes.hit("rejoined other servers");
                }
                CommitEvent::Member { .. } => {
                    self.current.insert(who.host);
                    self.last_to_fail = None;
                }
                CommitEvent::Unreadable { number } => {
                    return Violation::unless(false, DURABILITY, [context.step], || {
                        format!("server {} cannot read its record {number}", who.host)
                    });
                }
                CommitEvent::OtherAcceptors { .. } => {}
            },
            _ => {}
        }
        Ok(())
    }
}
