//! Mutants (servers with an injected bug) on the simulator: each is caught by its checker, and
//! correct servers pass on the same seeds.
//!
//! The results are in `table.md`, and the reported violations in `violations.txt`. With
//! `CHATROOM_GOLDEN=write` in the environment both are written; otherwise they must match.

mod list;
mod reports;

use crate::altered::{self, Altered};
use crate::committed::compare;
use chatroom_chat::Config;
use chatroom_chat_world::chat::broken::Broken as Teaching;
use chatroom_chat_world::chat::{Chat, run_seed, server};
use chatroom_sim::generate::Profile;
use chatroom_sim::observer::Violation;
use chatroom_sim::sweep::{Sweep, Verdict};
use list::{CHECKERS, Mutant, ServerKind, mutants};
use std::fmt::Write;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The number of seeds within which a mutant must be caught.
const SEEDS: u64 = 500;
/// The minimum number of seeds of each profile on which correct servers must pass.
const MIN_CORRECT_SEEDS: u64 = 60;
const TABLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/mutants/table.md");
const VIOLATIONS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/mutants/violations.txt");

/// The violation that caught a mutant.
#[derive(Clone, Debug)]
struct Kill {
    /// The number of seeds that it took.
    seeds: u64,
    text: String,
    /// The events that violate the property.
    events: Vec<u64>,
    /// Other checkers that caught it on earlier seeds.
    before: Vec<&'static str>,
}

fn run<M: Chat>(make: impl Fn(Config) -> M + Clone, seed: u64, profile: Profile) -> Verdict {
    run_seed(make, seed, profile).verdict
}

fn violation(mutant: &Mutant, seed: u64) -> Option<Violation> {
    let profile = mutant.profile;
    let verdict = match mutant.server {
        ServerKind::Config(change) => {
            let make = |mut config| {
                change(&mut config);
                server(config)
            };
            run(make, seed, profile)
        }
        ServerKind::Altered(alteration) => run(Altered::make(alteration), seed, profile),
        ServerKind::Teaching(bug) => run(|config| Teaching::new(config, bug), seed, profile),
    };
    verdict.violation
}

/// Runs a mutant until its checker catches it.
fn kill(mutant: &Mutant) -> Result<Kill, Vec<&'static str>> {
    let mut before = Vec::new();
    for seed in 0..SEEDS {
        match violation(mutant, seed) {
            Some(violation) if violation.property == mutant.checker => {
                // The place of a panic moves with every edit of its file.
                let place = violation
                    .text
                    .rfind(", at ")
                    .filter(|_| violation.property == list::PANIC);
                return Ok(Kill {
                    seeds: seed + 1,
                    text: violation.text[..place.unwrap_or(violation.text.len())].to_owned(),
                    events: violation.events,
                    before,
                });
            }
            Some(violation) if !before.contains(&violation.property) => {
                before.push(violation.property);
            }
            Some(_) | None => {}
        }
    }
    Err(before)
}

/// Runs all mutants, on two threads.
fn kill_all(mutants: &[Mutant]) -> Vec<Result<Kill, Vec<&'static str>>> {
    let next = AtomicUsize::new(0);
    let results = Mutex::new(vec![None; mutants.len()]);
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                loop {
                    let index = next.fetch_add(1, Ordering::Relaxed);
                    let Some(mutant) = mutants.get(index) else {
                        break;
                    };
                    let result = kill(mutant);
                    results.lock().expect("the other thread did not panic")[index] = Some(result);
                }
            });
        }
    });
    let results = results.into_inner().expect("no thread panicked");
    results.into_iter().flatten().collect()
}

fn table(kills: &[(Mutant, Kill)]) -> String {
    let mut text = String::from(
        "# Mutants\n\n\
         Servers with a defect, on the simulator. Each row names the checker that catches the mutant, \
         and the number of seeds of the profile, from 0, that this takes; other checkers may have \
         caught it on an earlier seed. *Config* is the server that ships with a wrong configuration, \
         and *altered* has an alteration between it and its driver. Both pass on the same seeds \
         without a defect.\n\n\
         `protocols/checkers/replication/tests/mutants/` generates this table: `CHATROOM_GOLDEN=write cargo test -p \
         chatroom-replication-checker mutants -- --ignored` writes it, and without the variable the test fails if a mutant \
         survives or a result differs. `violations.txt` has the messages of the checkers.\n\n\
         | mutant | server | profile | checker | seeds | caught earlier by |\n\
         | --- | --- | --- | --- | --- | --- |\n",
    );
    for (mutant, kill) in kills {
        let server = match mutant.server {
            ServerKind::Config(_) => "config",
            ServerKind::Altered(_) | ServerKind::Teaching(_) => "altered",
        };
        writeln!(
            text,
            "| {} | {server} | {} | {} | {} | {} |",
            mutant.description,
            mutant.profile,
            mutant.checker,
            kill.seeds,
            kill.before.join(", ")
        )
        .expect("a string takes everything");
    }
    text
}

/// Returns the violation of each mutant with its events.
fn violations(kills: &[(Mutant, Kill)]) -> String {
    let lines = kills.iter().map(|(mutant, kill)| {
        let Kill { text, events, .. } = kill;
        format!(
            "{}\n  {}: {text}\n  {events:?}\n",
            mutant.description, mutant.checker
        )
    });
    lines.collect()
}

/// Runs only the seed that ended each mutant's search, according to `table.md`.
#[test]
fn each_mutant_is_caught_on_its_pinned_seed() {
    const REMEDY: &str = "CHATROOM_GOLDEN=write cargo test -p chatroom-replication-checker mutants -- --ignored \
                          searches for new seeds";
    let table = std::fs::read_to_string(TABLE).expect("it is committed");
    for mutant in mutants() {
        let start = format!("| {} |", mutant.description);
        let rows = table.lines().filter_map(|row| row.strip_prefix(&start));
        let mut seeds = rows.filter_map(|row| row.split('|').nth(3)?.trim().parse::<u64>().ok());
        let is_caught = seeds.any(|seeds| {
            violation(&mutant, seeds - 1).is_some_and(|found| found.property == mutant.checker)
        });
        assert!(is_caught, "{}: {REMEDY}", mutant.description);
    }
}

/// A single test, because correct servers must pass on the seeds that caught the mutants.
#[test]
#[ignore = "slow: searches for injected bugs"]
fn each_mutant_is_caught_and_correct_servers_pass() {
    let mutants = mutants();
    let mut kills = Vec::new();
    let mut survivors = String::new();
    for (mutant, result) in mutants.iter().zip(kill_all(&mutants)) {
        match result {
            Ok(kill) => {
                println!(
                    "{} after {}: {}: {}",
                    mutant.checker, kill.seeds, mutant.description, kill.text
                );
                kills.push((*mutant, kill));
            }
            Err(before) => writeln!(
                survivors,
                "after {} seeds, {} has not caught: {} (these have: {})",
                SEEDS,
                mutant.checker,
                mutant.description,
                before.join(", ")
            )
            .expect("a string takes everything"),
        }
    }
    assert!(survivors.is_empty(), "mutants survived:\n{survivors}");
    for profile in Profile::ALL {
        let seeds = kills.iter().filter(|(mutant, _)| mutant.profile == profile);
        let seeds = seeds.map(|(_, kill)| kill.seeds.max(MIN_CORRECT_SEEDS));
        let seeds = seeds.max().unwrap_or(0);
        assert_passes("the server that ships", seeds, |seed| {
            run(server, seed, profile)
        });
        assert_passes("the altered server without an alteration", seeds, |seed| {
            run(Altered::make(altered::Fault::None), seed, profile)
        });
    }
    compare(TABLE, &table(&kills));
    compare(VIOLATIONS, &violations(&kills));
}

fn assert_passes(name: &str, seeds: u64, run: impl Fn(u64) -> Verdict + Sync) {
    let sweep = Sweep {
        seeds: 0..seeds,
        jobs: 2,
        time: None,
    };
    let swept = sweep.run(run, &mut |_| {});
    assert_eq!(swept.first, None, "{name} failed");
}

#[test]
fn each_checker_has_a_mutant() {
    let checkers: Vec<&str> = mutants().iter().map(|mutant| mutant.checker).collect();
    for checker in CHECKERS {
        assert!(
            checkers.contains(&checker),
            "no mutant is meant for {checker}"
        );
    }
    assert!(checkers.iter().all(|checker| CHECKERS.contains(checker)));
}
