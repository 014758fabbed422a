//! The chat on the simulator: sweeps of seeds, the lab's scripts, and
//! determinism.

use chatroom_chat::{ChatServer, Config};
use chatroom_chat_world::chat::judge::ACCURACY;
use chatroom_chat_world::chat::{
    ChatServers, Grid, Setup, generate, judge, run_seed, script, server,
};
use chatroom_machine::{Duration, Instant, ListenerId};
use chatroom_sim::engine::run;
use chatroom_sim::failure::Failure;
use chatroom_sim::generate::Profile;
use chatroom_sim::names::{Client, Host};
use chatroom_sim::plan::{Change, Plan};
use chatroom_sim::shrink::Budget;
use chatroom_sim::subject::{AnySubject, sweep_seed};
use chatroom_sim::sweep::Sweep;
use chatroom_sim::trace::{Record, RecordKind, Recorder};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

/// The variable that makes a test process print hashes for its parent.
const CHILD: &str = "CHATROOM_SIM_PRINT_HASHES";

fn files(folder: &Path, ending: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).expect("the folder is there");
    let paths = entries.map(|entry| entry.expect("an entry").path());
    let mut paths: Vec<_> = paths
        .filter(|path| path.extension().is_some_and(|e| e == ending))
        .collect();
    paths.sort();
    paths
}

fn sweep(profile: Profile, seeds: u64) {
    let sweep = Sweep {
        seeds: 0..seeds,
        jobs: 2,
        time: None,
    };
    let servers = ChatServers::new(server);
    let swept = sweep.run(|seed| sweep_seed(&servers, seed, profile), &mut |_| {});
    if let Some((seed, _)) = swept.first {
        let failure = Failure::of_seed(
            &servers,
            seed,
            profile,
            Budget::default(),
            "chatroom sim replay",
        );
        let mut failure = failure.expect("a seed fails every time or never");
        let folder = Path::new(env!("CARGO_TARGET_TMPDIR"));
        failure
            .save(folder)
            .expect("the build folder can be written to");
        panic!("{profile}: {failure}");
    }
    assert_eq!(swept.seeds, seeds);
    if seeds >= chatroom_sim::sweep::SEEDS_FOR_ALL_CASES {
        assert_eq!(
            swept.sometimes.missing(),
            [""; 0],
            "cases of {profile} that never came up"
        );
    }
}

#[test]
fn a_small_sweep_passes() {
    sweep(Profile::Swarm, 50);
}

#[test]
#[ignore = "slow: a large sweep"]
fn swarm_sweep_passes_and_covers_all_cases() {
    sweep(Profile::Swarm, 3_000);
}

#[test]
#[ignore = "slow: a large sweep"]
fn other_profiles_pass() {
    for profile in [
        Profile::Calm,
        Profile::Crash,
        Profile::Members,
        Profile::Chaos,
        Profile::Bytes,
    ] {
        sweep(profile, 200);
    }
}

#[test]
fn plan_out_of_bounds_is_rejected() {
    let fair = generate(1, Profile::Calm).plan;
    let refused = |change: &dyn Fn(&mut Plan), said: &str| {
        let mut plan = fair.clone();
        change(&mut plan);
        let error = judge(server, &plan).expect_err("out of bounds");
        assert_eq!(error.to_string(), said);
    };
    refused(
        &|plan| plan.net.latency = Duration::from_micros(1 << 32),
        "latency is 4294967296, expected at most 5000 in a grid",
    );
    refused(
        &|plan| plan.net.buffer = 1,
        "buffer is 1, expected at least 256 in a grid",
    );
    let host = Host(0);
    let open = Change::Open(Client { host, number: 1 }, ListenerId(2));
    refused(
        &|plan| plan.push(Instant::from_micros(7), open.clone()),
        "at 7: \"open 0/1 2\" names no listener of a server, expected 0 (for servers) or 1 (for \
         masters)",
    );
    for (key, value, said) in [
        (
            "text",
            "many",
            "the note text has the invalid value \"many\"",
        ),
        ("log", "-1", "the note log has the invalid value \"-1\""),
        (
            "profile",
            "mild",
            "the note profile has the invalid value \"mild\"",
        ),
        (
            "text",
            "0",
            "the notes: limit text of 0: expected 1 to 1073741824",
        ),
    ] {
        let note = |plan: &mut Plan| _ = plan.notes.insert(key.to_owned(), value.to_owned());
        refused(&note, said);
    }
}

#[test]
#[should_panic(expected = "out of bounds: id 2 in a grid of 2: expected 0 to 1")]
fn server_rejects_an_invalid_configuration() {
    let _ = server(Config::new(2, 2));
}

#[test]
fn profiles_are_parsed_by_name() {
    for profile in Profile::ALL {
        assert_eq!(profile.name().parse(), Ok(profile));
    }
    assert_eq!(
        "Calm".parse::<Profile>().unwrap_err(),
        "\"Calm\" is no profile: expected calm, crash, members, chaos, bytes or swarm"
    );
}

#[test]
fn saved_plan_runs_like_its_seed() {
    for seed in 0..20 {
        let plan = ChatServers::new(server).plan(seed, Profile::Swarm);
        let read = Plan::parse(plan.to_string().as_bytes()).expect("a printed plan is read back");
        assert_eq!(read, plan);
        let judged = judge(server, &read).expect("a generated plan is within its bounds");
        assert_eq!(judged.hash, run_seed(server, seed, Profile::Swarm).hash);
    }
}

#[test]
fn lab_scripts_print_the_expected_output() {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../tests");
    let [plain, faulty] = ["", "failures"].map(|folder| files(&tests.join(folder), "input"));
    assert!(plain.len() >= 50 && faulty.len() >= 12);
    let plain = plain.iter().map(|input| (input, 3));
    for (input, seeds) in plain.chain(faulty.iter().map(|input| (input, 20))) {
        let text = fs::read(input).expect("a script");
        let expected = fs::read(input.with_extension("output")).expect("its output");
        let has_errors = input.with_extension("errors").exists();
        for seed in 0..seeds {
            let printed = script::run(&text, seed);
            assert_eq!(printed.violation, None, "{} under {seed}", input.display());
            assert_eq!(
                printed.errors.is_empty(),
                !has_errors,
                "{} under {seed}",
                input.display()
            );
            assert_eq!(
                String::from_utf8_lossy(printed.output.trim_ascii()),
                String::from_utf8_lossy(expected.trim_ascii()),
                "{} under {seed}",
                input.display()
            );
        }
    }
}

#[test]
fn script_errors_are_reported() {
    // Servers that disagree on the grid's size never link.
    let odd = "2 start 3 10002\n2 crash\n";
    let late = "server is not operational after 3 s: 2\n";
    for (script, output, errors) in [
        (
            "0 start 1 10000\nsleep\nsleep x\nsleep .5\nsleep 1.5.5\nsleep 0.0005\n0 get\n",
            "messages \n",
            "Invalid command: sleep\nInvalid command: sleep x\nInvalid command: sleep .5\n\
             Invalid command: sleep 1.5.5\n"
                .to_owned(),
        ),
        (
            "0 start 1 10000\nsleep 119000\n0 get\nsleep 1000\n0 get\n",
            "messages \n",
            "Timeout!\n".to_owned(),
        ),
        (
            &format!("0 start 2 10000\n1 start 2 10001\n{odd}0 alive\n"),
            "alive 0,1\n",
            late.to_owned(),
        ),
        (
            "64 start 65 10064\n63 start 64 10063\n63 alive\n",
            "alive 63\n",
            "Invalid pid: 64\n".to_owned(),
        ),
        // The run ends after two minutes, and every later wait fails.
        (
            &format!(
                "0 start 2 10000\n1 start 2 10001\n{}0 alive\n1 crash\n",
                odd.repeat(40)
            ),
            "",
            late.repeat(40) + "Timeout!\na crashed server is still listed: 1\n",
        ),
    ] {
        for seed in 0..3 {
            let printed = script::run(script.as_bytes(), seed);
            assert_eq!(printed.violation, None);
            assert_eq!(String::from_utf8_lossy(&printed.output), output);
            assert_eq!(String::from_utf8_lossy(&printed.errors), errors);
        }
    }
}

#[test]
fn script_comments_are_ignored() {
    let script =
        "# a grid of one\n0 start 1 10000\n  #0 crash\n#exit\n0 broadcast # a text\n0 get\n";
    let printed = script::run(script.as_bytes(), 1);
    assert_eq!(String::from_utf8_lossy(&printed.errors), "");
    assert_eq!(
        String::from_utf8_lossy(&printed.output),
        "messages # a text\n"
    );
}

fn hashes() -> String {
    Profile::ALL
        .into_iter()
        .flat_map(|profile| (0..8).map(move |seed| run_seed(server, seed, profile).hash))
        .map(|hash| format!("{hash:016x} "))
        .collect()
}

#[test]
fn runs_are_deterministic_within_and_across_processes() {
    let one = hashes();
    if env::var_os(CHILD).is_some() {
        println!("hashes {one}");
        return;
    }
    assert_eq!(one, hashes());
    let this = env::current_exe().expect("this test is a program");
    let name = "chat::runs_are_deterministic_within_and_across_processes";
    let child = Command::new(this)
        .args(["--exact", name, "--nocapture"])
        .env(CHILD, "1")
        .output()
        .expect("a program can be run twice");
    let printed = String::from_utf8_lossy(&child.stdout).into_owned();
    assert!(printed.contains(&format!("hashes {one}")), "{printed}");
}

/// Returns all events in the run of a committed plan, which must not break anything.
fn records_of(name: &str) -> Vec<Record> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../replication/tests/plans")
        .join(name);
    let plan = Plan::parse(&fs::read(path).expect("it is there")).expect("a plan");
    assert_eq!(
        judge(server, &plan)
            .expect("within its bounds")
            .verdict
            .violation,
        None
    );
    let setup = Setup::of(&plan).expect("within its bounds");
    let outcome = run(&Grid::new(setup, server), &plan, Recorder::default());
    outcome.observer.records
}

#[test]
fn paused_server_serves_short_lived_clients() {
    let records = records_of("short-lived-clients-at-a-paused-server.plan");
    for server in ["server0", "server1"] {
        let delivered = records.iter().filter(|record| {
            record.lane.to_string() == server
                && record.kind == RecordKind::Event
                && record.text.starts_with("delivered 0")
        });
        let texts: BTreeSet<_> = delivered
            .filter_map(|record| record.text.split(": ").nth(1))
            .collect();
        let expected: Vec<_> = (0..40).map(|i| format!("m{i}")).collect();
        assert_eq!(
            texts,
            expected.iter().map(String::as_str).collect(),
            "{server}"
        );
    }
}

#[test]
fn pausing_the_whole_grid_causes_no_suspicion() {
    let records = records_of("whole-grid-paused.plan");
    let notices = |word: &str| {
        let matching = records
            .iter()
            .filter(|record| record.kind == RecordKind::Event && record.text.contains(word));
        matching.map(|record| &*record.text).collect::<Vec<_>>()
    };
    assert_eq!(notices(" down "), [""; 0]);
    // Nine texts at each of the three servers.
    assert_eq!(notices("delivered ").len(), 27);
}

/// A peer that reads some 10 MB/s, while its server has more to send than it may lag behind: the
/// client has to wait. A server that does not hold up clients drops the peer, and the checker says
/// so.
#[test]
fn a_steady_reader_keeps_its_session() {
    let text = format!("broadcast {}\\n", "x".repeat(60_000)).repeat(17);
    let mut plan = String::from(
        "chatroom-plan 1\nseed 1\nhosts 2\nwarm-up 200000\ntrouble 3000000\nheal 3000000\n\
         end 8000000\nlatency 5000\njitter 0\nnote high-water 131072\nnote lag 1048576\n\
         at 0 start 0\nat 0 start 1\nat 300000 open 0/0 1\n",
    );
    for _ in 0..6 {
        plan.push_str(&format!("at 400000 say 0/0 \"{text}\"\n"));
    }
    let plan = Plan::parse(plan.as_bytes()).expect("a plan");
    let verdict = |make: fn(Config) -> ChatServer| {
        let judged = judge(make, &plan).expect("within its bounds");
        judged.verdict.violation
    };
    assert_eq!(verdict(server), None);
    let never_waits = verdict(|mut config| {
        config.limits.high_water = config.limits.lag;
        server(config)
    });
    let violation = never_waits.expect("the peer is dropped");
    assert_eq!(violation.property, ACCURACY);
    assert!(
        violation.text.ends_with("fell too far behind"),
        "{}",
        violation.text
    );
}
