//! Generates the commands of a playlist's clients.

use super::checker::{ANSWER, RECOVERY};
use crate::slow;
use chatroom_core::MASTERS;
use chatroom_machine::{Duration, Instant, ListenerId};
use chatroom_sim::generate::{
    Commands, Draft, FaultModel, MS, PlanBuilder, Profile, Shares, WARM_UP,
};
use chatroom_sim::names::Host;
use chatroom_sim::plan::{Change, CrashMode};
use chatroom_sim::random::Choice;

/// The number of the client, on each host, that connects after all faults have ended.
pub(super) const LAST: u8 = 2;
/// The number of the client that changes the songs of an interrupted merge.
const CHANGER: u8 = 3;
/// The time from the end of all faults to the request of client [`LAST`], in microseconds. By then
/// all restarted servers have rejoined.
const LAST_REQUEST: u64 = 2_500 * MS;

/// How long after that request an armed server may crash, with fast links and disks.
const CASCADE: Duration = Duration::from_millis(1_000);

/// The key of the plan's note (a key-value setting of a simulated run) with the number of
/// concurrent transactions.
pub(super) const PIPELINE: &str = "pipeline";

struct Clients {
    /// The maximum number of concurrent transactions.
    pipeline: u64,
    /// Whether a server that finds no others works alone, as in three-phase commit.
    works_alone: bool,
}

/// The crashes that a client can arm, with the maximum number of ids that follow.
const CRASH_COMMANDS: [(&str, u64); 6] = [
    ("crashBeforeVote", 0),
    ("crashAfterVote", 0),
    ("crashAfterAck", 0),
    ("crashVoteREQ", 3),
    ("crashPartialPreCommit", 3),
    ("crashPartialCommit", 3),
];

pub(super) fn generate(seed: u64, profile: Profile, works_alone: bool) -> Draft<'static> {
    chatroom_sim::generate::generate(seed, profile, |plan, _, choice| {
        slow::draw(plan, profile, choice);
        let profile = profile.to_string();
        plan.notes
            .insert("protocol".to_owned(), "commit".to_owned());
        plan.notes.insert("profile".to_owned(), profile);
        let choice = choice.on(PIPELINE);
        let pipeline = if choice.on("many").chance(500) {
            choice.on("most").between(2, 8)
        } else {
            1
        };
        if pipeline > 1 {
            plan.notes.insert(PIPELINE.to_owned(), pipeline.to_string());
        }
        Clients {
            pipeline,
            works_alone,
        }
    })
}

/// Returns one line, usually an `add` of one of a few songs.
fn line(choice: Choice, url: u64, crashes: bool) -> String {
    let song = choice.on("song").below(6);
    match choice.on("what").below(16) {
        9 | 10 => format!("delete s{song}\n"),
        11 => "vote NO\n".to_owned(),
        12 | 13 => format!("get s{song}\n"),
        14.. if crashes => {
            let which = choice.on("arm").below(CRASH_COMMANDS.len() as u64) as usize;
            let (command, most) = CRASH_COMMANDS[which];
            let mut line = command.to_owned();
            for i in 0..choice.on("ids").below(most + 1) {
                line += &format!(" {}", choice.on("id").at(i).below(5));
            }
            line + "\n"
        }
        _ => format!("add s{song} u{url}\n"),
    }
}

/// Lets the last server start for the first time after the others have died, one by one. They return
/// in any order, once it may have formed a grid of its own.
fn add_newcomer(builder: &mut PlanBuilder<'_, Clients>, choice: Choice) {
    let newcomer = Host(builder.plan.hosts - 1);
    let begin = WARM_UP + choice.on("begin").between(200 * MS, 800 * MS);
    let alone = (begin + 800 * MS).min(builder.heal - 1);
    let interrupts = choice.on("interrupts").chance(500);
    // Other crashes would mostly keep the two grids from forming, or from meeting.
    let calm_until = if interrupts { builder.heal } else { alone };
    builder.plan.events.retain(|event| {
        let at = event.at.as_micros();
        match &event.change {
            _ if at >= calm_until => true,
            Change::Start(host) => at < WARM_UP && *host != newcomer,
            Change::Say(_, lines) => {
                !interrupts || !String::from_utf8_lossy(lines).contains("crash")
            }
            change => !interrupts || change.client().is_some(),
        }
    });
    builder.push(begin, Change::Start(newcomer));
    let mut last_to_fail = None;
    for host in (0..builder.plan.hosts).map(Host) {
        let choice = choice.at(host.0.into());
        let mut busy_at = begin;
        if host != newcomer {
            let death = choice.on("death").between(WARM_UP, begin - 1);
            builder.push(death, Change::Kill(host, CrashMode::Fin));
            let back = choice.on("back").between(alone, builder.heal);
            builder.push(back, Change::Start(host));
            last_to_fail = last_to_fail.max(Some((death, host, back)));
            busy_at = death - choice.on("before").below(400 * MS);
        }
        // Both grids add and delete the same few songs.
        let url = |index| 1000 + u64::from(host.0) * 10 + index;
        let lines = (0..4).map(|index| line(choice.on("line").at(index), url(index), false));
        builder.say(host, 0, busy_at + 1, lines.collect::<String>().into_bytes());
    }
    if let Some((_, host, back)) = last_to_fail.filter(|_| interrupts) {
        interrupt_merge(builder, [newcomer, host], back, choice.on("merge"));
    }
}

/// Crashes one of two servers soon after they meet at `met`. The other then changes every song.
fn interrupt_merge(
    builder: &mut PlanBuilder<'_, Clients>,
    pair: [Host; 2],
    met: u64,
    choice: Choice,
) {
    let last = builder.heal - 1;
    let [mut victim, mut survivor] = pair;
    if choice.on("armed").chance(400) {
        builder.say(victim, 0, met - 1, b"crashPartialCommit\n".to_vec());
    } else {
        if choice.on("swapped").chance(300) {
            std::mem::swap(&mut victim, &mut survivor);
        }
        // A merge takes about ten messages in a row.
        let flight = builder.plan.net.latency + builder.plan.net.jitter;
        let death = met + choice.on("death").below(12 * flight.as_micros() + MS);
        builder.push(death.min(last), Change::Kill(victim, CrashMode::Fin));
    }
    let change = |song| match choice.on("change").at(song).below(3) {
        0 => format!("add s{song} u{}\n", 2000 + u64::from(pair[1].0)),
        _ => format!("delete s{song}\n"),
    };
    let at = last.min(met + 250 * MS);
    builder.open(survivor, CHANGER, at);
    builder.say(
        survivor,
        CHANGER,
        at + 1,
        (0..6).map(change).collect::<String>().into_bytes(),
    );
}

/// Arms a coordinator's crash at every server, so that the successors crash too while they finish one
/// transaction.
fn add_cascade(builder: &mut PlanBuilder<'_, Clients>, choice: Choice) {
    let at = builder.moment(choice.on("at"));
    let hosts = builder.plan.hosts;
    for host in 0..hosts {
        let choice = choice.at(host.into());
        let is_early = choice.on("step").chance(500);
        let step = if is_early { "PreCommit" } else { "Commit" };
        let ids = (0..hosts).filter(|id| choice.on("reaches").at((*id).into()).chance(400));
        let ids: String = ids.map(|id| format!(" {id}")).collect();
        let command = format!("crashPartial{step}{ids}\n");
        builder.say(Host(host), 0, at, command.into_bytes());
    }
}

impl Commands for Clients {
    const NAME: &'static str = "commit";
    const LISTENER: ListenerId = MASTERS;
    const SHARES: Shares = Shares::LONG_RUNS;

    fn faults(&self) -> FaultModel {
        FaultModel {
            has_volumes: true,
            notices_old_disks: true,
            progresses_with: self.works_alone.then_some(1),
            ..FaultModel::default()
        }
    }

    fn burst(&self, _: u8, choice: Choice, count: u64) -> Vec<u8> {
        let adds = (0..count.min(3)).map(|i| format!("add b{i} u{}\n", choice.at(i).below(1000)));
        adds.collect::<String>().into_bytes()
    }

    fn crash(&self) -> Option<&'static [u8]> {
        Some(b"crash\n")
    }

    fn add_requests(&self, builder: &mut PlanBuilder<'_, Self>, host: Host) {
        let choice = builder.choice.on("talk").at(host.0.into());
        // A transaction takes up to 150 ms; with this limit all of them are over by the end.
        let most = 24 / u64::from(builder.plan.hosts);
        for i in 0..choice.on("count").between(2, most) {
            let at = builder.moment(choice.on("at").at(i));
            let url = u64::from(host.0) * 100 + i;
            let choice = choice.on("line").at(i);
            let mut lines = line(choice, url, builder.families.crash);
            for j in 1..=choice.on("more").below(self.pipeline) {
                lines += &line(
                    choice.on("more").at(j),
                    url * 10 + j,
                    builder.families.crash,
                );
            }
            builder.say(host, 0, at, lines.into_bytes());
        }
        if self.works_alone && builder.families.crash && host.0 + 1 == builder.plan.hosts {
            let choice = builder.choice.on("scenario");
            match choice.below(10) {
                0..3 => add_newcomer(builder, choice),
                3..5 => add_cascade(builder, choice),
                _ => {}
            }
        }
    }

    fn add_final_requests(&self, builder: &mut PlanBuilder<'_, Self>, host: Host) {
        let at = builder.heal + slow::allowance(&builder.plan).as_micros() + LAST_REQUEST;
        builder.open(host, LAST, at - 500 * MS);
        builder.say(host, LAST, at, format!("add last{host} u\n").into_bytes());
        if builder.families.crash {
            // It may trigger a cascade of crashes that are still armed, and the survivors must finish.
            let slow = slow::allowance(&builder.plan).times(3);
            let end = Instant::from_micros(at) + CASCADE + RECOVERY + ANSWER + slow;
            builder.plan.phases.end = builder.plan.phases.end.max(end);
        }
    }
}
