//! Small runs, faults from the first moment, and how often properties run.

use super::*;
use chatroom_sim::generate::WARM_UP;
use chatroom_sim::observer::{self, Observer, Violation};
use chatroom_sim::plan::ScheduledChange;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Has a write, a read, and an operation that never succeeds.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Cell(String);

impl Model for Cell {
    type Operation = String;
    type Output = String;

    fn apply(&mut self, operation: &String) -> String {
        match operation.split_once(' ') {
            Some(("set", value)) => std::mem::replace(&mut self.0, value.into()),
            Some(_) => "differs".into(),
            None => self.0.clone(),
        }
    }
}

/// Takes the type of its first operation, and panics at an operation of another type.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Typed(Option<u8>);

impl Model for Typed {
    type Operation = u8;
    type Output = ();

    fn apply(&mut self, kind: &u8) {
        assert_eq!(self.0.get_or_insert(*kind), kind);
    }
}

fn cells() -> Simulation<Tickets> {
    let request = |line: &str| {
        let (key, operation) = line.split_once(' ').unwrap();
        Request::Operation(key.into(), operation.into())
    };
    let workload = |id: u64, choice: Choice| {
        let operations = [format!("set {id}"), format!("cas never {id}"), "get".into()];
        let operation = choice.on("what").pick(&operations).unwrap();
        format!("k{} {operation}", choice.on("key").below(20))
    };
    let checker = Linearizability::new(Cell(String::new()), request, |_| Reply::Unknown);
    Simulation::new(workload)
        .linearizable(checker)
        .completes_operations(false)
}

fn plans(simulation: &Simulation<Tickets>, profile: Profile, seeds: u64) -> Vec<Plan> {
    let plan = |seed| simulation.plan(seed, profile);
    (0..seeds).map(plan).collect()
}

fn is_small(plan: &Plan) -> bool {
    plan.events.iter().any(|event| event.change == Change::Heal)
}

fn request(event: &ScheduledChange) -> Option<(Host, &str)> {
    match &event.change {
        Change::Say(client, bytes) => Some((client.host, str::from_utf8(bytes).unwrap())),
        _ => None,
    }
}

fn is_fault(event: &ScheduledChange) -> bool {
    event.change.client().is_none() && !matches!(event.change, Change::Start(_) | Change::Heal)
}

#[test]
fn a_small_run_has_one_key_and_ends_with_reads_around_a_restart() {
    let mut sizes = BTreeSet::new();
    for mut plan in plans(&cells(), Profile::Swarm, 120)
        .into_iter()
        .filter(is_small)
    {
        sizes.insert(plan.hosts);
        // The usual final requests follow once the servers must have recovered.
        plan.events.retain(|event| event.at < plan.phases.heal);
        let lines = plan.events.iter().filter_map(request);
        let keys: BTreeSet<_> = lines.map(|(_, line)| line.split(' ').next()).collect();
        assert_eq!(keys.len(), 1, "{plan}");

        let healed = plan
            .events
            .iter()
            .skip_while(|event| event.change != Change::Heal);
        let mut rounds = vec![BTreeSet::new()];
        for event in healed {
            if let Change::Kill(Host(0), _) = event.change {
                rounds.push(BTreeSet::new());
            }
            rounds
                .last_mut()
                .unwrap()
                .extend(request(event).map(|(host, _)| host));
        }
        let everywhere: BTreeSet<_> = (0..plan.hosts).map(Host).collect();
        assert_eq!(rounds, [everywhere.clone(), everywhere], "{plan}");

        let healed = plan
            .events
            .iter()
            .skip_while(|event| event.change != Change::Heal);
        let mut last = healed.filter_map(request);
        assert!(last.all(|(_, line)| line.ends_with(" get\n")), "{plan}");
    }
    assert!(sizes.contains(&6) && sizes.contains(&7), "{sizes:?}");
}

#[test]
fn small_runs_and_early_faults_keep_to_the_profile() {
    let plans = plans(&cells().unreliable_messages(), Profile::Crash, 40);
    assert!(plans.iter().any(is_small));
    for plan in plans {
        let mut faults = plan.events.iter().filter(|event| is_fault(event));
        let is_crash = |change: &Change| matches!(change, Change::Kill(..) | Change::Disk(..));
        assert!(faults.all(|event| is_crash(&event.change)), "{plan}");
    }
}

#[test]
fn a_model_gets_only_the_operations_of_its_own_key() {
    let request = |line: &str| Request::Operation(line[..1].into(), line.as_bytes()[0]);
    let checker = Linearizability::new(Typed(None), request, |_| Reply::Unknown);
    let workload = |id, _| format!("{}{id}", id % 3);
    let simulation = Simulation::<Tickets>::new(workload)
        .linearizable(checker)
        .completes_operations(false);
    for plan in plans(&simulation, Profile::Crash, 20)
        .into_iter()
        .filter(is_small)
    {
        let small = plan
            .events
            .iter()
            .filter(|event| event.at < plan.phases.heal);
        let keys: BTreeSet<_> = small
            .filter_map(self::request)
            .map(|(_, line)| &line[..1])
            .collect();
        assert_eq!(keys.len(), 1, "{plan}");
    }
}

#[test]
fn a_small_run_needs_no_more_connections_than_a_long_one() {
    let simulation = tickets().configure(|config| config.limits.masters = 2);
    let simulation = simulation.always("admitted", |cluster| {
        assert!(
            !cluster
                .replies()
                .iter()
                .any(|line| line.contains("are taken"))
        );
    });
    simulation.assert_passes(Profile::Crash, 0..10);
}

#[test]
fn a_seed_returns_the_small_run_that_fails() {
    let simulation = unique_tickets().configure(|config| config.protocol = true);
    let mut failures = 0;
    for plan in plans(&simulation, Profile::Crash, 40)
        .into_iter()
        .filter(is_small)
    {
        let swept = sweep_seed(&simulation, plan.seed, Profile::Crash).violation;
        let saved = Plan::parse(plan.to_string().as_bytes()).unwrap();
        assert_eq!(simulation.verdict(&saved).unwrap().violation, swept);
        failures += u32::from(swept.is_some());
    }
    assert!(failures > 0);
}

#[test]
fn a_seed_of_small_runs_reports_the_long_run_that_measured_them() {
    let passing = plans(&tickets(), Profile::Crash, 40);
    let seed = passing.into_iter().find(is_small).unwrap().seed;
    // Only a long run has that many requests.
    let simulation = tickets().always("few", |cluster| assert!(cluster.requests().len() < 90));
    let plan = simulation.plan(seed, Profile::Crash);
    assert!(plan.seed == seed && !is_small(&plan), "{plan}");
    let swept = sweep_seed(&simulation, seed, Profile::Crash).violation;
    assert_eq!(swept.as_ref().unwrap().property, "few");
    assert_eq!(simulation.verdict(&plan).unwrap().violation, swept);
}

#[test]
fn faults_strike_during_the_warm_up_unless_the_simulation_may_rely_on_it() {
    let early = |simulation: Simulation<Tickets>| -> BTreeSet<bool> {
        let is_early = |event: &ScheduledChange| is_fault(event) && event.at.as_micros() < WARM_UP;
        let plans = plans(&simulation.servers(3), Profile::Chaos, 30).into_iter();
        let early = plans.filter(|plan| plan.events.iter().any(is_early));
        early.map(|plan| is_small(&plan)).collect()
    };
    let in_long_and_small_runs = BTreeSet::from([false, true]);
    assert_eq!(early(tickets()), in_long_and_small_runs);
    assert_eq!(early(tickets().observer(|_| ())), in_long_and_small_runs);
    assert_eq!(early(tickets().early_faults(false)), BTreeSet::new());
}

#[test]
fn always_sees_every_change_and_no_heartbeat() {
    let checks = |end: u64| {
        let count = Arc::new(AtomicU64::new(0));
        let states = Arc::new(AtomicU64::new(0));
        let counters = [Arc::clone(&count), Arc::clone(&states)];
        let simulation = tickets().always("counted", move |cluster| {
            let issued: u64 = cluster.servers().map(|(_, server)| server.issued).sum();
            counters[0].fetch_add(1, Relaxed);
            counters[1].fetch_or(1 << issued, Relaxed);
        });
        simulation.assert_plan_passes(&format!(
            "chatroom-plan 1\nseed 1\nhosts 2\nend {end}\nat 0 start 0\nat 0 start 1\n\
             at 1000 open 0/0 1\nat 500000 say 0/0 \"a\\n\"\nat 600000 say 0/0 \"b\\n\"\n"
        ));
        assert_eq!(states.load(Relaxed), 0b111);
        count.load(Relaxed)
    };
    assert_eq!(checks(60_000_000), checks(3_000_000));
}

#[test]
fn writes_are_rare_in_some_runs() {
    let share_of_reads = |plan: &Plan| {
        let lines = plan
            .events
            .iter()
            .filter_map(request)
            .flat_map(|(_, text)| text.lines());
        100 * lines.clone().filter(|line| line.ends_with(" get")).count() / lines.count()
    };
    let shares: Vec<_> = plans(&cells(), Profile::Calm, 20)
        .iter()
        .map(share_of_reads)
        .collect();
    assert!(shares.iter().any(|share| *share < 45), "{shares:?}");
    assert!(shares.iter().any(|share| *share > 60), "{shares:?}");
}

#[test]
fn writes_are_not_rare_among_the_final_requests() {
    for plan in plans(&cells().servers(5), Profile::Calm, 40) {
        let last = plan
            .events
            .iter()
            .filter(|event| event.at > plan.phases.heal);
        let lines = last.filter_map(request).flat_map(|(_, text)| text.lines());
        let reads = lines.clone().filter(|line| line.ends_with(" get")).count();
        assert!(10 * reads < 6 * lines.count(), "{plan}");
    }
}

#[test]
fn a_draw_per_run_is_the_same_for_all_its_requests() {
    let simulation = Simulation::<Tickets>::new(|_, choice| choice.per_run("bits").bits());
    let draws = plans(&simulation, Profile::Swarm, 20)
        .into_iter()
        .map(|plan| {
            let lines = plan
                .events
                .iter()
                .filter_map(request)
                .flat_map(|(_, text)| text.lines());
            let draws: BTreeSet<_> = lines.map(str::to_owned).collect();
            assert_eq!(draws.len(), 1, "{plan}");
            draws
        });
    assert_eq!(draws.collect::<BTreeSet<_>>().len(), 20);
}

#[test]
fn the_settings_share_no_draw_with_the_requests_which_shrinking_keeps() {
    let drawn = Arc::new(AtomicU64::new(0));
    let setting = Arc::clone(&drawn);
    let simulation = Simulation::<Tickets>::new(|_, choice| choice.per_run("bits").bits())
        .vary(move |_, choice| setting.store(choice.per_run("bits").bits(), Relaxed));
    for seed in 0..5 {
        let plan = simulation.plan(seed, Profile::Calm);
        simulation.verdict(&plan).unwrap();
        assert!(!plan.to_string().contains(&drawn.load(Relaxed).to_string()));
    }
}

#[test]
fn any_number_of_threads_reports_the_same_seed_and_its_trace_shows_why() {
    let simulation = unique_tickets().configure(|config| config.protocol = true);
    let first = |jobs| {
        simulation
            .clone()
            .jobs(jobs)
            .first_violation(Profile::Crash, 0..200)
    };
    let (seed, violation) = first(1).unwrap();
    assert_eq!(first(5), Some((seed, violation.clone())));
    let trace = simulation.trace(Profile::Crash, seed);
    assert!(trace.contains(" event: issued 1\n"), "{trace}");
    assert!(trace.ends_with(&format!(
        "violates {}: {}\n",
        violation.property, violation.text
    )));
    assert!(
        unique_tickets()
            .trace(Profile::Crash, seed)
            .ends_with("no violation\n")
    );
}

#[test]
fn an_observer_without_the_plan_sees_every_event_of_a_single_run() {
    struct Steps(u64);
    impl<M: chatroom_machine::Machine> Observer<M> for Steps {
        fn observe(
            &mut self,
            cx: &observer::Context<'_, M>,
            _: &observer::Event<'_, M::Event>,
        ) -> Result<(), Violation> {
            assert_eq!(cx.step, self.0);
            self.0 += 1;
            Ok(())
        }
    }
    let runs = Arc::new(AtomicU64::new(0));
    let counter = Arc::clone(&runs);
    let simulation = tickets().observe_with(move || {
        counter.fetch_add(1, Relaxed);
        Steps(0)
    });
    let long = plans(&tickets(), Profile::Crash, 10)
        .into_iter()
        .filter(|plan| !is_small(plan));
    for plan in long {
        assert_eq!(
            sweep_seed(&simulation, plan.seed, Profile::Crash).violation,
            None
        );
        assert_eq!(runs.swap(0, Relaxed), 1);
    }
}
