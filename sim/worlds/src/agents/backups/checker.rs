//! Checks backups by what clients sent and read. It never looks into a backup or a server.
//!
//! A backup of one simulated *grid* (cluster) is restored into another. An *operator* is a client
//! that requests a backup or a restore.

use super::generate::{self, KEYS};
use super::transcript::{Connection, Exchange, Transcript};
use crate::agents::PROGRESS;
use chatroom_machine::{Duration, Instant, Machine};
use chatroom_sim::engine::Engine;
use chatroom_sim::observer::{Context, Event, Observer, Violation};
use chatroom_sim::plan::{Phases, Plan};
use chatroom_sim::random::Choice;
use chatroom_sim::sometimes::Sometimes;

/// Property: a backup has exactly the writes up to some instant after it was requested. One taken
/// with `@grid backup alone` is exempt.
const POINT_IN_TIME: &str = "point-in-time";
/// Property: after a restore, each message, timer and expiry that was pending takes effect once.
const RESTORED_ONCE: &str = "restored-once";
/// Property: a restored grid issues higher fencing tokens and revisions than the old grid ever did.
const FRESH_IDS: &str = "fresh-ids";
/// A backup must succeed if it is requested this long after the last fault, and every replica group
/// has a majority.
const RECOVERY: Duration = Duration::from_millis(10_000);

pub(super) struct Checker {
    transcript: Transcript,
    choice: Choice,
    variant: u64,
    phases: Phases,
    /// Whether the servers that the plan leaves running are certain to be a majority of every
    /// group.
    keeps_quorums: bool,
    pub(super) sometimes: Sometimes,
}

fn require(
    holds: bool,
    property: &'static str,
    text: impl FnOnce() -> String,
) -> Result<(), Violation> {
    Violation::unless(holds, property, [], text)
}

/// Returns how an operator's backup or restore ended: the first reply that is `done` or an error,
/// or else `no reply`.
fn ending(operator: &Connection) -> String {
    let mut replies = operator.read.whole.iter().map(|(_, reply)| reply);
    let last = replies.find(|reply| *reply == b"done" || reply.starts_with(b"error "));
    last.map_or("no reply".into(), |reply| {
        String::from_utf8_lossy(reply).into()
    })
}

/// Returns the requests that show what has become of `history` in a restored grid.
fn probes(history: &[Exchange]) -> [String; 2] {
    let (mut first, mut second) = (String::new(), "agent sink\n".to_owned());
    for key in 0..KEYS {
        first +=
            &format!("agent source\ncount k{key} send\ncount k{key} tick\ncount k{key} back\n");
        first += &format!("agent sink\ncount k{key} take\nagent locks\nlock k{key} 1\n");
        second += &format!("count k{key} take\n");
    }
    first += "agent store\n";
    for Exchange { request, .. } in history {
        if let ["commit" | "ttl", _, key, _] = *Vec::from_iter(request.split(' ')) {
            first += &format!("get {key}\n{request}\n");
        }
    }
    [first, second]
}

impl Checker {
    pub(super) fn new(plan: &Plan) -> Self {
        Self {
            transcript: Transcript::default(),
            choice: Choice::seed(plan.seed).on("restore"),
            variant: generate::variant(plan),
            phases: plan.phases,
            keeps_quorums: generate::keeps_quorums(plan),
            sometimes: Sometimes::new(),
        }
    }

    fn check_backups(&mut self) -> Result<(), Violation> {
        let transcript = std::mem::take(&mut self.transcript);
        let history = transcript.exchanges();
        for operator in transcript.operators() {
            let Some((asked_at, command)) = operator.sent.whole.get(1) else {
                continue;
            };
            let ending = ending(operator);
            if ending != "done" {
                let is_excused = *asked_at < self.phases.heal + RECOVERY || !self.keeps_quorums;
                require(is_excused, PROGRESS, || {
                    format!("a backup with a majority of each group ended with: {ending}")
                })?;
                self.sometimes.hit("a backup was interrupted");
            } else if *asked_at < self.phases.heal {
                let parts = Vec::from_iter(
                    operator
                        .read
                        .whole
                        .iter()
                        .filter_map(|(_, reply)| reply.strip_prefix(b"part ")),
                );
                let checked = self
                    .restore(*asked_at, &parts, &history)
                    .and_then(|restored| {
                        restored.check_new_work(&history)?;
                        if command.ends_with(b"alone") {
                            // Such a backup promises no common instant.
                            self.sometimes
                                .hit("restored a backup that needed no quorum");
                            return Ok(());
                        }
                        self.sometimes.hit("restored a backup");
                        restored.check_instant(*asked_at, &history)?;
                        restored.check_pending_work()
                    });
                checked.map_err(|Violation { property, text, .. }| Violation {
                    property,
                    text: format!(
                        "restoring the backup of {} ms: {text}",
                        asked_at.as_micros() / 1_000
                    ),
                    events: Vec::new(),
                })?;
            }
        }
        Ok(())
    }

    fn restore(
        &mut self,
        asked_at: Instant,
        parts: &[&[u8]],
        history: &[Exchange],
    ) -> Result<Restored, Violation> {
        let choice = self.choice.at(asked_at.as_micros() / 1_000);
        let [first, last] = probes(history);
        let sends = String::from_iter((0..KEYS).map(|key| format!("agent source\nsend k{key}\n")));
        let (grid, plan) = generate::restore(self.variant, choice, parts, [first, sends, last]);
        let outcome = Engine::new(&grid, &plan, Transcript::default()).run();
        outcome.violation.map_or(Ok(()), Err)?;
        let ending = outcome
            .observer
            .operators()
            .last()
            .map(ending)
            .unwrap_or_default();
        self.sometimes
            .add("repeated an interrupted restore", (ending == "done").into());
        let is_complete = ending == "done" || ending.contains("already been restored");
        require(is_complete, PROGRESS, || {
            format!("a restore without faults ended with: {ending}")
        })?;
        Ok(Restored(outcome.observer.exchanges()))
    }
}

/// What a client of the restored grid has asked and read.
struct Restored(Vec<Exchange>);

impl Restored {
    fn answer(&self, request: &str, repetition: usize) -> Result<&Exchange, Violation> {
        let found = self
            .0
            .iter()
            .filter(|exchange| exchange.request == request)
            .nth(repetition);
        found
            .filter(|exchange| !exchange.reply.starts_with("error"))
            .ok_or_else(|| Violation {
                property: PROGRESS,
                text: format!(
                    "`{request:.30}` got {:?}",
                    found.map(|exchange| &exchange.reply)
                ),
                events: Vec::new(),
            })
    }

    fn number(&self, request: &str, repetition: usize) -> Result<u64, Violation> {
        Ok(self
            .answer(request, repetition)?
            .number()
            .unwrap_or_default())
    }

    fn check_instant(&self, asked_at: Instant, history: &[Exchange]) -> Result<(), Violation> {
        let (mut earliest, mut absent) = ((asked_at, "@grid backup"), Vec::new());
        for write in history {
            let is_present = match (&*Vec::from_iter(write.request.split(' ')), write.number()) {
                (["send", key], Some(count)) => {
                    count <= self.number(&format!("count {key} send"), 0)?
                }
                (["commit", _, key, value], Some(_)) => {
                    self.answer(&format!("get {key}"), 0)?.reply == format!("value {value}")
                }
                _ => continue,
            };
            if is_present {
                earliest = earliest.max((write.sent_at, &write.request));
            } else {
                absent.push(write);
            }
        }
        absent.into_iter().try_for_each(|write| {
            require(write.read_at >= earliest.0, POINT_IN_TIME, || {
                format!(
                    "it reflects `{:.30}`, but lacks `{:.30}`, which was acknowledged before",
                    earliest.1, write.request
                )
            })
        })
    }

    fn check_pending_work(&self) -> Result<(), Violation> {
        for key in 0..KEYS {
            let sent = self.number(&format!("count k{key} send"), 0)?;
            for verb in ["tick", "take", "back"] {
                let count = self.number(&format!("count k{key} {verb}"), 0)?;
                require(count == sent, RESTORED_ONCE, || {
                    format!("k{key} has had {count} `{verb}` for {sent} `send`")
                })?;
            }
        }
        let mut leased = self
            .0
            .iter()
            .filter(|exchange| exchange.request.starts_with("get t"));
        leased.try_for_each(|Exchange { request, reply, .. }| {
            require(reply == "none", RESTORED_ONCE, || {
                format!("`{request}` got `{reply}` after the key's time to live")
            })
        })
    }

    fn check_new_work(&self, history: &[Exchange]) -> Result<(), Violation> {
        for old in history
            .iter()
            .filter(|old| old.reply.starts_with("token ") || old.reply.starts_with("revision "))
        {
            let new = self.answer(&old.request, 0)?;
            require(new.number() > old.number(), FRESH_IDS, || {
                format!(
                    "`{:.30}` got `{}`, and `{}` in the old grid",
                    old.request, new.reply, old.reply
                )
            })?;
        }
        (0..KEYS).try_for_each(|key| {
            let request = format!("count k{key} take");
            let (before, after) = (self.number(&request, 0)?, self.number(&request, 1)?);
            require(after == before + 1, RESTORED_ONCE, || {
                format!("a new message took `{request}` from {before} to {after}")
            })
        })
    }
}

impl<M: Machine> Observer<M> for Checker {
    fn observe(
        &mut self,
        context: &Context<'_, M>,
        event: &Event<'_, M::Event>,
    ) -> Result<(), Violation> {
        if matches!(event, Event::Over) {
            return self.check_backups();
        }
        self.transcript.observe(context, event)
    }
}
