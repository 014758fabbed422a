//! Tests merging with recordings of simulated grids, whose clocks are unrelated. The
//! simulator knows which ends belong together, and the true difference of the clocks.

use super::clocks::{Bounds, align};
use super::matching::links;
use super::merge::{Merged, merge};
use super::reading::{EventKind, Recording, read};
use chatroom_chat::ChatServer;
use chatroom_chat_world::chat::{Grid, Setup, generate, server};
use chatroom_machine::Conn;
use chatroom_machine::{Duration, Instant};
use chatroom_record::Recorder;
use chatroom_serve::settings;
use chatroom_sim::engine::{Spawn, World, run};
use chatroom_sim::generate::Profile;
use chatroom_sim::names::{Incarnation, Peer};
use chatroom_sim::observer::{Context, Event, Observer, Violation};
use chatroom_sim::plan::Plan;
use chatroom_sim::trace::{Lane, RecordKind};
use chatroom_sim::view::{ArrowKind, Diagram};
use proptest::prelude::*;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::rc::Rc;

/// A file in memory.
#[derive(Clone, Default)]
struct Disk(Rc<RefCell<Vec<u8>>>);

impl Write for Disk {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.borrow_mut().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The chat, with a recorder for each incarnation of a server.
struct Recorded {
    grid: Grid<fn(chatroom_chat::Config) -> ChatServer>,
    setup: Setup,
    disks: RefCell<BTreeMap<Incarnation, Disk>>,
}

impl World for Recorded {
    type Machine = Recorder<ChatServer, Disk>;

    fn spawn(&self, spawn: &Spawn) -> Self::Machine {
        let mut disks = self.disks.borrow_mut();
        let who = Incarnation {
            host: spawn.host,
            number: spawn.incarnation,
        };
        let disk = disks.entry(who).or_default().clone();
        let header = settings::header(&self.setup.config(spawn));
        let machine = self.grid.spawn(spawn);
        Recorder::new(machine, disk, header.as_bytes(), |error| panic!("{error}")).unwrap()
    }
}

/// The two sides of each link, as the simulator knows them.
#[derive(Default)]
struct Truth {
    sides: BTreeMap<u64, Vec<(Incarnation, Conn)>>,
    received: BTreeSet<(Incarnation, Conn)>,
    /// The simulator's time minus that of each incarnation, in microseconds. If a clock drifts,
    /// this is its first value.
    offsets: BTreeMap<Incarnation, i128>,
}

impl Observer<Recorder<ChatServer, Disk>> for Truth {
    fn observe(
        &mut self,
        context: &Context<'_, Recorder<ChatServer, Disk>>,
        event: &Event<'_, chatroom_chat::NodeEvent>,
    ) -> Result<(), Violation> {
        if let Event::Opened {
            who,
            conn,
            link,
            peer: Peer::Host(_),
            ..
        } = event
        {
            self.sides.entry(*link).or_default().push((*who, *conn));
        }
        if let Event::Emitted { who, local, .. } = event {
            let offset = i128::from(context.now.as_micros()) - i128::from(local.as_micros());
            self.offsets.entry(*who).or_insert(offset);
        }
        if let Event::Received { who, conn, .. } = event {
            self.received.insert((*who, *conn));
        }
        Ok(())
    }
}

impl Truth {
    /// Returns the links between these incarnations on which both sides received data.
    fn pairs(&self, incarnations: &[Incarnation]) -> BTreeSet<[(Incarnation, Conn); 2]> {
        let sides = self.sides.values();
        let both = sides.filter_map(|sides| <[_; 2]>::try_from(&sides[..]).ok());
        both.filter(|sides| {
            sides
                .iter()
                .all(|side| incarnations.contains(&side.0) && self.received.contains(side))
        })
        .collect()
    }
}

/// Runs a plan. Returns the recording of one incarnation per server, these incarnations, and the
/// true links and clocks.
fn record(plan: &Plan, last: bool) -> (Vec<Recording>, Vec<Incarnation>, Truth) {
    let setup = Setup::of(plan).unwrap();
    let world = Recorded {
        grid: Grid::new(setup.clone(), server),
        setup,
        disks: RefCell::default(),
    };
    let outcome = run(&world, plan, Truth::default());
    assert_eq!(outcome.violation, None);
    let disks = world.disks.into_inner();
    let mut incarnations: BTreeMap<_, Incarnation> = BTreeMap::new();
    for who in disks.keys() {
        if last {
            incarnations.insert(who.host, *who);
        } else {
            incarnations.entry(who.host).or_insert(*who);
        }
    }
    let incarnations: Vec<Incarnation> = incarnations.into_values().collect();
    let recordings = incarnations.iter().map(|who| {
        let bytes = disks[who].0.borrow();
        read(who.to_string(), &bytes[..]).unwrap()
    });
    (recordings.collect(), incarnations.clone(), outcome.observer)
}

/// Advances a server's clock by `by` microseconds.
fn shift(recording: &mut Recording, by: u64) {
    let on = |at: &mut Instant| *at = *at + Duration::from_micros(by);
    recording
        .events
        .iter_mut()
        .for_each(|each| on(&mut each.at));
    for each in &mut recording.connections {
        on(&mut each.began);
        for stream in [&mut each.sent, &mut each.received] {
            stream.chunks.iter_mut().for_each(|(at, _)| on(at));
        }
    }
}

/// Asserts that every event follows its cause, and that no arrow is missing.
fn assert_ordered(merged: &Merged, recordings: &[Recording]) {
    let records = &merged.recorder.records;
    assert!(records.is_sorted_by_key(|record| record.at));
    let events: usize = recordings.iter().map(|each| each.events.len()).sum();
    assert!(records.len() >= events);
    let diagram = Diagram::new(None, &merged.recorder);
    let mut arrived = BTreeSet::new();
    for arrow in &diagram.arrows {
        if let Some(to) = arrow.to {
            assert!(arrow.from < to && records[arrow.from].at <= records[to].at);
            if arrow.kind == ArrowKind::Bytes {
                arrived.insert(to);
            }
        }
    }
    for (index, record) in records.iter().enumerate() {
        let is_client = matches!(record.peer, Some(Lane::Client(_)));
        if record.kind == RecordKind::Received && (merged.single == 0 || is_client) {
            assert!(arrived.contains(&index), "{record:?}");
        }
    }
}

/// Returns a configuration with this number of cases, unless the environment overrides it. Failing
/// cases are printed, not saved.
fn config(cases: u32) -> ProptestConfig {
    ProptestConfig {
        cases,
        failure_persistence: None,
        ..ProptestConfig::default()
    }
}

proptest! {
    #![proptest_config(config(48))]

    #[test]
    fn merge_matches_links_and_orders_events_causally(
        seed in any::<u64>(),
        crash in any::<bool>(),
        last in any::<bool>(),
        shifts in prop::collection::vec(0..10_000_000_000_u64, 64),
    ) {
        let profile = if crash { Profile::Crash } else { Profile::Calm };
        let (mut recordings, incarnations, truth) = record(&generate(seed, profile).plan, last);
        for (recording, by) in recordings.iter_mut().zip(&shifts) {
            shift(recording, *by);
        }
        let found: BTreeSet<[(Incarnation, Conn); 2]> = links(&recordings)
            .pairs
            .iter()
            .map(|(one, other)| [one, other].map(|(at, index)| {
                (incarnations[*at], recordings[*at].connections[*index].conn)
            }))
            .collect();
        let wanted = truth.pairs(&incarnations);
        prop_assert!(found.is_superset(&wanted), "missing {:?}", wanted.difference(&found));
        for pair in &found {
            let known = truth.sides.values().any(|sides| sides[..] == pair[..]);
            prop_assert!(known, "{pair:?} is no link");
        }
        let merged = merge(&recordings);
        assert_ordered(&merged, &recordings);
        // The simulated clocks are exact, so no event has to be moved.
        prop_assert_eq!(merged.moved, 0);
        // The differences between the clocks of a group are known within the error.
        let zero = |at: usize| Some(truth.offsets.get(&incarnations[at])? - i128::from(shifts[at]));
        for (at, aligned) in merged.aligned.iter().enumerate() {
            let group = &merged.aligned[aligned.group];
            if let (Some(own), Some(first)) = (zero(at), zero(aligned.group)) {
                let off = (aligned.zero - group.zero - (own - first)).abs();
                prop_assert!(aligned.error.is_none_or(|error| off <= error), "{}", incarnations[at]);
            }
        }
    }

    #[test]
    fn aligned_clocks_are_within_error_and_bounds(
        clocks in prop::collection::vec(-1_000_000_000..1_000_000_000_i128, 2..9),
        delays in prop::collection::vec((any::<bool>(), any::<bool>(), 0..5_000_i128, 0..5_000_i128), 36),
    ) {
        let mut bounds = BTreeMap::new();
        let mut delays = delays.into_iter();
        for j in 0..clocks.len() {
            for i in 0..j {
                let (there, back, up, down) = delays.next().unwrap();
                let ahead = clocks[j] - clocks[i];
                let low = back.then_some(ahead - down);
                let high = there.then_some(ahead + up);
                bounds.insert((i, j), Bounds { low, high });
            }
        }
        let aligned = align(clocks.len(), &bounds);
        for ((i, j), between) in &bounds {
            let ahead = aligned[*j].ahead - aligned[*i].ahead;
            if aligned[*i].group == aligned[*j].group {
                prop_assert!(between.low.is_none_or(|low| ahead >= low));
                prop_assert!(between.high.is_none_or(|high| ahead <= high));
            } else {
                prop_assert_eq!(*between, Bounds::default());
            }
        }
        for (each, clock) in aligned.iter().zip(&clocks) {
            let off = (each.ahead - (clock - clocks[each.group])).abs();
            prop_assert!(each.error.is_none_or(|error| off <= error));
        }
    }

    #[test]
    fn contradictory_clocks_are_aligned(
        count in 2..6_usize,
        given in prop::collection::vec((-1_000_000..1_000_000_i128, -1_000_000..1_000_000_i128), 15),
    ) {
        let mut given = given.into_iter();
        let mut bounds = BTreeMap::new();
        for j in 0..count {
            for i in 0..j {
                let (low, high) = given.next().unwrap();
                bounds.insert((i, j), Bounds { low: Some(low), high: Some(high) });
            }
        }
        for clock in align(count, &bounds) {
            prop_assert!(clock.ahead.abs() < 20_000_000 && clock.group == 0);
        }
    }
}

#[test]
fn error_of_one_link_is_half_the_round_trip() {
    let between = Bounds {
        low: Some(900),
        high: Some(1_300),
    };
    let clocks = align(3, &BTreeMap::from([((0, 1), between)]));
    assert_eq!((clocks[1].ahead, clocks[1].error), (1_100, Some(200)));
    assert_eq!((clocks[2].ahead, clocks[2].group), (0, 2));
}

/// A clock may be read slightly before its event. The difference must not reverse an arrow.
#[test]
fn early_receipts_are_moved_after_their_sending() {
    let (mut recordings, ..) = record(&generate(3, Profile::Calm).plan, false);
    let early = Duration::from_micros(20_000);
    let mut moved = 0;
    for recording in &mut recordings {
        let mut before = Instant::ZERO;
        for event in &mut recording.events {
            if let EventKind::Received(index, range) = &event.kind
                && event.at > before
            {
                moved += 1;
                let read = event.at.as_micros().saturating_sub(early.as_micros());
                event.at = before.max(Instant::from_micros(read));
                let received = &mut recording.connections[*index].received;
                let chunk = received
                    .chunks
                    .iter_mut()
                    .find(|(_, end)| *end == range.end);
                chunk.unwrap().0 = event.at;
            }
            before = event.at;
        }
    }
    assert!(moved > 20);
    let merged = merge(&recordings);
    assert!(merged.moved > 0);
    assert_ordered(&merged, &recordings);
}

#[test]
fn truncated_recordings_are_merged() {
    let (recordings, ..) = record(&generate(5, Profile::Crash).plan, false);
    let whole = merge(&recordings);
    for keep in [0, 1, 2, 7, recordings[0].events.len() / 2] {
        let mut cut = recordings.clone();
        let events = &mut cut[0].events;
        events.truncate(keep);
        let kept = merge(&cut);
        assert!(kept.recorder.records.len() < whole.recorder.records.len());
        let records = &kept.recorder.records;
        assert!(records.is_sorted_by_key(|record| record.at));
    }
}

proptest! {
    #![proptest_config(config(16))]

    /// With pauses, cuts, resets, and clocks that jump and drift, events may be moved, but arrows
    /// are never reversed.
    #[test]
    fn events_of_faulty_grids_are_ordered(seed in any::<u64>(), last in any::<bool>()) {
        let (recordings, ..) = record(&generate(seed, Profile::Swarm).plan, last);
        assert_ordered(&merge(&recordings), &recordings);
    }
}
