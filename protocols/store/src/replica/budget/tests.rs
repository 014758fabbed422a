use super::*;
use proptest::prelude::*;

const UNIT: u64 = 1 << 20;

/// A server whose checkpoints copy its state while clients go on writing.
struct Server {
    budget: Budget,
    size: u64,
    state: u64,
    /// The part of the state that is kept for watches.
    history: u64,
    files: u64,
    logged: u64,
    /// How much faster than the log a checkpoint is written.
    pace: u64,
    /// The bytes that the open checkpoint has yet to write, and the files that it replaces.
    checkpoint: Option<(u64, u64)>,
}

impl Server {
    fn new(size: u64, pace: u64) -> Self {
        Self {
            budget: Budget::default(),
            size,
            state: 0,
            history: 0,
            files: 0,
            logged: 0,
            pace,
            checkpoint: None,
        }
    }

    fn room(&self) -> Room {
        let free = self.size.checked_sub(self.files);
        Room {
            free: Some(free.expect("the disk is full")),
            unit: UNIT,
        }
    }

    /// Lets a checkpoint begin, or write up to `step` bytes.
    fn maintain(&mut self, step: u64) {
        if let Some((left, replaced)) = self.checkpoint.take() {
            self.files += left.min(step);
            if left > step {
                self.checkpoint = Some((left - step, replaced));
            } else {
                self.budget.note_discard(Instant::ZERO, self.room(), 0, 1);
                self.files -= replaced;
            }
        }
        if self.review().compacts {
            self.checkpoint = Some((self.state, self.files));
        }
    }

    fn review(&mut self) -> Review {
        let figures = Figures {
            state: self.state,
            history: self.history,
            logged: self.logged,
            records: Some(self.files),
            is_synced: true,
            left: self.checkpoint.map(|(left, _)| left),
            writers: 1,
            ..Figures::default()
        };
        let review = self.budget.review(Instant::ZERO, self.room(), figures);
        self.state = review.state;
        self.history = review.history;
        review
    }

    /// Returns whether the write is admitted.
    fn write(&mut self, added: u64, freed: u64) -> bool {
        self.maintain(self.pace * added.max(1 << 10));
        while self.checkpoint.is_some() && self.review().credit.proposing == 0 {
            self.maintain(UNIT);
        }
        let freed = freed.min(self.state);
        let size = WriteSize {
            added: added as usize,
            freed: freed as usize,
        };
        let is_admitted = size.needs(1) <= self.review().allowance;
        if is_admitted {
            self.state = self.state + added - freed;
            self.files += added + 20;
            self.logged += added + 20;
        }
        is_admitted
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn only_growth_is_refused_and_it_resumes_after_deletes(
        size in 10 * UNIT..400 * UNIT,
        pace in 1..10_u64,
        value in 50_000..UNIT,
        deleted in proptest::collection::vec(0..=100_u64, 4),
    ) {
        let mut server = Server::new(size, pace);
        for percent in deleted {
            while server.write(value, 0) {}
            let full = server.state;
            prop_assert!(full * 5 / 2 + 24 * UNIT >= size, "only {full} bytes fit");
            for _ in 0..2 * full / value {
                prop_assert!(server.write(value, value), "an overwrite was refused");
            }
            for _ in 0..full / value * percent / 100 {
                prop_assert!(server.write(0, value), "a delete was refused");
            }
        }
    }

    #[test]
    fn history_gives_way_before_a_write_is_refused(size in 24 * UNIT..200 * UNIT, value in 50_000..UNIT) {
        let mut server = Server::new(size, 4);
        prop_assert!(server.write(value, 0));
        for _ in 0..size / value {
            prop_assert!(server.write(value, value), "an overwrite was refused");
            server.state += value;
            server.history += value;
        }
        prop_assert!(server.write(value, 0) && server.history >= UNIT);
        let headroom = server.review().allowance.headroom();
        let admitted = (0..).take_while(|_| server.write(value, 0)).count() as u64 * value;
        prop_assert!(admitted.abs_diff(headroom) <= 2 * UNIT + headroom / 4, "{admitted} of {headroom}");
    }

    #[test]
    fn thresholds_ascend(state in 0..1_u64 << 40, scale in 0..40_u32, unit in 1..=UNIT) {
        let needed = Thresholds::of(Room { free: None, unit }, state >> scale);
        let all = [2 * (state >> scale), needed.compaction, needed.overwrites, needed.reserve, needed.growth];
        prop_assert!(all.is_sorted(), "{all:?}");
    }

    #[test]
    fn the_headroom_is_what_is_admitted(bytes in 4..1_u64 << 40) {
        let allowance = Allowance::Growth(bytes);
        let fits = |added| WriteSize { added: added as usize, freed: 0 }.needs(1) <= allowance;
        prop_assert!(fits(allowance.headroom()) && !fits(allowance.headroom() + 5));
    }

    #[test]
    fn an_allowance_keeps_its_order_on_the_wire(a in 0..9_u64, b in 0..9_u64) {
        prop_assert_eq!(Allowance::from_number(a).cmp(&Allowance::from_number(b)), a.cmp(&b));
        prop_assert_eq!(Allowance::from_number(a).to_number(), a);
    }
}

#[test]
fn other_files_leave_room_for_deletes_and_then_for_nothing() {
    let mut server = Server::new(100 * UNIT, 8);
    while server.state < 20 * UNIT {
        assert!(server.write(UNIT, 0));
    }
    server.size = server.files + 5 * UNIT;
    assert!(!server.write(UNIT, UNIT) && server.write(0, UNIT));
    server.size = server.files + UNIT / 4;
    assert!(!server.write(0, UNIT));
    server.size = 100 * UNIT;
    assert!(server.write(UNIT, 0));
}

#[test]
fn a_minority_may_lack_space_unless_the_quorum_needs_it() {
    let [short, roomy] = [Allowance::Deletes, Allowance::Growth(UNIT)];
    let of = |up: &[Allowance]| Allowance::of_quorum(up.iter().copied(), 2);
    assert_eq!(of(&[roomy, short, roomy]), roomy);
    assert_eq!(of(&[short, short, roomy]), short);
    assert_eq!(of(&[roomy, short]), short);
    assert_eq!(of(&[roomy]), roomy);
}
