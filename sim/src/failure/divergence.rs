//! Finds the first event in which two runs of one plan differ.

use super::record;
use crate::plan::Plan;
use crate::subject::AnySubject;
use crate::trace::Recorder;

/// How many runs are compared with the first.
const ATTEMPTS: usize = 10;

/// Returns a sentence that says where.
pub(super) fn find(subject: &dyn AnySubject, plan: &Plan) -> String {
    let verdict = subject.verdict(plan).unwrap_or_default();
    let mut runs = (0..=ATTEMPTS).filter_map(|_| Some(record(subject, plan, &verdict).ok()?.0));
    let first = runs.next().unwrap_or_default();
    runs.find_map(|other| compare(&first, &other)).unwrap_or_else(|| {
        format!(
            "{ATTEMPTS} further runs had the same events and messages, so the difference is rare, or \
             in state that the servers do not show."
        )
    })
}

fn compare(one: &Recorder, other: &Recorder) -> Option<String> {
    // The description of equal bytes may differ, if a message has a hash map.
    fn essence(run: &Recorder, index: usize) -> Option<impl PartialEq> {
        let record = run.records.get(index)?;
        let payload = run.payloads.get(&index).map(|bytes| &**bytes);
        let content = payload.unwrap_or(record.text.as_bytes());
        Some((record.at, record.lane, record.kind, record.peer, content))
    }
    let length = one.records.len().max(other.records.len());
    let index = (0..length).find(|index| essence(one, *index) != essence(other, *index))?;
    let step = one.records.get(index).or(other.records.get(index))?.step;
    let [one, other] = [one, other].map(|run| match run.records.get(index) {
        Some(record) => {
            let peer = record
                .peer
                .map(|peer| format!(" ({peer})"))
                .unwrap_or_default();
            format!(
                "{} {} {}{peer}: {}",
                record.at, record.lane, record.kind, record.text
            )
        }
        None => "the run has ended".to_owned(),
    });
    Some(format!(
        "Two runs diverge at event {step}:\n  one:   {one}\n  other: {other}"
    ))
}
