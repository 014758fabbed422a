//! What reports say about lost messages and records, drawn settings, quorums and named instances.

use super::*;
use chatroom_sim::view::{Page, events, html};

/// A client's `NAME` is stored and offered to all peers, and decided once they have agreed. `ack`
/// silently counts as a decision, and `quarrel` begins an endless exchange with server 1.
#[derive(Default)]
struct Offers {
    votes: u32,
    decided: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Said(String);

impl fmt::Display for Said {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Event for Said {
    fn level(&self) -> Level {
        Level::Debug
    }
}

impl Protocol for Offers {
    const WORD: &'static str = "age";
    const VOLUMES: &'static [Volume] = Tickets::VOLUMES;
    type Event = Said;
    type Options = u64;
    type Command<'a> = &'a str;

    fn new(_: &Config<u64>) -> Self {
        Self::default()
    }

    fn longest_command(_: &Limits) -> usize {
        32
    }

    fn parse<'a>(_: &Limits, line: &'a str) -> Result<&'a str, String> {
        Ok(line)
    }

    fn command(&mut self, cx: &mut Context<'_, Said>, client: Conn, name: &str) {
        match name {
            "ack" => return self.decided += 1,
            "quarrel" => return cx.send(1, b"quarrel 0"),
            _ => {}
        }
        cx.store(VolumeId(0), [0, name.len() as u8]);
        cx.emit_when_durable(Said(format!("stored {name}")));
        cx.broadcast_when_durable(format!("note {name}").as_bytes());
        cx.broadcast_when_durable(format!("offer {name}").as_bytes());
        cx.reply_when_durable(client, b"ok\n");
        self.votes = 1;
    }

    fn message(
        &mut self,
        cx: &mut Context<'_, Said>,
        peer: u32,
        _: Conn,
        body: &[u8],
    ) -> Result<Receipt, CloseReason> {
        match str::from_utf8(body).unwrap().split_once(' ') {
            Some(("offer", name)) => cx.send(peer, format!("yes {name}").as_bytes()),
            Some(("quarrel", _)) => cx.send(peer, b"never mind"),
            Some(("never", _)) => cx.send(peer, format!("quarrel {}", cx.now()).as_bytes()),
            Some(("yes", name)) => {
                self.votes += 1;
                if self.votes == cx.servers() {
                    self.decided += 1;
                    cx.emit(Said(format!("decided {name}")));
                }
            }
            _ => {}
        }
        Ok(Receipt::Kept)
    }
}

fn offers() -> Simulation<Offers> {
    Simulation::new(|id, _| id)
}

fn failing_at_the_end() -> Simulation<Offers> {
    offers().eventually("fails", |_| panic!("it always does"))
}

/// Returns a plan in which a client of server 0 offers `tea` at 1 s.
fn plan(changes: &str) -> Plan {
    let text = format!(
        "chatroom-plan 1\nseed 1\nhosts 4\nwarm-up 0\ntrouble 3000000\nheal 3000000\nend 9000000\n\
         at 0 start 0\nat 0 start 1\nat 0 start 2\nat 0 start 3\nat 1000 open 0/0 1\n\
         at 1000000 say 0/0 \"tea\\n\"\n{changes}"
    );
    Plan::parse(text.as_bytes()).unwrap()
}

#[track_caller]
fn assert_reports(simulation: &Simulation<Offers>, changes: &str, parts: &[&str]) -> String {
    assert_plan_reports(simulation, &plan(changes), parts)
}

#[track_caller]
fn assert_plan_reports(simulation: &Simulation<Offers>, plan: &Plan, parts: &[&str]) -> String {
    let budget = Budget {
        runs: 0,
        ..Budget::default()
    };
    let failure = Failure::of_plan(simulation, plan, budget, "");
    let report = failure.unwrap().unwrap().to_string();
    for part in parts {
        assert!(report.contains(part), "{part}:\n{report}");
    }
    report
}

#[test]
fn a_report_shows_each_way_to_lose_a_message() {
    let simulation = failing_at_the_end().unreliable_messages();
    let lost_note = "to server1, lost: age 0 note tea";
    let report = assert_reports(&simulation, "at 900000 lose-message 0>1 0\n", &[lost_note]);
    assert!(!report.contains("lost: age 0 offer"), "{report}");

    let with_its_link = "at 900000 cut 0>1\nat 1200000 kill 1 rst\n";
    assert_reports(&simulation, with_its_link, &[lost_note]);

    let without_links = "at 500000 kill 1 rst\nat 500000 kill 2 rst\nat 2000000 start 1\n";
    let dropped = "to server1 and server2, dropped for lack of a link: age 0 offer tea";
    assert_reports(&simulation, without_links, &[dropped]);
}

#[test]
fn a_crash_loses_a_record_with_the_output_that_waits_for_it() {
    let simulation = failing_at_the_end().describe_records(|_, record| Some(("length", record[1])));
    let crash = "at 900000 hang-disk 0 on\nat 1100000 kill 0 fin\n";
    let report = assert_reports(&simulation, crash, &[r#"from record 0: ("length", 3)"#]);
    assert!(
        !report.contains("stored tea") && !report.contains("offer tea"),
        "{report}"
    );
    assert_reports(&simulation, "", &["stored tea", "decided tea"]);
}

#[test]
fn a_report_shows_all_votes_for_a_marked_decision() {
    let simulation = offers().on_event("undecided", |(): &mut (), _, Said(text)| {
        assert!(!text.starts_with("decided"));
    });
    let votes = ["age 1 yes tea", "age 2 yes tea", "age 3 yes tea"];
    assert_reports(&simulation, "", &votes);
    for seed in 0..20 {
        let mut plan = plan("");
        plan.seed = seed;
        plan.net.short_write = 700;
        let voters = ["from server1", "from server2", "from server3"];
        assert_plan_reports(&simulation, &plan, &voters);
    }
}

#[test]
fn a_silent_handler_is_blamed_instead_of_the_next_heartbeat() {
    let simulation = offers().always("alone", |cluster| {
        assert!(cluster.servers().all(|(_, server)| server.votes < 3));
    });
    let report = assert_reports(&simulation, "at 500000 kill 3 rst\n", &[]);
    let mark = report.lines().rfind(|line| line.starts_with("  >"));
    assert!(mark.unwrap().ends_with("yes tea"), "{report}");
}

#[test]
fn a_request_that_looks_like_a_heartbeat_is_blamed() {
    let simulation = offers().always("once", |cluster| {
        assert!(cluster.servers().all(|(_, server)| server.decided < 2));
    });
    assert_reports(&simulation, "at 2000000 say 0/0 \"ack\\n\"\n", &["> 2.0"]);
}

#[test]
fn a_long_timeline_keeps_the_settings_and_a_rare_event() {
    let simulation = failing_at_the_end().vary(|config, choice| config.protocol = choice.bits());
    let says = (2_000..4_000).step_by(20);
    let says: String = says
        .map(|at| format!("at {at}000 say 0/0 \"jam\\n\"\n"))
        .collect();
    let mut plan = plan(&format!("at 500000 reset 2=3\n{says}"));
    plan.net.buffer = 600;
    let parts = [
        "draws protocol",
        "the plan sets: buffer 600\n",
        "decided tea",
        "event lines",
    ];
    let report = assert_plan_reports(&simulation, &plan, &parts);
    assert!(!report.contains("early_faults"), "{report}");
    plan.phases.warm_up = Instant::from_micros(1_000_000);
    assert_plan_reports(&simulation, &plan, &["early_faults(false)"]);
}

#[test]
fn a_storm_is_counted_and_only_partly_recorded() {
    let says = [(3_100, "quarrel"), (6_500, "jam"), (7_300, "figs")];
    let says = says.map(|(at, name)| format!("at {at}000 say 0/0 \"{name}\\n\"\n"));
    let mut plan = plan(&says.concat());
    (plan.net.latency, plan.net.jitter) = (Duration::from_micros(60), Duration::ZERO);
    plan.notes.insert("flood-limit".into(), "100000000".into());
    let parts = ["decided jam", " like it since ", " unrecorded events"];
    let simulation = failing_at_the_end().recovery_time(Duration::from_millis(1_500));
    let report = assert_plan_reports(&simulation.recovers_when_idle(false), &plan, &parts);
    let replies = report.lines().filter(|line| line.ends_with(" ok"));
    assert_eq!(replies.count(), 3, "{report}");
    let repeated: Vec<_> = report
        .lines()
        .filter(|line| line.contains("never mind"))
        .collect();
    assert!(
        matches!(repeated[..], [line] if line.contains(" times since ")),
        "{report}"
    );
    assert!(
        !report.contains("lost") && !report.contains("never arrives"),
        "{report}"
    );
}

#[test]
fn a_report_shows_only_the_settings_that_vary() {
    let simulation = failing_at_the_end()
        .configure(|config| config.limits.masters = 77)
        .vary(|config, choice| config.protocol = choice.between(500, 599));
    let report = assert_reports(&simulation, "", &["draws protocol: 5"]);
    assert!(!report.contains("masters"), "{report}");
}

#[test]
fn a_report_shows_the_instance_that_an_assertion_names() {
    let names = (0..200).map(|number| format!("r{}.{}", number % 14, 10 + number / 14));
    let says = (2_000..).step_by(20).zip(names.chain(["r3.12".to_owned()]));
    let says: String = says
        .map(|(at, name)| format!("at {at}000 say 0/0 \"{name}\\n\"\n"))
        .collect();
    let simulation = offers().on_event("once", |seen: &mut BTreeSet<String>, _, Said(text)| {
        let name = text.split(' ').nth(1).unwrap();
        assert!(seen.insert(text.clone()), "{name} has come twice");
    });
    assert_reports(&simulation, &says, &["decided r3.12"]);
}

#[test]
fn the_picture_has_the_states_of_the_servers() {
    let simulation = offers().describe_states(|server| format!("{} decided", server.decided));
    let plan = plan("");
    let (recorder, _) = simulation.record(&plan).unwrap();
    let page = html(&Page {
        title: "",
        plan: Some(&plan),
        recorder: &recorder,
        violation: None,
        log: &events,
        notes: &[],
    });
    let decision = recorder
        .records
        .iter()
        .position(|record| record.text == "decided tea");
    let last_vote = decision.unwrap() - 1;
    assert!(page.contains(&format!("[1,{last_vote},\"1 decided\"]")));
}

/// A run may be so expensive that only a few are affordable.
#[test]
fn a_tiny_budget_removes_requests_that_do_not_matter() {
    let simulation = offers()
        .servers(3)
        .eventually("hopeless", |_| panic!("it always fails"))
        .shrink_runs(3);
    let sweep = std::panic::AssertUnwindSafe(|| simulation.assert_passes(Profile::Calm, 0..1));
    let panic = std::panic::catch_unwind(sweep).unwrap_err();
    let report = panic.downcast_ref::<String>().unwrap();
    assert!(report.contains("in 3 runs"), "{report}");
    assert!(report.contains("`Simulation::shrink_runs`"), "{report}");

    let path = report.lines().find_map(|line| line.strip_prefix("plan: "));
    let shrunk = std::fs::read_to_string(path.unwrap()).unwrap();
    assert!(!shrunk.contains(" say "), "{shrunk}");
}

/// Passes each message on to all peers. The messages have a newline in them.
struct Echoes;

impl Protocol for Echoes {
    const WORD: &'static str = "echo";
    const BYTES: bool = true;
    type Event = Said;
    type Options = ();
    type Command<'a> = &'a str;

    fn new(_: &Config) -> Self {
        Self
    }

    fn parse<'a>(_: &Limits, line: &'a str) -> Result<&'a str, String> {
        Ok(line)
    }

    fn command(&mut self, cx: &mut Context<'_, Said>, _: Conn, name: &str) {
        cx.broadcast(format!("{name}\nfor all").as_bytes());
    }

    fn message(
        &mut self,
        cx: &mut Context<'_, Said>,
        _: u32,
        _: Conn,
        body: &[u8],
    ) -> Result<Receipt, CloseReason> {
        cx.broadcast(body);
        Ok(Receipt::Kept)
    }
}

#[test]
fn a_flood_shows_a_whole_message_as_it_is_described() {
    let mut plan = plan("");
    plan.notes.insert("flood-limit".into(), "5000".into());
    let echoes = || Simulation::<Echoes>::new(|id, _| id);
    let described = echoes().describe(|body| Some(("length", body.len())));
    for (simulation, example) in [
        (echoes(), r" tea\nfor all"),
        (described, r#"("length", 11)"#),
    ] {
        let text = simulation.verdict(&plan).unwrap().violation.unwrap().text;
        let line = text.lines().find(|line| line.contains(" were like "));
        assert!(line.is_some_and(|line| line.ends_with(example)), "{text}");
    }
}
