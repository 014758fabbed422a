//! A panic in a run is shown once, however often the run is repeated, and no other panic is lost.

use crate::toy::{InjectedBug, Toy, ToyEvent, Toys};
use chatroom_sim::engine::run;
use chatroom_sim::failure::Failure;
use chatroom_sim::generate::Profile;
use chatroom_sim::observer::{Context, Event, Observer, Violation};
use chatroom_sim::shrink::Budget;
use chatroom_sim::subject::{AnySubject, sweep_seed};
use chatroom_sim::sweep::Sweep;
use std::panic::catch_unwind;
use std::process::Command;
use std::{env, thread};

/// Set for the process whose output the test reads.
const CHILD: &str = "SIM_TEST_PANICS";

/// Causes panics that do not end the run.
struct Bystander;

impl Observer<Toy> for Bystander {
    fn observe(
        &mut self,
        _: &Context<'_, Toy>,
        event: &Event<'_, ToyEvent>,
    ) -> Result<(), Violation> {
        if matches!(event, Event::Over) {
            assert!(thread::spawn(|| panic!("in a thread")).join().is_err());
            assert!(catch_unwind(|| panic!("caught in the run")).is_err());
        }
        Ok(())
    }
}

fn cause_panics() {
    let broken = Toys {
        bug: InjectedBug::Panics,
        ..Toys::default()
    };
    let sweep = Sweep {
        seeds: 0..8,
        jobs: 4,
        time: None,
    };
    let report = sweep.run(|seed| sweep_seed(&broken, seed, Profile::Calm), &mut |_| {});
    let (seed, _) = report.first.expect("a panic");
    let failure = Failure::of_seed(&broken, seed, Profile::Calm, Budget::default(), "");
    println!("{}", failure.expect("a panic"));

    let toys = Toys::default();
    let outcome = run(&toys, &toys.plan(0, Profile::Calm), Bystander);
    assert_eq!(outcome.violation, None);
    assert!(catch_unwind(|| panic!("after the run")).is_err());
}

#[test]
fn each_panic_is_shown_once() {
    if env::var_os(CHILD).is_some() {
        return cause_panics();
    }
    let output = Command::new(env::current_exe().unwrap())
        .args(["--exact", "panics::each_panic_is_shown_once", "--nocapture"])
        .env(CHILD, "1")
        .env("RUST_BACKTRACE", "0")
        .env("RUST_LIB_BACKTRACE", "1")
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    for part in [
        "ten bytes are too many",
        "), at sim",
        "stack backtrace:",
        "in a thread",
        "caught in the run",
        "after the run",
    ] {
        assert_eq!(said.matches(part).count(), 1, "{part}: {said}");
    }
}
