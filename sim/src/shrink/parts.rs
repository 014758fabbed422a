//! The ways in which the shrinker divides a plan into parts that it may remove.

use crate::framing::Splitter;
use crate::plan::{Change, Connects, DiskFault, Plan};
use crate::random::Choice;
use std::collections::{BTreeMap, BTreeSet};
use std::mem::discriminant;
use std::ops::Range;

/// Each part is a list of changes, by their indices in the plan.
pub(super) struct Parts(Vec<Vec<Piece>>);

#[derive(Clone, Debug)]
struct Piece {
    index: usize,
    /// The bytes of one request, or `None` for the whole change.
    request: Option<Range<usize>>,
}

const fn whole(index: usize) -> Piece {
    let request = None;
    Piece { index, request }
}

impl Parts {
    pub(super) fn lines(plan: &Plan) -> Self {
        Self((0..plan.events.len()).map(|at| vec![whole(at)]).collect())
    }

    /// Each line or frame that a client sends, even amid others.
    pub(super) fn requests(plan: &Plan) -> Self {
        let mut parts = Vec::new();
        for (index, event) in plan.events.iter().enumerate() {
            let Change::Say(_, bytes) = &event.change else {
                continue;
            };
            let mut start = 0;
            while start < bytes.len() {
                let length = Splitter::default().next_end(&bytes[start..]);
                let end = length.map_or(bytes.len(), |length| start + length);
                let request = Some(start..end);
                parts.push(vec![Piece { index, request }]);
                start = end;
            }
        }
        Self(parts)
    }

    /// The faults that begin at one moment, with their repairs.
    pub(super) fn rounds(plan: &Plan) -> Self {
        Self::faults(plan, |index| plan.events[index].at)
    }

    /// All faults of one kind, with their repairs.
    pub(super) fn kinds(plan: &Plan) -> Self {
        Self::faults(plan, |index| {
            let kind = discriminant(&plan.events[index].change);
            let mut all = plan.events.iter();
            all.position(|event| discriminant(&event.change) == kind)
        })
    }

    fn faults<K: Ord>(plan: &Plan, key: impl Fn(usize) -> K) -> Self {
        let events = &plan.events;
        let mut parts = BTreeMap::<_, Vec<_>>::new();
        let mut repairs = BTreeSet::new();
        for (index, event) in events.iter().enumerate() {
            let is_fault = event.change.client().is_none()
                && !matches!(event.change, Change::Start(_) | Change::Heal);
            if !is_fault || repairs.contains(&index) {
                continue;
            }
            let part = parts.entry(key(index)).or_default();
            part.push(whole(index));
            let mut later = index + 1..events.len();
            let Some(repair) = later.find(|at| is_repair(&event.change, &events[*at].change))
            else {
                continue;
            };
            repairs.insert(repair);
            part.push(whole(repair));
            if let Change::Start(host) = events[repair].change {
                // Its clients connect again.
                let together = later.take_while(|at| events[*at].at == events[repair].at);
                part.extend(together.map(whole).filter(|piece| {
                    matches!(events[piece.index].change, Change::Open(client, _) if client.host == host)
                }));
            }
        }
        Self(parts.into_values().collect())
    }

    pub(super) const fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn remove(&self, parts: Range<usize>, plan: &mut Plan) {
        let mut gone = BTreeSet::new();
        for Piece { index, request } in self.0[parts].iter().flatten().rev() {
            if let (Some(request), Change::Say(_, bytes)) =
                (request, &mut plan.events[*index].change)
            {
                bytes.drain(request.clone());
                if !bytes.is_empty() {
                    continue;
                }
            }
            gone.insert(*index);
        }
        remove_lines(plan, &gone);
    }

    /// Removes a third of the parts, all in a row.
    pub(super) fn remove_third(&self, plan: &mut Plan, choice: Choice) {
        let count = self.len().div_ceil(3);
        let start = choice.between(0, (self.len() - count) as u64) as usize;
        self.remove(start..start + count, plan);
    }

    /// Draws a word of some request, such as its key, and removes the requests that have it.
    pub(super) fn remove_alike(mut self, plan: &mut Plan, choice: Choice) {
        let words = |part: &[Piece]| -> Vec<&[u8]> {
            match (&part[0].request, &plan.events[part[0].index].change) {
                (Some(range), Change::Say(_, bytes)) => bytes[range.clone()]
                    .trim_ascii()
                    .split(u8::is_ascii_whitespace)
                    .collect(),
                _ => Vec::new(),
            }
        };
        let example = choice.on("request").pick(&self.0).map(|part| words(part));
        let word = choice
            .on("word")
            .pick(&example.unwrap_or_default())
            .copied();
        self.0
            .retain(|part| word.is_some_and(|word| words(part).contains(&word)));
        self.remove(0..self.len(), plan);
    }

    /// Replaces a round's repairs of links by a `heal` in place of the last one, if it has several.
    pub(super) fn heal(&self, round: usize, plan: &mut Plan) {
        let pieces = self.0.get(round).into_iter().flatten();
        let mut repairs: BTreeSet<_> = pieces.map(|piece| piece.index).collect();
        repairs.retain(|at| matches!(plan.events[*at].change, Change::Mend(_) | Change::Unclog(_)));
        if let Some(last) = repairs.pop_last().filter(|_| !repairs.is_empty()) {
            plan.events[last].change = Change::Heal;
            remove_lines(plan, &repairs);
        }
    }
}

fn remove_lines(plan: &mut Plan, gone: &BTreeSet<usize>) {
    let mut indices = 0..;
    plan.events
        .retain(|_| indices.next().is_some_and(|index| !gone.contains(&index)));
}

/// Returns whether `later` ends `fault`.
fn is_repair(fault: &Change, later: &Change) -> bool {
    use Change::{Clog, Cut, Disk, Kill, Lag, Mend, Pause, Resume, Start, Stop, Unclog};
    match (fault, later) {
        (Kill(one, _) | Stop(one), Start(other))
        | (Pause(one), Resume(other))
        | (Disk(one, DiskFault::Hang(true)), Disk(other, DiskFault::Hang(false))) => one == other,
        (Cut(one), Mend(other)) | (Clog(one), Unclog(other)) => one == other,
        (Change::Connects(one, _), Change::Connects(other, Connects::Work)) => one == other,
        (Lag(one, _), Lag(other, lag)) => one == other && lag.as_micros() == 0,
        _ => false,
    }
}
