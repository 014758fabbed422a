//! Remembers the latest runs that this server's supervisors have ended, for people to look at.
//!
//! Every call passes through here, so a run is one string, and its trace is derived when it is read.

use super::request::EntityRequest;
use super::server::{Server, Shard};
use crate::agent::BucketAddress;
use crate::entities::traces::{span_of, trace_of};
use crate::reply::Reply;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_entity_protocol::activity::Recent;
use chatroom_entity_protocol::job::Ending;
use chatroom_entity_protocol::limits::LEASE;
use chatroom_entity_protocol::reply::OK;
use chatroom_entity_protocol::{
    Code, Effect, EffectKind, Fields, Operation, Outcome, Report, ReportKind, Task, Ticket,
};
use chatroom_machine::Instant;

/// The size in bytes of all remembered runs.
const MAX_BYTES: usize = 2 << 20;
/// How many runs a reply has.
const MAX_RUNS: usize = 200;
/// How many bytes are kept of a reason.
const MAX_REASON: usize = 200;

#[derive(Debug, Default)]
pub(super) struct RecentRuns {
    /// Oldest first.
    runs: VecDeque<Ended>,
    bytes: usize,
    /// The runs whose reports are on their way through the log, by request number.
    logging: BTreeMap<u64, Vec<Ended>>,
    /// When each attempt of a background task was first held through this server, and when last.
    attempts: BTreeMap<(BucketAddress, Ticket), (Instant, Instant)>,
    /// A supervisor's date, and when it has told it.
    date: Option<(u64, Instant)>,
}

/// How a run has ended.
#[derive(Clone, Copy)]
pub(super) struct Verdict<'a> {
    code: &'a str,
    reason: &'a str,
    /// The text of its effect `trace`.
    trace: &'a str,
}

impl<'a> Verdict<'a> {
    fn new(code: &'a str, reason: &'a str) -> Self {
        let mut characters = reason.char_indices();
        let end = characters.find(|(at, next)| *at >= MAX_REASON || next.is_control());
        Self {
            code,
            reason: &reason[..end.map_or(reason.len(), |(at, _)| at)],
            trace: "",
        }
    }

    pub(super) fn of_result(result: Outcome<'a>) -> Self {
        match result {
            Outcome::Ok(_) => Self::new(OK, ""),
            Outcome::Error(code, reason) => Self::new(code.name(), reason),
        }
    }

    pub(super) fn of_report(report: Report<'a>) -> Self {
        let Report::Done { effects } = report else {
            return Self::new(report.kind().name(), report.rest());
        };
        Self::of_effects(&Effect::parse_all(effects).unwrap_or_default())
    }

    pub(super) fn of_effects(effects: &[Effect<'a>]) -> Self {
        let mut verdict = Self::new(EffectKind::Defer.name(), "");
        let mut trace = "";
        for effect in effects {
            if let Effect::Return(result) = *effect {
                verdict = Self::of_result(result);
            } else if let Effect::Trace(own) = *effect {
                trace = own;
            }
        }
        Self { trace, ..verdict }
    }

    pub(super) fn of_full_shard() -> Self {
        Self::new(Code::Full.name(), "the shard has no room for its effects")
    }

    fn of_ending(ending: Ending<'a>) -> Self {
        match ending {
            Ending::Result(result) => Self::of_result(result),
            Ending::Again(reason) => Self::new(ReportKind::Again.name(), reason),
            Ending::Crashed(reason) => Self::new(ReportKind::Crashed.name(), reason),
        }
    }
}

#[derive(Debug)]
pub(super) struct Ended {
    began: Instant,
    ended: Instant,
    /// Its texts, with tabs between them.
    fields: String,
}

impl Ended {
    pub(super) fn new(
        task: &Task<'_>,
        began: Instant,
        ended: Instant,
        verdict: Verdict<'_>,
    ) -> Self {
        let fields = [
            task.entity_type,
            task.key,
            task.id,
            task.lineage.trace,
            task.origin.kind().name(),
            task.invocation.handler,
            verdict.code,
            verdict.reason,
            task.lineage.caller,
            verdict.trace,
        ];
        Self {
            began,
            ended,
            fields: fields.join("\t"),
        }
    }

    const fn size(&self) -> usize {
        size_of::<Self>() + self.fields.len()
    }

    /// Empty arguments match all.
    fn matches(&self, entity_type: &str, key: &str, trace_id: &str) -> bool {
        let mut fields = Fields::new(&self.fields);
        let [own_type, own_key, id, given] = core::array::from_fn(|_| fields.text());
        (entity_type.is_empty() || entity_type == own_type)
            && (key.is_empty() || key == own_key)
            && (trace_id.is_empty() || trace_of(id, given).split('-').nth(1) == Some(trace_id))
    }

    fn append_to(&self, result: &mut String, date: Option<(u64, Instant)>) {
        let mut fields = Fields::new(&self.fields);
        let [entity_type, key, id, given] = core::array::from_fn(|_| fields.text());
        let millis = |instant: Instant| instant.as_micros() / 1_000;
        let run = Recent {
            date: date.map_or(0, |(date, told)| {
                let later = date.saturating_add(millis(self.began));
                later.saturating_sub(millis(told))
            }),
            duration: millis(self.ended) - millis(self.began),
            entity_type,
            key,
            origin: fields.text(),
            handler: fields.text(),
            code: fields.text(),
            reason: fields.text(),
            caller: fields.text(),
            trace: &trace_of(id, given),
            span: &span_of(id, Some(fields.text())),
        };
        run.append_to(result);
    }
}

impl RecentRuns {
    pub(super) const fn note_date(&mut self, date: u64, now: Instant) {
        self.date = Some((date, now));
    }

    /// Follows the attempts of background tasks through the logged request `number`. Only a server
    /// with a replica of their shard can tell what they are.
    pub(super) fn note_request(
        &mut self,
        now: Instant,
        server: &impl Server,
        request: &EntityRequest<'_>,
        (number, address): (u64, BucketAddress),
    ) {
        if let Operation::Hold(hold) = request.operation {
            for number in hold.tickets.numbers() {
                let epoch = hold.epoch;
                let attempt = self.attempts.entry((address, Ticket { epoch, number }));
                attempt.or_insert((now, now)).1 = now;
            }
        } else if let Operation::End(lease, ending) = request.operation
            && let Some((began, _)) = self.attempts.remove(&(address, lease.ticket))
            && let Some(Shard {
                agent, entities, ..
            }) = server.local_shard(address)
            && let Some(task) =
                entities.background_task_task(&agent.name, request.key, lease.ticket)
        {
            let run = Ended::new(&task, began, now, Verdict::of_ending(ending));
            self.begin_logging(number, [run].into());
        }
    }

    pub(super) fn sweep(&mut self, now: Instant) {
        self.attempts
            .retain(|_, (_, held)| u128::from(now.since(*held).as_micros()) < LEASE.as_micros());
    }

    /// Notes runs that count once the log has taken the request `number`.
    pub(super) fn begin_logging(&mut self, number: u64, runs: Vec<Ended>) {
        self.logging.insert(number, runs);
    }

    pub(super) fn end_logging(&mut self, number: u64, reply: &Reply) {
        if let Some(runs) = self.logging.remove(&number)
            && matches!(reply, Reply::Text(Some(_)))
        {
            for run in runs {
                self.add(run);
            }
        }
    }

    pub(super) fn add(&mut self, run: Ended) {
        self.bytes += run.size();
        self.runs.push_back(run);
        while self.bytes > MAX_BYTES
            && let Some(oldest) = self.runs.pop_front()
        {
            self.bytes -= oldest.size();
        }
    }

    pub(super) fn clear(&mut self) {
        self.runs.clear();
        self.bytes = 0;
    }

    /// Returns the reply to the request `recent`.
    pub(super) fn list(&self, entity_type: &str, key: &str, trace_id: &str) -> String {
        let runs = self.runs.iter().rev();
        let runs = runs.filter(|run| run.matches(entity_type, key, trace_id));
        let mut result = String::from(OK);
        for run in runs.take(MAX_RUNS) {
            run.append_to(&mut result, self.date);
        }
        result
    }
}
