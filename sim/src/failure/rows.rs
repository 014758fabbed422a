//! Decides which records of a run belong on a report's timeline, and describes them.

use super::causes::{causes, earlier_answers, position};
use super::messages::{is_fragment, messages};
use super::traffic::{last_exchange, losses};
use crate::observer::Violation;
use crate::plan::Change;
use crate::trace::{Lane, Record, RecordKind, Recorder, Tag};
use crate::wire::is_binary;
use chatroom_machine::{Duration, Instant, Level, LinkNews};
use std::collections::{BTreeMap, BTreeSet};

/// A message that travels longer than this is shown with the time at which it was sent.
pub(super) const LATE: Duration = Duration::from_millis(50);

/// Why a row is on the timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Class {
    /// What the world has drawn from the seed.
    Settings,
    Marked,
    Fault,
    Client,
    /// A message or disk write that led to a marked event, or a write that was interrupted.
    Cause,
    /// A message of the last exchange in a run that ends without progress.
    Exchange,
    /// A message that never arrived.
    Loss,
    /// An event that a server would log.
    Notable,
    Routine,
    /// News about a link, from below the protocol.
    Link,
}

#[derive(Debug)]
pub(super) struct Row {
    pub(super) at: Instant,
    pub(super) class: Class,
    pub(super) actor: String,
    pub(super) text: String,
    /// The indices of the records that it shows.
    pub(super) records: Vec<usize>,
    /// Whether it is about something that the violation names.
    pub(super) is_named: bool,
    /// For an event or a message: its kind if it has one, and its text without our additions.
    pub(super) content: Option<(&'static str, String)>,
}

impl Row {
    fn new(at: Instant, class: Class, actor: impl ToString, text: String) -> Self {
        Self {
            at,
            class,
            actor: actor.to_string(),
            text,
            records: Vec::new(),
            is_named: false,
            content: None,
        }
    }

    pub(super) fn of(records: &[Record], index: usize, class: Class, text: String) -> Self {
        let record = &records[index];
        Self {
            records: vec![index],
            ..Self::new(record.at, class, actor(record), text)
        }
    }

    pub(super) fn about(self, kind: &'static str, text: &str) -> Self {
        let content = Some((kind, text.to_owned()));
        Self { content, ..self }
    }
}

/// Returns the rows of a run in chronological order.
pub(super) fn rows(recorder: &Recorder, violation: &Violation) -> Vec<Row> {
    let records = &recorder.records;
    let is_narrated = !recorder.narration.is_empty();
    // The checker of a narrated run judges the narrated events, which have no steps.
    let steps = violation.events.iter().filter(|_| !is_narrated);
    let marked: BTreeSet<_> = steps.filter_map(|step| position(records, *step)).collect();
    let messages = messages(recorder);
    let mut all_causes: BTreeSet<_> = marked.iter().flat_map(|at| causes(records, *at)).collect();
    let answers: Vec<_> = all_causes
        .iter()
        .flat_map(|at| earlier_answers(records, *at))
        .collect();
    all_causes.extend(answers);
    let mut reader = Reader {
        recorder,
        is_narrated,
        messages,
        causes: all_causes,
        marked: &marked,
        fragments: marked
            .iter()
            .filter_map(|at| causes(records, *at).next())
            .filter(|at| is_fragment(recorder, *at))
            .collect(),
        connected: BTreeSet::new(),
        suspicious: BTreeSet::new(),
        has_faults: false,
    };
    let settings = recorder.settings.iter().map(|text| format!("draws {text}"));
    let settings = settings.map(|text| Row::new(Instant::ZERO, Class::Settings, "seed", text));
    let mut rows: Vec<_> = settings.collect();
    for (index, record) in records.iter().enumerate() {
        let mut class = reader.classify(index);
        // All that the guilty handler has done belongs to the violation.
        if let Some(&last) = marked.last().filter(|last| **last < index)
            && (records[last].lane, records[last].at) == (record.lane, record.at)
        {
            class = match record.kind {
                RecordKind::Event => class.map(|_| Class::Marked),
                RecordKind::Sent if reader.messages.contains_key(&index) => Some(Class::Cause),
                RecordKind::Storing => Some(Class::Cause),
                _ => class,
            };
        }
        if let Some(class) = marked.contains(&index).then_some(Class::Marked).or(class) {
            let row = Row::of(records, index, class, reader.describe(index));
            rows.push(match recorder.tags.get(&index) {
                Some(Tag::Event { kind, .. }) if class != Class::Marked => {
                    row.about(kind, &record.text)
                }
                Some(_) | None => row,
            });
        }
        // The change that kills a host comes just before its end.
        let unsynced = index
            .checked_sub(1)
            .and_then(|change| recorder.unsynced.get(&change));
        for text in unsynced.into_iter().flatten() {
            let text = format!("dies before it has synced {text}");
            rows.push(Row::of(records, index, Class::Cause, text));
        }
    }
    if marked
        .last()
        .is_some_and(|at| records[*at].kind == RecordKind::Over)
    {
        let exchange = last_exchange(recorder);
        let reads: BTreeSet<_> = exchange.iter().map(|row| row.records[0]).collect();
        rows.retain(|row| row.class != Class::Cause || !reads.contains(&row.records[0]));
        rows.extend(exchange);
    }
    if !is_narrated {
        rows.extend(losses(recorder));
    }
    for (at, actor, text) in &recorder.narration {
        let is_fault = *actor == Lane::Plan.to_string();
        let class = if is_fault {
            Class::Fault
        } else {
            Class::Client
        };
        rows.push(Row::new(*at, class, actor, text.clone()));
    }
    rows.sort_by_key(|row| {
        let record = row.records.first().copied().unwrap_or(usize::MAX);
        (row.class != Class::Settings, row.at, record)
    });
    if marked.is_empty() {
        let times = records
            .last()
            .map(|record| record.at)
            .max(rows.last().map(|row| row.at));
        let text = "finds the violation".to_owned();
        rows.push(Row::new(
            times.unwrap_or(Instant::ZERO),
            Class::Marked,
            "checker",
            text,
        ));
    }
    rows
}

struct Reader<'a> {
    recorder: &'a Recorder,
    is_narrated: bool,
    messages: BTreeMap<usize, Vec<String>>,
    causes: BTreeSet<usize>,
    marked: &'a BTreeSet<usize>,
    /// The reads that split a line and directly caused a marked event, which may be a framing bug.
    fragments: BTreeSet<usize>,
    /// The links on which a client has sent something.
    connected: BTreeSet<Option<u64>>,
    /// The incarnations that have seen a peer go down.
    suspicious: BTreeSet<(Lane, Option<u32>)>,
    /// Whether a `heal` may have something to repair.
    has_faults: bool,
}

impl Reader<'_> {
    /// Returns `None` for a record that is noise. Must see all records in order.
    fn classify(&mut self, index: usize) -> Option<Class> {
        let record = &self.recorder.records[index];
        let has_message = self.messages.contains_key(&index);
        let is_cause = self.causes.contains(&index);
        let (class, is_shown) = match (record.lane, record.kind) {
            (Lane::Plan, _) => (Class::Fault, self.is_fault(index)),
            (Lane::Client(_), _) if self.is_narrated => return None,
            (Lane::Client(_), RecordKind::Sent | RecordKind::Received) => {
                self.connected.insert(record.link);
                (Class::Client, has_message)
            }
            (Lane::Client(_), _) => (Class::Link, self.connected.remove(&record.link)),
            (_, RecordKind::Event) => return self.classify_event(index),
            (_, RecordKind::Crashed | RecordKind::Done | RecordKind::DiskFailed) => {
                (Class::Fault, true)
            }
            // A `heal` does not say whom it resumes.
            (_, RecordKind::Resumed) => {
                let previous = self.recorder.records[..index].last();
                let change = previous.and_then(|previous| previous.change.as_ref());
                (Class::Fault, !matches!(change, Some(Change::Resume(_))))
            }
            (_, RecordKind::Received) if self.fragments.contains(&index) => (Class::Cause, true),
            (_, RecordKind::Received) => {
                let is_from_server = matches!(record.peer, Some(Lane::Host(_)));
                (Class::Cause, is_cause && has_message && is_from_server)
            }
            (_, RecordKind::Storing) => {
                let mut marked = self.marked.iter().map(|at| &self.recorder.records[*at]);
                let is_beside_mark = marked.any(|mark| {
                    (mark.kind, mark.lane, mark.at) == (RecordKind::Sent, record.lane, record.at)
                });
                let is_lost = self.end_of_write(index).is_some_and(|end| {
                    matches!(end.kind, RecordKind::Crashed | RecordKind::Failed)
                });
                (Class::Cause, is_beside_mark || is_lost)
            }
            (_, RecordKind::Stored) => (Class::Cause, is_cause),
            (_, RecordKind::Recovered) => {
                let tag = self.recorder.tags.get(&index);
                (Class::Routine, matches!(tag, Some(Tag::Recovery)))
            }
            _ => return None,
        };
        is_shown.then_some(class)
    }

    /// Returns whether a record of the plan is a fault, or a repair that has something to repair.
    fn is_fault(&mut self, index: usize) -> bool {
        let records = &self.recorder.records;
        let leads_to = |kind| records.get(index + 1).is_some_and(|next| next.kind == kind);
        match &records[index].change {
            None | Some(Change::Open(..) | Change::Say(..) | Change::Leave(_)) => false,
            Some(Change::Start(_)) => leads_to(RecordKind::Started),
            Some(Change::Kill(..)) => leads_to(RecordKind::Killed),
            Some(Change::Heal) => std::mem::take(&mut self.has_faults),
            Some(_) => {
                self.has_faults = true;
                true
            }
        }
    }

    fn classify_event(&mut self, index: usize) -> Option<Class> {
        let record = &self.recorder.records[index];
        let who = (record.lane, record.incarnation);
        let Tag::Event { level, news, .. } = *self.recorder.tags.get(&index)? else {
            return None;
        };
        match (news, level) {
            (_, Level::Warn) | (None, Level::Info) => Some(Class::Notable),
            (None, Level::Debug) => Some(Class::Routine),
            (Some(LinkNews::Up), _) => self.suspicious.contains(&who).then_some(Class::Link),
            (Some(LinkNews::Down), _) => {
                self.suspicious.insert(who);
                Some(Class::Link)
            }
            (Some(_), _) => None,
        }
    }

    /// Returns the sync or the crash that ends a write.
    fn end_of_write(&self, index: usize) -> Option<&Record> {
        let (write, later) = self.recorder.records[index..].split_first()?;
        // After a gap in the recording, a sync may be that of another write.
        let later = later.iter().zip(write.step + 1..);
        let mut later = later.map_while(|(record, step)| (record.step == step).then_some(record));
        later.find(|record| {
            (record.lane, record.incarnation) == (write.lane, write.incarnation)
                && matches!(
                    record.kind,
                    RecordKind::Stored
                        | RecordKind::Killed
                        | RecordKind::Crashed
                        | RecordKind::Failed
                )
        })
    }

    fn describe(&self, index: usize) -> String {
        let records = &self.recorder.records;
        let record = &records[index];
        let text = match (
            self.messages.get(&index),
            self.recorder.payloads.get(&index),
        ) {
            (Some(messages), _) => messages.join(" | "),
            (None, Some(bytes)) if is_binary(bytes) => {
                format!("{} bytes of binary data", bytes.len())
            }
            (None, _) => record.text.clone(),
        };
        let peer = peer(record);
        match (record.lane, record.kind) {
            (Lane::Client(_), RecordKind::Sent) => format!("sends: {text}"),
            (Lane::Client(_), RecordKind::Received) => format!("gets: {text}"),
            (Lane::Client(_), RecordKind::Finished | RecordKind::Broken) => {
                "loses its connection".to_owned()
            }
            (_, RecordKind::Received) if self.fragments.contains(&index) => {
                format!("from {peer}, a read that splits a line: {}", record.text)
            }
            (_, RecordKind::Sent) => format!("to {peer}: {text}"),
            (_, RecordKind::Received) => arrival(records, index, &text),
            (_, RecordKind::Storing) => match self.end_of_write(index) {
                Some(end) if end.kind == RecordKind::Stored => {
                    format!("storing {text} (synced at {})", end.at)
                }
                Some(_) => {
                    format!("storing {text} (the server exits before the sync)")
                }
                None => format!("storing {text}"),
            },
            (_, RecordKind::DiskFailed) => format!("exits: {text}"),
            (_, RecordKind::Resumed) => "resumes".to_owned(),
            (Lane::Plan | Lane::Client(_), _)
            | (
                _,
                RecordKind::Event | RecordKind::Killed | RecordKind::Crashed | RecordKind::Done,
            ) => text,
            (_, kind) => format!("{kind} {text}"),
        }
    }
}

/// Describes a server's read of a message.
pub(super) fn arrival(records: &[Record], index: usize, message: &str) -> String {
    let read = &records[index];
    let sent = read.from.last().and_then(|step| position(records, *step));
    match sent.map(|sent| records[sent].at) {
        Some(at) if read.at.since(at) > LATE => {
            format!("from {}, sent at {at}: {message}", peer(read))
        }
        Some(_) | None => format!("from {}: {message}", peer(read)),
    }
}

fn peer(record: &Record) -> String {
    record
        .peer
        .map_or_else(|| "a peer".to_owned(), |peer| peer.to_string())
}

fn actor(record: &Record) -> String {
    match record.incarnation {
        Some(number) => format!("{}.{number}", record.lane),
        None => record.lane.to_string(),
    }
}
