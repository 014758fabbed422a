//! The simulator checks a protocol's invariants, whatever wraps the protocol.

use chatroom_core::{
    CloseReason, Config, Context, Limits, MASTERS, NoEvent, Node, Protocol, Receipt, ServiceList,
    Services,
};
use chatroom_machine::{Conn, Instant};
use chatroom_process::Driven;
use chatroom_sim::engine::{Engine, Spawn, World, run};
use chatroom_sim::generate::{Draft, Profile};
use chatroom_sim::names::{Client, Host};
use chatroom_sim::plan::{Change, Plan, PlanError};
use chatroom_sim::subject::{Subject, judge};

/// A balance that must not be negative, although nothing prevents it. A command is an amount to add.
#[derive(Clone, Debug, Hash)]
struct Account(i64);

impl Protocol for Account {
    const WORD: &'static str = "account";
    type Event = NoEvent;
    type Options = ();
    type Command<'a> = i64;

    fn new(_: &Config) -> Self {
        Self(0)
    }

    fn longest_command(_: &Limits) -> usize {
        16
    }

    fn parse(_: &Limits, line: &str) -> Result<i64, String> {
        line.parse().map_err(|_| "expected an amount".into())
    }

    fn message(
        &mut self,
        _: &mut Context<'_, NoEvent>,
        _: u32,
        _: Conn,
        _: &[u8],
    ) -> Result<Receipt, CloseReason> {
        Ok(Receipt::Kept)
    }

    fn command(&mut self, _: &mut Context<'_, NoEvent>, _: Conn, amount: i64) {
        self.0 += amount;
    }

    fn check_invariants(&self) {
        assert!(self.0 >= 0, "overdrawn");
    }
}

/// Servers that host an [`Account`] as a service.
struct Bank;

impl World for Bank {
    type Machine = Node<Services>;

    fn spawn(&self, args: &Spawn) -> Self::Machine {
        let mut config = Config::new(args.host.0.into(), args.hosts.into());
        config.incarnation = u64::from(args.incarnation) + 1;
        config.protocol = ServiceList::new().with::<Account>("account", ());
        Node::new(config).unwrap()
    }
}

impl Subject for Bank {
    type World = Self;
    type Judge = ();

    fn draft(&self, _: u64, _: Profile) -> Draft<'_> {
        deposits(&[], "").into()
    }

    fn prepare(&self, _: &Plan) -> Result<(Self, ()), PlanError> {
        Ok((Self, ()))
    }
}

/// Returns a plan with these further `lines`, in which a client sends an amount every millisecond.
fn deposits(amounts: &[i64], lines: &str) -> Plan {
    let ms = |ms: u64| Instant::from_micros(ms * 1_000);
    let client = Client {
        host: Host(0),
        number: 0,
    };
    let empty = Plan::new(0, 2, ms(2_000));
    let text = format!("{empty}{lines}\nat 0 start 0\nat 0 start 1\n");
    let mut plan = Plan::parse(text.as_bytes()).unwrap();
    plan.push(ms(900), Change::Open(client, MASTERS));
    for (at, amount) in (1_000..).zip(amounts) {
        plan.push(ms(at), Change::Say(client, format!("{amount}\n").into()));
    }
    plan
}

/// Returns the violated property, which must be the same with and without the production driver.
#[track_caller]
fn violated(plan: &Plan) -> Option<&'static str> {
    let [direct, driven] = [judge(&Bank, plan), judge(&Driven::new(Bank), plan)]
        .map(|judged| Some(judged.unwrap().verdict.violation?.property));
    assert_eq!(direct, driven);
    direct
}

#[test]
fn a_violation_names_the_host_and_the_assertion() {
    let violation = run(&Bank, &deposits(&[-1], ""), ()).violation.unwrap();
    assert!(
        violation.text.starts_with("overdrawn (on host 0), at "),
        "{violation:?}"
    );
}

#[test]
fn invariants_are_checked_during_a_run_and_at_its_end() {
    assert_eq!(violated(&deposits(&[1, -1], "")), None);
    let repaid = [[-1; 50], [1; 50]].concat();
    assert_eq!(violated(&deposits(&repaid, "")), Some("invariant"));
    let rarely = "note invariant-interval 1000000";
    assert_eq!(violated(&deposits(&repaid, rarely)), None);
    assert_eq!(violated(&deposits(&[-1], rarely)), Some("invariant"));
}

#[test]
fn a_plan_can_check_after_every_input() {
    let plan = deposits(&[-1, 1], "note invariant-interval 1");
    assert_eq!(violated(&plan), Some("invariant"));
}

#[test]
fn checks_can_be_turned_off() {
    let plan = deposits(&[-1], "note invariant-interval 0");
    let outcome = Engine::new(&Bank, &plan, ()).run();
    assert_eq!(outcome.violation, None);
    let waiver = outcome.waivers.waivers().next().unwrap();
    assert_eq!(waiver.cause.to_string(), "the note invariant-interval is 0");
    let plan = deposits(&[-1], "");
    let outcome = Engine::new(&Bank, &plan, ()).without_invariants().run();
    assert_eq!(outcome.violation, None);
}

#[test]
fn checks_do_not_change_a_run() {
    let hash = |note| run(&Bank, &deposits(&[1, -1], note), ()).hash;
    assert_eq!(
        hash("note invariant-interval 0"),
        hash("note invariant-interval 1")
    );
}

#[test]
fn a_host_is_exempt_after_corrupted_bytes_or_a_rollback() {
    let rollback = "at 100000 copy-disk 0\nat 200000 restore-disk 0\nat 300000 start 0";
    for fault in ["at 0 damage 0=1 1000", rollback] {
        assert_eq!(violated(&deposits(&[-1], fault)), None, "{fault}");
    }
}

#[test]
fn the_interval_must_be_a_number() {
    let mut plan = deposits(&[], "");
    plan.notes
        .insert("invariant-interval".into(), "often".into());
    let error = plan.check().unwrap_err();
    assert_eq!(
        error.text,
        "the note invariant-interval is \"often\", expected a number"
    );
}
