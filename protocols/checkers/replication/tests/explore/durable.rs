//! A chat server with a volume, in which it stores its client's broadcasts. No promise depends on
//! these records: they let the explorer show when a record is durable.

use chatroom_chat::{ChatServer, Config, NodeEvent};
use chatroom_chat_world::chat::{Chat, server};
use chatroom_core::{Counters, Gauges};
use chatroom_machine::{
    Action, ApiMisuse, Conn, Instant, Machine, Volume, VolumeId, VolumeKind, forward,
};
use chatroom_sim::explore::{Reduction, Step};
use chatroom_sim::trace::{Record, RecordKind};
use std::collections::VecDeque;

const LOG: VolumeId = VolumeId(0);
const VOLUMES: &[Volume] = &[Volume {
    name: "said",
    kind: VolumeKind::Log,
}];

#[derive(Clone, Hash)]
struct Durable {
    inner: ChatServer,
    unsaved: VecDeque<Vec<u8>>,
    next: u64,
    actions: VecDeque<Action<NodeEvent>>,
    /// Whether it discards every record as soon as it is stored.
    forgets: bool,
    /// Whether it rejects the report that a record was stored as a misuse.
    rejects: bool,
}

impl Durable {
    fn make(forgets: bool, rejects: bool) -> impl Fn(Config) -> Self {
        move |config| Self {
            inner: server(config),
            unsaved: VecDeque::new(),
            next: 0,
            actions: VecDeque::new(),
            forgets,
            rejects,
        }
    }
}

impl Chat for Durable {
    fn log_bytes(&self) -> u64 {
        Chat::log_bytes(&self.inner)
    }

    fn gauges(&self) -> Gauges {
        self.inner.gauges()
    }

    fn counters(&self) -> &Counters {
        self.inner.counters()
    }
}

impl Machine for Durable {
    type Event = NodeEvent;

    forward!(self, self.inner => handle_start, handle_accepted, handle_accept_failed,
        handle_dialled, handle_sent, handle_disconnected, handle_timeout, handle_shutdown, pending,
        poll_timeout);

    fn volumes(&self) -> &'static [Volume] {
        VOLUMES
    }

    fn handle_recovered(&mut self, _: Instant, volume: VolumeId, number: u64, record: &[u8]) {
        assert!(volume == LOG && record.starts_with(b"broadcast ") && number == self.next);
        self.next = number + 1;
    }

    fn handle_recovery_done(&mut self, _: Instant, volume: VolumeId, next: u64) {
        assert!(volume == LOG && (next == self.next || self.forgets));
        self.next = next;
    }

    fn handle_bytes(&mut self, now: Instant, conn: Conn, bytes: &[u8]) -> Result<(), ApiMisuse> {
        if bytes.starts_with(b"broadcast ") {
            if self.unsaved.is_empty() {
                self.actions.push_back(Action::Store(LOG));
            }
            self.unsaved.push_back(bytes.to_vec());
        }
        self.inner.handle_bytes(now, conn, bytes)
    }

    fn handle_stored(
        &mut self,
        _: Instant,
        volume: VolumeId,
        count: usize,
    ) -> Result<(), ApiMisuse> {
        if self.rejects || volume != LOG || count > self.unsaved.len() {
            return Err(ApiMisuse::TooMuch);
        }
        self.unsaved.drain(..count);
        self.next += count as u64;
        if self.forgets && count > 0 {
            self.actions.push_back(Action::Discard {
                volume,
                through: self.next - 1,
            });
        }
        Ok(())
    }

    fn poll(&mut self) -> Option<Action<NodeEvent>> {
        self.actions.pop_front().or_else(|| self.inner.poll())
    }

    fn unsaved(&self, volume: VolumeId, skip: usize) -> Option<&[u8]> {
        let records = (volume == LOG).then_some(&self.unsaved)?;
        records.get(skip).map(Vec::as_slice)
    }
}

/// Returns what server 0 recovered when it started again.
fn found(steps: &[Step], forgets: bool) -> Vec<String> {
    let bounds = super::bounds(2, 2, 1, 1, 0);
    let steps = [steps, &[Step::Crash(0), Step::Start(0)]].concat();
    let walked = super::walk(Durable::make(forgets, false), &bounds, &steps);
    assert_eq!((walked.violation, walked.stopped), (None, None));
    let again =
        |record: &&Record| record.incarnation == Some(1) && record.kind == RecordKind::Recovered;
    let records = walked.recorder.records.iter().filter(again);
    records.map(|record| record.text.clone()).collect()
}

#[test]
fn crash_loses_only_unstored_records() {
    let say = Step::Say(0);
    let store = Step::Store(0, 0);
    let none = "volume said up to record 0";
    assert_eq!(found(&[say, say], false), [none]);
    let first = "volume said record 0 broadcast s0l0n0.\\n";
    let expected = [first, "volume said up to record 1"];
    assert_eq!(found(&[say, store, say], false), expected);
    assert_eq!(found(&[say, say, store], false), expected);
    // The numbering continues although no record is left.
    assert_eq!(found(&[say, store], true), ["volume said up to record 1"]);
}

#[test]
fn all_orders_of_stores_and_crashes_are_explored() {
    let bounds = super::bounds(2, 2, 1, 1, 0);
    let full = |reduction| super::search(Durable::make(false, false), &bounds, reduction);
    let (reduced, broken) = full(Reduction::SleepSets);
    assert_eq!(broken, None);
    let (all, broken) = full(Reduction::None);
    assert_eq!(broken, None);
    assert_eq!((all.states, all.digest), (reduced.states, reduced.digest));
    assert!(reduced.transitions < all.transitions && all.exhausted);
    let (plain, _) = super::search(server, &bounds, Reduction::SleepSets);
    // Each of the two records can be unsaved, durable or lost.
    assert!(
        all.states > 2 * plain.states,
        "{} {}",
        all.states,
        plain.states
    );
}

#[test]
fn store_step_round_trips() {
    let step = Step::Store(1, 0);
    assert_eq!(step.to_string(), "store 1 0");
    assert_eq!("store 1 0".parse(), Ok(step));
}

#[test]
fn rejected_store_report_is_caught() {
    let bounds = super::bounds(2, 1, 0, 0, 0);
    let make = Durable::make(false, true);
    let (_, broken) = super::search(make, &bounds, Reduction::SleepSets);
    let broken = broken.expect("it is caught");
    assert!(
        broken.violation.text.contains("handle_stored(0, 1)"),
        "{:?}",
        broken.violation
    );
    assert!(matches!(broken.steps.last(), Some(Step::Store(_, 0))));
}
