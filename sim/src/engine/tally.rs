//! Counts the faults that take effect and the requests of clients, for a run's [`Activity`].

use super::Run;
use crate::activity::Activity;
use crate::disk::SimDisk;
use crate::framing::Splitter;
use crate::names::Host;
use crate::net::direction::DirectionState;
use crate::plan::{Change, Connects, Direction, DiskFault};
use chatroom_machine::Duration;

/// The faults of a run so far.
#[derive(Default)]
pub(super) struct FaultTally {
    activity: Activity,
    /// Lasting faults of empty disks, which count only if the host uses its disk later.
    of_empty_disks: Vec<(Host, &'static str)>,
}

/// The requests of one client, over all its connections.
#[derive(Debug, Default)]
pub(super) struct RequestTally {
    planned: u64,
    sent: u64,
    answered: u64,
    connection: Connection,
}

#[derive(Debug, Default)]
struct Connection {
    planned: Splitter,
    sent: Splitter,
    received: Splitter,
    outstanding: u64,
}

impl RequestTally {
    pub(super) fn reconnect(&mut self) {
        self.connection = Connection::default();
    }

    pub(super) fn plan(&mut self, bytes: &[u8]) {
        self.planned += self.connection.planned.count(bytes);
    }

    pub(super) fn send(&mut self, bytes: &[u8]) {
        let requests = self.connection.sent.count(bytes);
        self.connection.outstanding += requests;
        self.sent += requests;
    }

    pub(super) fn receive(&mut self, bytes: &[u8]) {
        let connection = &mut self.connection;
        let answers = connection.received.count(bytes).min(connection.outstanding);
        connection.outstanding -= answers;
        self.answered += answers;
    }
}

impl Run<'_> {
    pub(super) fn activity(&self) -> Activity {
        let mut activity = Activity::of_new_run();
        activity.merge(&self.faults.activity);
        for (host, kind) in &self.faults.of_empty_disks {
            if self.disk_is(*host, SimDisk::has_files) {
                activity.add_faults(kind, 1);
            }
        }
        for client in self.hosts.iter().flat_map(|host| &host.clients) {
            activity.sent += client.requests.sent;
            activity.answered += client.requests.answered;
            activity.unsent += client.requests.planned - client.requests.sent;
        }
        activity
    }

    /// Counts a change that is about to be applied, if it is a fault that will take effect.
    pub(super) fn count_fault(&mut self, change: &Change) {
        let host = |host: Host| &self.hosts[host.index()];
        let (kind, takes_effect) = match *change {
            Change::Kill(at, _) => ("kill", host(at).up),
            Change::Stop(at) => ("stop", host(at).up),
            Change::Pause(at) => ("pause", host(at).is_awake()),
            Change::Jump(at, by) => ("jump", host(at).up && by != Duration::ZERO),
            Change::Drift(at, ppm) => ("drift", host(at).up && ppm != 0),
            Change::ExhaustDescriptors(at, on) => ("starve", on && host(at).up),
            Change::Resize(at, servers) => ("resize", host(at).servers != servers),
            Change::Cut(way) => {
                let is_new = self.any_direction(way, |state| !state.cut);
                if is_new && self.partitions(way) {
                    self.faults.activity.add_faults("partition", 1);
                }
                ("cut", is_new)
            }
            Change::Clog(way) => ("clog", self.any_direction(way, |state| !state.clogged)),
            Change::Lag(_, by) => ("lag", by != Duration::ZERO),
            Change::Connects(_, outcome) => ("connects", outcome != Connects::Work),
            Change::Damage(_, permille) => ("damage", permille > 0),
            Change::Message(_, fault) => (fault.name(), true),
            Change::Buffer(_, bytes) => ("buffer", bytes > 0),
            Change::Reset(way) => ("reset", self.has_link(way)),
            Change::HalfOpen(way) => ("half-open", self.has_link(way)),
            Change::Disk(at, fault) => return self.count_disk_fault(at, fault),
            _ => return,
        };
        self.faults.activity.add_faults(kind, takes_effect.into());
    }

    fn count_disk_fault(&mut self, host: Host, fault: DiskFault) {
        let has_files = self.disk_is(host, SimDisk::has_files);
        let is_copied = self.disk_is(host, SimDisk::is_copied);
        let mut lasting = |kind, begins: bool| {
            if begins && !has_files {
                self.faults.of_empty_disks.push((host, kind));
            }
            (kind, begins && has_files)
        };
        let (kind, takes_effect) = match fault {
            DiskFault::PowerCut => ("power-cut", has_files || self.hosts[host.index()].up),
            DiskFault::Lose => ("lose-disk", has_files),
            DiskFault::Restore => ("restore-disk", has_files && is_copied),
            DiskFault::Flip(_) => ("flip-bit", has_files),
            DiskFault::CutFile(_) => ("cut-file", has_files),
            DiskFault::LoseFile(_) => ("lose-file", has_files),
            DiskFault::Slow(by) => lasting("slow-disk", by != Duration::ZERO),
            DiskFault::Hang(on) => lasting("hang-disk", on),
            DiskFault::Full(on) => lasting("full-disk", on),
            DiskFault::FailSync => lasting("fail-sync", true),
            DiskFault::Copy => return,
        };
        self.faults.activity.add_faults(kind, takes_effect.into());
    }

    fn disk_is(&self, host: Host, test: fn(&SimDisk) -> bool) -> bool {
        let state = self.hosts[host.index()].disk.as_ref();
        state.is_some_and(|state| test(&state.disk))
    }

    fn any_direction(&self, way: Direction, test: fn(&DirectionState) -> bool) -> bool {
        test(&self.directions[self.between(way.from, way.to)])
            || (way.both && test(&self.directions[self.between(way.to, way.from)]))
    }

    fn has_link(&self, way: Direction) -> bool {
        let mut links = self.links_of(way).iter();
        links.any(|link| !self.links[*link].pipes[0].severed)
    }

    /// Returns whether a cut will leave no path between its two hosts, in either direction.
    fn partitions(&self, cut: Direction) -> bool {
        let is_open = |from, to| {
            let is_being_cut =
                (from, to) == (cut.from, cut.to) || (cut.both && (to, from) == (cut.from, cut.to));
            !is_being_cut && !self.directions[self.between(from, to)].cut
        };
        let mut unreached: Vec<_> = (0..self.plan.hosts).map(Host).collect();
        let mut frontier = vec![cut.from];
        while let Some(host) = frontier.pop() {
            let is_linked = |other: &mut Host| is_open(host, *other) || is_open(*other, host);
            frontier.extend(unreached.extract_if(.., is_linked));
        }
        unreached.contains(&cut.to)
    }
}
