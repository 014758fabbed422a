//! Tells the reads of the user's workload from its writes, and picks those of one key for a small run.

use crate::simulation::Request;
use chatroom_sim::linearizability::{Linearizability, Model};
use chatroom_sim::random::Choice;

/// How many requests show the model's states.
const SAMPLE: u64 = 256;
/// How many requests are drawn in search of a suitable one. That is enough for a hundred keys.
const DRAWS: u64 = 1_000;
/// How many of them have the same id. A workload may derive its operation or its key from that.
const DRAWS_PER_ID: u64 = 16;

/// Returns the key of a request and whether it only reads, or `None` if it is no operation.
type Classifier<'a> = Box<dyn Fn(&str) -> Option<(String, bool)> + 'a>;

/// A [`Linearizability`] without the type of its model.
pub(crate) trait Classify: Send + Sync {
    fn learn(&self, sample: &[String]) -> Classifier<'_>;
}

impl<M: Model> Classify for Linearizability<M> {
    fn learn(&self, sample: &[String]) -> Classifier<'_> {
        Box::new(self.classifier(sample))
    }
}

pub(crate) struct Conflicts<'a> {
    workload: Request,
    classify: Classifier<'a>,
    key: Option<String>,
    /// Whether the sample has a read. A queue has none.
    has_reads: bool,
}

impl<'a> Conflicts<'a> {
    pub(crate) fn new(model: &'a dyn Classify, workload: Request, choice: Choice) -> Self {
        let sample: Vec<_> = (1..=SAMPLE).map(|id| workload(id, choice.at(id))).collect();
        let classify = model.learn(&sample);
        let accesses: Vec<_> = sample.iter().filter_map(|line| classify(line)).collect();
        let read = accesses.iter().find(|(_, is_read)| *is_read);
        Self {
            workload,
            // A key has reads only if the sample has written it too.
            key: read.or(accesses.first()).map(|(key, _)| key.clone()),
            has_reads: read.is_some(),
            classify,
        }
    }

    /// Returns whether a request is a write that a read could replace.
    pub(crate) fn is_write(&self, line: &str) -> bool {
        self.has_reads && matches!((self.classify)(line), Some((_, false)))
    }

    /// Returns a read or a write of the key. If the workload has none, then at least a
    /// read is not replaced by a write.
    pub(crate) fn request(
        &self,
        new_id: impl Fn() -> u64,
        is_read: bool,
        choice: Choice,
    ) -> String {
        let is_read = is_read && self.has_reads;
        let mut second_best = None;
        let mut id = 0;
        for draw in 0..DRAWS {
            if draw % DRAWS_PER_ID == 0 {
                id = new_id();
            }
            let line = (self.workload)(id, choice.at(draw));
            match (self.classify)(&line) {
                Some((key, reads)) if reads == is_read && Some(&key) == self.key.as_ref() => {
                    return line;
                }
                Some((_, reads)) if reads == is_read => second_best = Some(line),
                Some(_) | None => {}
            }
        }
        second_best.unwrap_or_else(|| (self.workload)(id, choice))
    }
}
