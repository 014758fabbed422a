//! The fault generator, as a user's protocol meets it: with no more than the required methods.

use chatroom_core::{CloseReason, Config, Context, Limits, MASTERS, Node, Protocol, Receipt};
use chatroom_machine::{Conn, Instant, ListenerId};
use chatroom_paxos::PaxosEvent as Unused;
use chatroom_sim::engine::{Spawn, World};
use chatroom_sim::generate::{Commands, PlanBuilder, Profile, generate_for};
use chatroom_sim::names::{Client, Host};
use chatroom_sim::plan::{Change, Connects, DiskFault, Plan, PlanError, fault};
use chatroom_sim::random::Choice;
use chatroom_sim::subject::{self, Subject, judge, sweep_seed};
use std::cell::RefCell;
use std::collections::BTreeSet;

thread_local! {
    /// Every message that a server has handled, with its local time.
    static HANDLED: RefCell<Vec<(Instant, Vec<u8>)>> = RefCell::default();
}

/// Passes requests on to its peers, and answers those that begin with `ask`.
struct Relay;

impl Protocol for Relay {
    const WORD: &'static str = "relay";
    type Event = Unused;
    type Options = ();
    type Command<'a> = String;

    fn new(_: &Config<()>) -> Self {
        Self
    }

    fn longest_command(_: &Limits) -> usize {
        64
    }

    fn parse(_: &Limits, line: &str) -> Result<String, String> {
        Ok(line.to_owned())
    }

    fn message(
        &mut self,
        cx: &mut Context<'_, Unused>,
        _: u32,
        _: Conn,
        body: &[u8],
    ) -> Result<Receipt, CloseReason> {
        HANDLED.with_borrow_mut(|handled| handled.push((cx.now(), body.to_vec())));
        Ok(Receipt::Kept)
    }

    fn command(&mut self, cx: &mut Context<'_, Unused>, client: Conn, line: String) {
        cx.broadcast(line.as_bytes());
        if line.starts_with("ask") {
            cx.reply(client, b"ok\n");
        }
    }
}

#[derive(Clone, Copy)]
struct Relays {
    hosts: u16,
    verb: &'static str,
    /// Edits each generated plan.
    filter: fn(&mut Plan),
}

const RELAYS: Relays = Relays {
    hosts: 3,
    verb: "ask",
    filter: |_| {},
};

impl World for Relays {
    type Machine = Node<Relay>;

    fn spawn(&self, args: &Spawn) -> Node<Relay> {
        let mut config = Config::new(args.host.0.into(), args.hosts.into());
        config.seed = args.seed;
        config.incarnation = u64::from(args.incarnation) + 1;
        Node::new(config).unwrap()
    }
}

impl Commands for Relays {
    const NAME: &'static str = "relay";
    const LISTENER: ListenerId = MASTERS;

    fn burst(&self, _: u8, choice: Choice, count: u64) -> Vec<u8> {
        let line = |index| format!("{} {}\n", self.verb, choice.at(index).bits());
        (0..count).map(line).collect::<String>().into()
    }

    fn add_requests(&self, _: &mut PlanBuilder<'_, Self>, _: Host) {}

    fn add_final_requests(&self, _: &mut PlanBuilder<'_, Self>, _: Host) {}
}

impl Subject for Relays {
    type World = Self;
    type Judge = ();

    fn plan(&self, seed: u64, profile: Profile) -> Plan {
        let mut plan = generate_for(self.hosts, seed, profile, |_, _, _| *self);
        (self.filter)(&mut plan);
        plan
    }

    fn prepare(&self, _: &Plan) -> Result<(Self, ()), PlanError> {
        Ok((*self, ()))
    }

    fn checks_trial_runs(&self) -> bool {
        true
    }
}

impl Relays {
    fn completed(self, seed: u64, profile: Profile) -> Plan {
        subject::AnySubject::plan(&self, seed, profile)
    }

    /// Returns plans that await a trial run.
    fn drafts(self) -> impl Iterator<Item = Plan> {
        let plans = (0..).map(move |seed| self.plan(seed, Profile::Chaos));
        plans
            .filter(|plan| plan.notes.contains_key("trial-run"))
            .take(12)
    }
}

fn count(plan: &Plan, is_counted: impl Fn(&Change) -> bool) -> usize {
    plan.events
        .iter()
        .filter(|event| is_counted(&event.change))
        .count()
}

#[test]
fn a_saved_plan_repeats_its_trial_run() {
    // A run of interruptions may cut off every sender before its message arrives.
    let mut silent_runs = 0;
    for draft in RELAYS.drafts() {
        HANDLED.take();
        let plan = RELAYS.completed(draft.seed, Profile::Chaos);
        let trial = HANDLED.take();
        silent_runs += usize::from(trial.is_empty());
        assert!(!plan.notes.contains_key("trial-run") && silent_runs <= 2);
        let saved = Plan::parse(plan.to_string().as_bytes()).unwrap();
        let hash = judge(&RELAYS, &saved).unwrap().hash;
        assert!(HANDLED.take().starts_with(&trial), "seed {}", plan.seed);
        assert_eq!(judge(&RELAYS, &draft).unwrap().hash, hash);
    }
}

#[test]
fn a_sweep_simulates_a_seed_once() {
    for draft in RELAYS.drafts() {
        let plan = RELAYS.completed(draft.seed, Profile::Chaos);
        HANDLED.take();
        let replayed = judge(&RELAYS, &plan).unwrap().verdict;
        let handled = HANDLED.take();
        let swept = sweep_seed(&RELAYS, draft.seed, Profile::Chaos);
        assert_eq!(HANDLED.take(), handled, "seed {}", draft.seed);
        assert_eq!(swept.sometimes, replayed.sometimes);
    }
}

/// Removes each crash of one host while another is down.
fn keep_one_down(plan: &mut Plan) {
    let mut down = None;
    plan.events.retain(|event| {
        if let Change::Start(host) = event.change {
            down.take_if(|down| *down == host);
        }
        !matches!(event.change, Change::Kill(host, _) if *down.get_or_insert(host) != host)
    });
}

#[test]
fn a_subject_filters_the_faults_of_the_trial_run_too_and_the_sweep_counts_that() {
    let filter = keep_one_down;
    let relays = Relays { filter, ..RELAYS };
    let mut weakened = 0;
    for seed in 0..30 {
        let plan = relays.completed(seed, Profile::Crash);
        let mut filtered = plan.clone();
        filter(&mut filtered);
        assert_eq!(filtered, plan, "seed {seed}");
        let verdict = sweep_seed(&relays, seed, Profile::Crash);
        assert_eq!(
            verdict.events,
            judge(&relays, &plan).unwrap().verdict.events
        );
        weakened += verdict.sometimes.activity.weakened;
    }
    assert!(weakened > 0);
}

#[test]
fn a_subject_that_only_adds_changes_keeps_its_trial_run() {
    let filter = |plan: &mut Plan| plan.push(Instant::from_micros(7), Change::Heal);
    let relays = Relays { filter, ..RELAYS };
    for draft in relays.drafts() {
        let plan = relays.completed(draft.seed, Profile::Chaos);
        assert!(plan.events.len() > draft.events.len());
        let verdict = sweep_seed(&relays, draft.seed, Profile::Chaos);
        assert_eq!(verdict.sometimes.activity.weakened, 0);
    }
}

/// A subject as users wrote them before there were trial runs and the engine's notes.
struct Strict;

impl Subject for Strict {
    type World = Relays;
    type Judge = ();

    fn plan(&self, _: u64, _: Profile) -> Plan {
        panic!("this subject only judges given plans")
    }

    fn prepare(&self, plan: &Plan) -> Result<(Relays, ()), PlanError> {
        match plan.notes.keys().next() {
            Some(key) => fault(0, format!("unknown note {key}")),
            None => Ok((RELAYS, ())),
        }
    }
}

#[test]
fn a_subject_needs_no_generator_and_may_refuse_unknown_notes() {
    for draft in RELAYS.drafts() {
        assert_eq!(judge(&Strict, &draft).unwrap().verdict.violation, None);
    }
}

#[test]
fn the_subject_also_has_the_last_word_on_the_notes() {
    let filter = |plan: &mut Plan| {
        let requests = count(plan, |change| matches!(change, Change::Say(..)));
        plan.notes.insert("requests".into(), requests.to_string());
    };
    let relays = Relays { filter, ..RELAYS };
    for draft in relays.drafts() {
        let plan = relays.completed(draft.seed, Profile::Chaos);
        let mut filtered = plan.clone();
        filter(&mut filtered);
        assert_eq!(filtered.notes, plan.notes);
    }
}

#[test]
fn some_plans_keep_a_bare_majority_connected_and_exchange_its_members() {
    let relays = Relays { hosts: 5, ..RELAYS };
    let mut most_majorities = 0;
    for draft in relays.drafts() {
        let plan = relays.completed(draft.seed, Profile::Chaos);
        let mut refused = BTreeSet::new();
        let mut majorities = BTreeSet::new();
        for moment in plan.events.chunk_by(|one, next| one.at == next.at) {
            for event in moment {
                if let Change::Connects(link, connects) = event.change {
                    let pair = BTreeSet::from([link.from, link.to]);
                    refused.remove(&pair);
                    refused.extend((connects != Connects::Work).then_some(pair));
                }
            }
            let is_member =
                |host: &Host| refused.iter().filter(|pair| pair.contains(host)).count() == 2;
            let members: Vec<_> = (0..5).map(Host).filter(is_member).collect();
            assert!(
                refused.is_empty() || (refused.len(), members.len()) == (6, 3),
                "{plan}"
            );
            majorities.insert(members);
        }
        most_majorities = most_majorities.max(majorities.len());
    }
    assert!(most_majorities >= 5, "{most_majorities}");
}

#[test]
fn an_edited_plan_runs_as_it_is() {
    for mut plan in RELAYS.drafts() {
        plan.events.remove(0);
        let hash = judge(&RELAYS, &plan).unwrap().hash;
        plan.notes.remove("trial-run");
        assert_eq!(judge(&RELAYS, &plan).unwrap().hash, hash);
    }
}

#[test]
fn a_kind_of_fault_that_is_filtered_out_never_happens() {
    let filters: [fn(&Change) -> bool; 6] = [
        |change| matches!(change, Change::Kill(..)),
        |change| matches!(change, Change::Stop(_)),
        |change| matches!(change, Change::Pause(_)),
        |change| matches!(change, Change::Cut(_)),
        |change| matches!(change, Change::Clog(_)),
        |change| matches!(change, Change::Reset(_)),
    ];
    for (seed, is_unwanted) in (0..90).zip(filters.iter().cycle()) {
        let mut plan = RELAYS.plan(seed, Profile::Chaos);
        plan.events.retain(|event| !is_unwanted(&event.change));
        let plan = subject::AnySubject::after_trial_run(&RELAYS, &plan).unwrap_or(plan);
        assert_eq!(count(&plan, is_unwanted), 0, "seed {seed}");
        let kills = count(&plan, filters[0]);
        let power_cuts = count(&plan, |change| {
            matches!(change, Change::Disk(_, DiskFault::PowerCut))
        });
        assert!(power_cuts <= kills, "seed {seed}");
    }
}

#[test]
fn a_client_connects_after_every_start_before_the_heal() {
    for seed in 0..20 {
        let plan = RELAYS.completed(seed, Profile::Chaos);
        for pair in plan.events.windows(2) {
            if let Change::Start(host) = pair[0].change
                && pair[0].at < plan.phases.heal
            {
                let open = Change::Open(Client { host, number: 0 }, MASTERS);
                assert_eq!(pair[1].change, open, "seed {seed}");
            }
        }
    }
}

#[test]
fn client_0_connects_after_a_restart_that_follows_the_heal() {
    let mut restarts = 0;
    for seed in 0..200 {
        let plan = RELAYS.plan(seed, Profile::Crash);
        for host in (0..plan.hosts).map(Host) {
            let mut healed = plan.clone();
            healed.events.retain(|event| event.at >= plan.phases.heal);
            let open = Change::Open(Client { host, number: 0 }, MASTERS);
            let starts = count(&healed, |change| *change == Change::Start(host));
            let opens = count(&healed, |change| *change == open);
            // One of the starts may be the heal's own.
            assert!((opens..=opens + 1).contains(&starts), "seed {seed}");
            restarts += opens;
        }
    }
    assert!(restarts > 0);
}

#[test]
fn clients_back_off_without_replies() {
    let requests = |relays: Relays| -> usize {
        let plans = relays
            .drafts()
            .map(|draft| relays.completed(draft.seed, Profile::Chaos));
        plans
            .map(|plan| count(&plan, |change| matches!(change, Change::Say(..))))
            .sum()
    };
    let unanswered = requests(Relays {
        verb: "tell",
        ..RELAYS
    });
    assert!(0 < unanswered && 2 * unanswered < requests(RELAYS));
}

#[test]
fn the_crash_profile_cuts_power_but_no_link_and_destroys_no_synced_data() {
    let mut power_cuts = 0;
    for seed in 0..30 {
        let hosts = 1 + seed as u16 % 5;
        let plan = Relays { hosts, ..RELAYS }.completed(seed, Profile::Crash);
        assert_eq!(plan.check(), Ok(()));
        power_cuts += count(&plan, |change| {
            matches!(change, Change::Disk(_, DiskFault::PowerCut))
        });
        let is_allowed = |change: &Change| {
            change.client().is_some()
                || matches!(
                    change,
                    Change::Start(_)
                        | Change::Kill(..)
                        | Change::Disk(
                            _,
                            DiskFault::PowerCut | DiskFault::Slow(_) | DiskFault::Hang(_)
                        )
                )
        };
        assert_eq!(count(&plan, is_allowed), plan.events.len(), "{plan}");
    }
    assert!(power_cuts >= 30, "{power_cuts}");
}

#[test]
fn small_clusters_and_odd_requests_give_plans_that_can_be_saved() {
    let long = "ask ".repeat(1_000).leak();
    for (seed, verb) in (0..24).zip(["ask\nask", "\0\u{ff}\r\\\"", long].into_iter().cycle()) {
        let hosts = 1 + seed as u16 % 2;
        let relays = Relays {
            hosts,
            verb,
            ..RELAYS
        };
        let plan = relays.completed(seed, Profile::Chaos);
        assert_eq!(Plan::parse(plan.to_string().as_bytes()), Ok(plan));
    }
}
