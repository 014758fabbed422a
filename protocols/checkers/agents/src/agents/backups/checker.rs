//! Checks backups by what clients sent and read. It never looks into a server, or at a backup's
//! data.
//!
//! A backup of one simulated grid is restored into another.

use super::generate::{self, KEYS, OPERATOR};
use super::transcript::{Connection, Exchange, Transcript};
use crate::agents::{Flaw, PROGRESS};
use chatroom_agents::backup::Manifest;
use chatroom_agents::reasons::ALREADY_RESTORED;
use chatroom_machine::{Duration, Instant, Machine};
use chatroom_sim::engine::Engine;
use chatroom_sim::observer::{Context, Event, Observer, Violation};
use chatroom_sim::plan::Plan;
use chatroom_sim::random::Choice;
use chatroom_sim::recovery::Recovery;
use chatroom_sim::sometimes::Sometimes;
use chatroom_sim::waiver::Cause;
use std::collections::BTreeMap;

/// Property: a backup has exactly the writes up to some instant after it was requested.
const POINT_IN_TIME: &str = "point-in-time";
/// Property: after a restore, each message, timer and expiry that was pending takes effect once.
const RESTORED_ONCE: &str = "restored-once";
/// Property: a restored grid issues higher fencing tokens and revisions than the old grid ever did.
const FRESH_IDS: &str = "fresh-ids";
/// A backup must succeed if it is requested this long after the last fault, and every replica group
/// has a majority.
const RECOVERY: Duration = Duration::from_millis(2_500);
/// How long a backup may take.
const BACKUP_TIME: Duration = Duration::from_millis(2_000);
const NO_REPLY: &str = "no reply";
const ALONE: Cause = Cause::new("a backup was taken without a quorum");

/// Something that each `send` causes once: the agent that counts it, the prefix of the key under
/// which it does so, and the verb.
struct Effect(&'static str, &'static str, &'static str);

const SEND: Effect = Effect("source", "k", "send");
const TICK: Effect = Effect("source", "k", "tick");
const PASS: Effect = Effect("source", "xk", "pass");
const PASSED: Effect = Effect("source", "k", "passed");
const TAKE: Effect = Effect("sink", "k", "take");
const BACK: Effect = Effect("source", "k", "back");

impl Effect {
    fn count(&self, key: u64) -> String {
        format!("count {}{key} {}", self.1, self.2)
    }

    fn probe(&self, key: u64) -> String {
        format!("agent {}\n{}\n", self.0, self.count(key))
    }
}

pub(super) struct Checker {
    bug: Option<Flaw>,
    transcript: Transcript,
    choice: Choice,
    variant: u64,
    recovery: Recovery,
    /// When operators sent requests, and why those need not have succeeded, if they need not.
    excuses: BTreeMap<Instant, Option<Cause>>,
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
    last.map_or(NO_REPLY.into(), |reply| {
        String::from_utf8_lossy(reply).into()
    })
}

/// Returns the requests that show what has become of `history` in a restored grid.
fn probes(history: &[Exchange]) -> [String; 2] {
    let mut first = String::new();
    let mut second = String::new();
    for key in 0..KEYS {
        first.extend([SEND, TICK, PASS, PASSED, TAKE, BACK].map(|effect| effect.probe(key)));
        first += &format!("agent locks\nlock k{key} 1\n");
        second.extend([PASS, TAKE].map(|effect| effect.probe(key)));
    }
    first += "agent store\n";
    for Exchange { request, .. } in history {
        if let ["commit" | "ttl", _, key, _] = *request.split(' ').collect::<Vec<_>>() {
            first += &format!("get {key}\n{request}\n");
        }
    }
    [first, second]
}

impl Checker {
    pub(super) fn new(plan: &Plan, bug: Option<Flaw>) -> Self {
        Self {
            bug,
            transcript: Transcript::default(),
            choice: Choice::seed(plan.seed).on("restore"),
            variant: generate::variant(plan),
            recovery: Recovery::new(plan, RECOVERY).needing(1),
            excuses: BTreeMap::new(),
            keeps_quorums: generate::keeps_quorums(plan),
            sometimes: Sometimes::new(),
        }
    }

    fn check_backups(&mut self, end: Instant) -> Result<(), Violation> {
        let transcript = std::mem::take(&mut self.transcript);
        let history = transcript.exchanges();
        let mut backups = Vec::new();
        // Shrinking may leave a backup unfinished, which keeps its server busy.
        let mut is_abandoned = false;
        for operator in transcript.operators() {
            let Some((asked_at, command)) = operator.sent.whole.get(1) else {
                is_abandoned = true;
                continue;
            };
            let is_alone = command.ends_with(b"alone");
            // Shrinking may have removed the request that begins the backup.
            if !is_alone && !command.ends_with(b"backup") {
                is_abandoned = true;
                continue;
            }
            let ending = ending(operator);
            if ending == "done" {
                let replies = operator.read.whole.iter();
                let parts = replies.filter_map(|(_, reply)| reply.strip_prefix(b"part "));
                backups.push(Backup {
                    asked_at: *asked_at,
                    is_alone,
                    parts: parts.map(Vec::from).collect(),
                });
            } else if is_abandoned && ending.starts_with("error unavailable") {
                continue;
            } else if ending == NO_REPLY && operator.read.whole.len() == operator.sent.whole.len() {
                is_abandoned = true;
            } else {
                let cause = if let Some(&Some(cause)) = self.excuses.get(asked_at) {
                    cause
                } else if !self.keeps_quorums {
                    Cause::TOO_FEW_SERVERS
                } else {
                    let is_recent = end < *asked_at + BACKUP_TIME;
                    require(ending == NO_REPLY && is_recent, PROGRESS, || {
                        format!("a backup with a majority of each group ended with: {ending}")
                    })?;
                    Cause::EARLY_END
                };
                self.sometimes.excuse(PROGRESS, cause, *asked_at);
                self.sometimes.hit("a backup was interrupted");
            }
        }
        let is_amid_work = |backup: &Backup| backup.asked_at < generate::LAST_WORK;
        let at_rest = backups
            .iter()
            .find(|backup| !backup.is_alone && !is_amid_work(backup));
        for backup in &backups {
            let checked = if is_amid_work(backup) {
                self.check_backup(backup, &history)
            } else if let Some(older) = at_rest
                && backup.has_note("missing: all of sink")
                && !backup.has_note("of source, which")
            {
                self.check_rescue(backup, older)
            } else {
                Ok(())
            };
            checked.map_err(|Violation { property, text, .. }| Violation {
                property,
                text: format!(
                    "restoring the backup of {} ms: {text}",
                    backup.asked_at.as_micros() / 1_000
                ),
                events: Vec::new(),
            })?;
        }
        Ok(())
    }

    fn check_backup(&mut self, backup: &Backup, history: &[Exchange]) -> Result<(), Violation> {
        let choice = self.choice.at(backup.asked_at.as_micros() / 1_000);
        if choice.on("one agent").chance(250) {
            let restored = self.restore(choice, &backup.only("source"), None, &[])?;
            restored.check_new_messages()?;
            self.sometimes.hit("restored one agent");
            if !backup.is_alone {
                restored.check_counts(&[TICK, PASS, PASSED])?;
            }
            return Ok(());
        }
        // Messages to a missing agent wait, until it is restored even from a backup that lacks it.
        let empty_sink = backup
            .has_note("missing: all of sink")
            .then(|| backup.only("sink"));
        let restored = self.restore(choice, &backup.parts, empty_sink.as_deref(), history)?;
        restored.check_fresh_ids(history)?;
        restored.check_new_messages()?;
        if backup.is_alone {
            for property in [POINT_IN_TIME, RESTORED_ONCE] {
                self.sometimes.excuse(property, ALONE, backup.asked_at);
            }
            self.sometimes
                .hit("restored a backup that needed no quorum");
            return Ok(());
        }
        self.sometimes.hit("restored a backup");
        restored.check_instant(backup.asked_at, history)?;
        restored.check_counts(&[TICK, PASS, PASSED, TAKE, BACK])?;
        restored.check_expiry()
    }

    /// Restores a backup that lacks the sink, and then the sink from an `older` one. The sink has
    /// had no message since that one, so all later ones must reach it.
    fn check_rescue(&mut self, rescue: &Backup, older: &Backup) -> Result<(), Violation> {
        let sink = older.only("sink");
        let restored = self.restore(self.choice, &rescue.parts, Some(&sink), &[])?;
        self.sometimes
            .hit("restored a missing agent from an older backup");
        restored.check_counts(&[TAKE, BACK])
    }

    fn restore(
        &mut self,
        choice: Choice,
        parts: &[Vec<u8>],
        supplement: Option<&[Vec<u8>]>,
        history: &[Exchange],
    ) -> Result<Restored, Violation> {
        let [first, last] = probes(history);
        let probes = [first, generate::sends(), last];
        let (mut grid, plan) = generate::restore(self.variant, choice, parts, supplement, probes);
        grid.bug = self.bug;
        let outcome = Engine::new(&grid, &plan, Transcript::default()).run();
        outcome.violation.map_or(Ok(()), Err)?;
        for ending in outcome.observer.later_operators().map(ending) {
            self.sometimes
                .add("repeated an interrupted restore", (ending == "done").into());
            let is_complete = ending == "done" || ending.ends_with(ALREADY_RESTORED);
            require(is_complete, PROGRESS, || {
                format!("a restore without faults ended with: {ending}")
            })?;
        }
        Ok(Restored(outcome.observer.exchanges()))
    }
}

/// A backup that was completed.
struct Backup {
    asked_at: Instant,
    is_alone: bool,
    /// The manifest, and then the data.
    parts: Vec<Vec<u8>>,
}

impl Backup {
    fn manifest(&self) -> Manifest {
        Manifest::read(&self.parts[0]).expect("a backup begins with its manifest")
    }

    /// Returns whether the report for the operator contains `text`.
    fn has_note(&self, text: &str) -> bool {
        self.manifest().notes.iter().any(|note| note.contains(text))
    }

    /// Returns the parts that `chatroom restore --agent` sends.
    fn only(&self, agent: &str) -> Vec<Vec<u8>> {
        let manifest = self.manifest().only(agent).expect("it lists all agents");
        [&[manifest.to_bytes()], &self.parts[1..]].concat()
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
        let mut earliest = (asked_at, "@grid backup");
        let mut absent = Vec::new();
        for write in history {
            let is_present = match (
                &*write.request.split(' ').collect::<Vec<_>>(),
                write.number(),
            ) {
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

    fn check_counts(&self, effects: &[Effect]) -> Result<(), Violation> {
        for key in 0..KEYS {
            let sent = self.number(&SEND.count(key), 0)?;
            for effect @ Effect(.., verb) in effects {
                let count = self.number(&effect.count(key), 0)?;
                require(count == sent, RESTORED_ONCE, || {
                    format!("k{key} has had {count} `{verb}` for {sent} `send`")
                })?;
            }
        }
        Ok(())
    }

    fn check_expiry(&self) -> Result<(), Violation> {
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

    fn check_fresh_ids(&self, history: &[Exchange]) -> Result<(), Violation> {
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
        Ok(())
    }

    fn check_new_messages(&self) -> Result<(), Violation> {
        let mut requests = (0..KEYS).flat_map(|key| [PASS.count(key), TAKE.count(key)]);
        requests.try_for_each(|request| {
            let before = self.number(&request, 0)?;
            let after = self.number(&request, 1)?;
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
        let now = context.now;
        self.recovery.observe(now, event);
        match event {
            Event::Over => return self.check_backups(now),
            Event::ClientSent { client, .. } if client.number >= OPERATOR => {
                self.excuses.entry(now).or_default();
            }
            // It changes the layout of the agents.
            Event::ClientSent { client, .. } if client.number > 0 => self.recovery.disturb(now),
            _ => {}
        }
        let recent = self.excuses.iter_mut().rev();
        for (sent, cause) in recent.take_while(|(sent, _)| now <= **sent + BACKUP_TIME) {
            *cause = cause.or(self.recovery.why_not_recovered(*sent));
        }
        self.transcript.observe(context, event)
    }
}
