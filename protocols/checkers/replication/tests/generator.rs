//! The fault generator, as a user's protocol meets it: with hardly more than the required methods.

use chatroom_core::{CloseReason, Config, Context, Limits, MASTERS, Node, Protocol, Receipt};
use chatroom_machine::{Conn, Instant, ListenerId};
use chatroom_paxos::PaxosEvent as Unused;
use chatroom_sim::engine::{Spawn, World};
use chatroom_sim::generate::{
    Commands, Draft, Families, FaultModel, PlanBuilder, Profile, generate_for,
};
use chatroom_sim::names::{Client, Host};
use chatroom_sim::plan::{Change, Connects, DiskFault, Net, Plan, PlanError};
use chatroom_sim::random::Choice;
use chatroom_sim::subject::{AnySubject, Subject, judge, sweep_seed};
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
    families: Families,
    /// Edits each draft.
    edit: fn(&mut Plan),
}

const RELAYS: Relays = Relays {
    hosts: 3,
    verb: "ask",
    families: Families::ALL,
    edit: |_| {},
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

    fn faults(&self) -> FaultModel {
        FaultModel {
            families: self.families,
            ..FaultModel::default()
        }
    }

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

    fn draft(&self, seed: u64, profile: Profile) -> Draft<'_> {
        let mut draft = generate_for(self.hosts, seed, profile, |_, _, _| *self);
        (self.edit)(&mut draft.plan);
        draft
    }

    fn prepare(&self, _: &Plan) -> Result<(Self, ()), PlanError> {
        Ok((*self, ()))
    }

    fn checks_trial_runs(&self) -> bool {
        true
    }
}

impl Relays {
    /// Returns drafted plans whose trial run is a single long one.
    fn drafts(self) -> impl Iterator<Item = Plan> {
        let with_trial_run = move |seed| {
            let draft = self.draft(seed, Profile::Chaos);
            (draft.has_trial_run() && !is_small(&draft.plan)).then_some(draft.plan)
        };
        (0..).filter_map(with_trial_run).take(12)
    }
}

/// The clients of a small run connect only during its trial run.
fn is_small(draft: &Plan) -> bool {
    let mut early = draft
        .events
        .iter()
        .filter(|event| event.at < draft.phases.heal);
    early.all(|event| event.change.client().is_none())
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
        let plan = RELAYS.plan(draft.seed, Profile::Chaos);
        let trial = HANDLED.take();
        silent_runs += usize::from(trial.is_empty());
        assert!(silent_runs <= 2);
        let saved = Plan::parse(plan.to_string().as_bytes()).unwrap();
        judge(&RELAYS, &saved).unwrap();
        assert!(HANDLED.take().starts_with(&trial), "seed {}", plan.seed);
    }
}

#[test]
fn a_sweep_simulates_a_seed_once() {
    for draft in RELAYS.drafts() {
        let plan = RELAYS.plan(draft.seed, Profile::Chaos);
        HANDLED.take();
        let replayed = judge(&RELAYS, &plan).unwrap().verdict;
        let handled = HANDLED.take();
        let swept = sweep_seed(&RELAYS, draft.seed, Profile::Chaos);
        assert_eq!(HANDLED.take(), handled, "seed {}", draft.seed);
        assert_eq!(swept.sometimes, replayed.sometimes);
    }
}

#[test]
fn what_a_subject_adds_to_a_draft_is_in_its_trial_run_and_in_its_plan() {
    let edit = |plan: &mut Plan| {
        let client = Client {
            host: Host(0),
            number: 9,
        };
        let at = Instant::from_micros(900_000);
        plan.push(at, Change::Open(client, MASTERS));
        plan.push(at, Change::Say(client, b"added\n".to_vec()));
    };
    let relays = Relays { edit, ..RELAYS };
    let mut relayed = 0;
    for draft in relays.drafts() {
        HANDLED.take();
        let plan = relays.plan(draft.seed, Profile::Chaos);
        relayed += usize::from(HANDLED.take().iter().any(|(_, body)| body == b"added"));
        assert!(plan.events.len() > draft.events.len());
        assert!(draft.events.iter().all(|event| plan.events.contains(event)));
    }
    assert!(relayed >= 6, "{relayed}");
}

#[test]
fn small_runs_and_early_faults_are_on_by_default() {
    let drafts: Vec<_> = (0..100)
        .map(|seed| RELAYS.draft(seed, Profile::Crash).plan)
        .collect();
    assert!(drafts.iter().any(is_small));
    assert!(drafts.iter().any(|plan| {
        let mut early = plan
            .events
            .iter()
            .filter(|event| event.at < plan.phases.warm_up);
        early.any(|event| matches!(event.change, Change::Kill(..)))
    }));
}

#[test]
fn some_plans_keep_a_bare_majority_connected_and_exchange_its_members() {
    let relays = Relays { hosts: 5, ..RELAYS };
    let mut most_majorities = 0;
    for draft in relays.drafts() {
        let plan = relays.plan(draft.seed, Profile::Chaos);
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
fn a_family_outside_the_fault_model_never_happens() {
    type Case = (fn(&mut Families), fn(&Change) -> bool);
    let cases: [Case; 6] = [
        (
            |families| families.crash = false,
            |change| matches!(change, Change::Kill(..) | Change::Disk(..)),
        ),
        (
            |families| families.stop = false,
            |change| matches!(change, Change::Stop(_)),
        ),
        (
            |families| (families.pause, families.freeze) = (false, false),
            |change| matches!(change, Change::Pause(_)),
        ),
        (
            |families| families.cut = false,
            |change| matches!(change, Change::Cut(_)),
        ),
        (
            |families| families.clog = false,
            |change| matches!(change, Change::Clog(_)),
        ),
        (
            |families| families.reset = false,
            |change| matches!(change, Change::Reset(_)),
        ),
    ];
    for (exclude, is_excluded) in cases {
        let occurs = |relays: Relays| {
            let profiles = [Profile::Chaos, Profile::Swarm].into_iter().cycle();
            let mut plans = (0..40)
                .zip(profiles)
                .map(|(seed, profile)| relays.plan(seed, profile));
            plans.any(|plan| count(&plan, is_excluded) > 0)
        };
        let mut relays = RELAYS;
        assert!(occurs(relays));
        exclude(&mut relays.families);
        assert!(!occurs(relays), "{:?}", relays.families);
    }
}

#[test]
fn the_fault_model_also_limits_the_settings_of_the_network() {
    let families = Families {
        split: false,
        small_buffers: false,
        clocks: false,
        ..Families::ALL
    };
    for Plan { net, .. } in (Relays { families, ..RELAYS }).drafts() {
        let plain = Net {
            latency: net.latency,
            jitter: net.jitter,
            ..Net::default()
        };
        assert_eq!(net, plain);
    }
}

#[test]
fn a_client_connects_after_every_start_before_the_heal() {
    let drafts = (0..20).map(|seed| RELAYS.draft(seed, Profile::Chaos).plan);
    for Plan { seed, .. } in drafts.filter(|draft| !is_small(draft)) {
        let plan = RELAYS.plan(seed, Profile::Chaos);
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
        let plan = RELAYS.draft(seed, Profile::Crash).plan;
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
            .map(|draft| relays.plan(draft.seed, Profile::Chaos));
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
        let plan = Relays { hosts, ..RELAYS }.plan(seed, Profile::Crash);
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
                        | Change::Heal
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
        let plan = relays.plan(seed, Profile::Chaos);
        assert_eq!(Plan::parse(plan.to_string().as_bytes()), Ok(plan));
    }
}
