//! Generates the commands of a chain's clients. A plan, the schedule of one simulated run, is fixed
//! in advance and can't know the head or the tail, so the clients of all servers send requests at
//! nearly the same moments, and most are redirected to another server.

use super::checker::REPAIR;
use chatroom_core::MASTERS;
use chatroom_machine::{Instant, ListenerId};
use chatroom_sim::generate::{Commands, Draft, END, FaultModel, MS, PlanBuilder, Profile, Shares};
use chatroom_sim::names::Host;
use chatroom_sim::plan::Change;
use chatroom_sim::random::Choice;

struct Clients;

pub(super) fn generate(seed: u64, profile: Profile) -> Draft<'static> {
    chatroom_sim::generate::generate(seed, profile, |plan, _, _| {
        plan.notes.insert("protocol".into(), "chain".into());
        plan.notes.insert("profile".into(), profile.to_string());
        Clients
    })
}

/// Returns a request about one of two songs, so that queries often meet updates, or an invalid one.
fn request(choice: Choice) -> String {
    let song = choice.on("song").below(2);
    match choice.on("what").below(16) {
        0 => "delete\n".to_owned(),
        1 => format!("delete s{song}\n"),
        2..8 => format!("get s{song}\n"),
        _ => format!("add s{song} u{}\n", choice.on("url").below(1_000_000)),
    }
}

impl Commands for Clients {
    const NAME: &'static str = "chain";
    const LISTENER: ListenerId = MASTERS;
    const SHARES: Shares = Shares::LONG_RUNS;

    fn faults(&self) -> FaultModel {
        FaultModel {
            progresses_with: Some(1),
            ..FaultModel::default()
        }
    }

    fn burst(&self, _: u8, choice: Choice, count: u64) -> Vec<u8> {
        let requests: String = (0..count).map(|i| request(choice.at(i))).collect();
        requests.into_bytes()
    }

    fn crash(&self) -> Option<&'static [u8]> {
        Some(b"crash\n")
    }

    fn add_requests(&self, builder: &mut PlanBuilder<'_, Self>, host: Host) {
        let rounds = builder.choice.on("rounds");
        let snapshot = builder.moment(rounds.on("snapshot"));
        builder.open(host, 2, snapshot - 10 * MS);
        builder.say(host, 2, snapshot, b"snapshot\n".to_vec());
        for round in 0..rounds.on("count").between(4, 16) {
            let choice = rounds.at(round).at(host.0.into());
            let begin = builder.moment(rounds.at(round).on("at"));
            let at = begin + choice.on("after").below(20 * MS);
            let count = choice.on("count").between(1, 4);
            builder.say(host, 0, at, self.burst(0, choice.on("requests"), count));
            if builder.families.crash && choice.on("arms").chance(40) {
                let point = if choice.on("point").chance(500) {
                    "crashAfterReceiving\n"
                } else {
                    "crashAfterSending\n"
                };
                builder.say(host, 0, begin - MS, point.into());
                let back = (begin + choice.on("back").between(30 * MS, 600 * MS)).min(builder.heal);
                builder.push(back, Change::Start(host));
            }
        }
    }

    fn add_final_requests(&self, builder: &mut PlanBuilder<'_, Self>, host: Host) {
        let at = builder.heal + END - 1_000 * MS;
        builder.open(host, 1, at - 100 * MS);
        builder.say(host, 1, at, b"get s0\nget s1\n".to_vec());
        if builder.families.crash {
            // These requests may trigger a crash that is still armed.
            builder.plan.phases.end = Instant::from_micros(builder.heal + END) + REPAIR;
        }
        // An update makes all earlier ones stable, which would hide that they were stuck.
        if builder.choice.on("last update").chance(500) {
            builder.say(host, 1, at, format!("add s0 last{host}\n").into_bytes());
        }
    }
}
