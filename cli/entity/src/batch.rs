//! Runs a batch of calls in sequence, each as if the earlier calls had committed.
//!
//! Each call is an ordinary run, except that its [`Source`] overlays the earlier calls' changes on
//! the server's responses. Where that would be expensive or incorrect, the read fails. The call
//! then asks for a retry, and the batch ends before that call.

use crate::reader::Source;
use crate::task::{self, Ending, Failure, Registry};
use crate::testing::mocks::Mocks;
use crate::worker::link::Link;
use crate::{Error, Result};
use chatroom_entity_protocol::limits::MAX_REPORT;
use chatroom_entity_protocol::read::{Direction, Items, Read};
use chatroom_entity_protocol::{
    Assignment, Batch, Code, Effect, Fields, FromWorker, Outcome, THEN, Task,
};
use std::collections::BTreeMap;
use std::ops::Bound::{self, Included};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// After this long, a batch begins no further call, except in a test.
const MAX_TIME: Duration = Duration::from_millis(10);
/// The most further reads that one read may cost, to learn whether the keys that earlier calls have
/// changed are new.
const MAX_PROBES: usize = 16;

/// Runs a task, and returns the `done` or `again` message with the failures of its calls.
///
/// # Errors
/// The task is malformed.
pub(crate) fn answer(
    assignment: Assignment<&str>,
    registry: &Registry,
    link: &Arc<Link>,
    mut mocks: Option<&mut Mocks>,
) -> Result<(String, Vec<Failure>)> {
    let Batch { first, further, .. } = Batch::parse(assignment.task)
        .map_err(|failure| Error::failed(format!("a task has the {}", failure.reason)))?;
    let is_test = mocks.is_some();
    let mut failures = Vec::new();
    let mut run = |task: &Task<'_>, source| {
        let (ending, failure) = task::attempt(task, registry, link, source, mocks.as_deref_mut());
        failures.extend(failure);
        ending
    };
    let entity_type = registry.types.get(first.entity_type);
    let ending = if further.is_empty() || entity_type.is_none_or(|declared| declared.io) {
        run(&first, link.clone())
    } else {
        let deadline = (!is_test).then(|| Instant::now() + MAX_TIME);
        run_all(&first, &further, link.clone(), deadline, run)
    };
    let task = assignment.id;
    let answer = match &ending {
        Ending::Done(effects) => FromWorker::Done { task, effects },
        Ending::Again(reason) => FromWorker::Again { task, reason },
    };
    Ok((answer.to_string(), failures))
}

fn run_all(
    first: &Task<'_>,
    further: &[Task<'_>],
    server: Arc<dyn Source>,
    deadline: Option<Instant>,
    mut run: impl FnMut(&Task<'_>, Arc<dyn Source>) -> Ending,
) -> Ending {
    let view = Arc::new(View(Mutex::new(Earlier::new(server))));
    let mut done = match run(first, view.clone()) {
        Ending::Done(effects) => effects,
        again @ Ending::Again(_) => return again,
    };
    let mut state = first.state.to_owned();
    // Where the effects of the last call begin.
    let mut last = 0;
    for call in further {
        let is_deleted = view.lock().note(&done[last..], &mut state);
        if is_deleted || deadline.is_some_and(|deadline| Instant::now() >= deadline) {
            break;
        }
        let task = Task {
            state: &state,
            ..*call
        };
        let Ending::Done(effects) = run(&task, view.clone()) else {
            break;
        };
        let parts = ["\t", THEN, "\t", call.id, "\t", &effects];
        if done.len() + parts.iter().map(|part| part.len()).sum::<usize>() > MAX_REPORT {
            break;
        }
        done.extend(parts);
        last = done.len() - effects.len();
    }
    Ending::Done(done)
}

/// An entity as the calls so far have left it.
struct View(Mutex<Earlier>);

impl View {
    fn lock(&self) -> MutexGuard<'_, Earlier> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Source for View {
    fn read(&self, read: Read<'_>) -> String {
        self.lock().read(read).unwrap_or_else(|| {
            let reason = "the earlier calls of its batch must commit first";
            Outcome::Error(Code::Unavailable, reason).to_string()
        })
    }
}

struct Earlier {
    committed: Committed,
    maps: BTreeMap<String, Changes>,
    has_events: bool,
}

#[derive(Default)]
struct Changes {
    is_cleared: bool,
    /// A removed item has no value.
    items: BTreeMap<String, Option<String>>,
}

/// Asks the server each question once.
struct Committed {
    server: Arc<dyn Source>,
    answers: BTreeMap<String, String>,
}

impl Committed {
    fn read(&mut self, read: Read<'_>) -> &str {
        let answer = self.answers.entry(read.to_string());
        answer.or_insert_with(|| self.server.read(read))
    }

    /// Returns how many of these keys a map has.
    fn count(&mut self, map: &str, keys: &[&str]) -> Option<usize> {
        let probes = keys.iter().map(|key| Read::Items {
            map,
            from: Included(key),
            to: Included(key),
            direction: Direction::Ascending,
            limit: 1,
        });
        let is_new = |probe: &Read<'_>| !self.answers.contains_key(&probe.to_string());
        if probes.clone().filter(is_new).count() > MAX_PROBES {
            return None;
        }
        let found = probes.map(|probe| Some(parse(self.read(probe))?.page.len()));
        found.sum()
    }
}

fn parse(answer: &str) -> Option<Items<'_>> {
    match Outcome::parse(answer).ok()? {
        Outcome::Ok(fields) => Items::parse(fields).ok(),
        Outcome::Error(..) => None,
    }
}

impl Earlier {
    fn new(server: Arc<dyn Source>) -> Self {
        let answers = BTreeMap::new();
        Self {
            committed: Committed { server, answers },
            maps: BTreeMap::new(),
            has_events: false,
        }
    }

    /// Takes in the effects of a call, and returns whether it has deleted the entity.
    fn note(&mut self, effects: &str, state: &mut String) -> bool {
        let mut fields = Fields::new(effects);
        while !fields.is_empty() {
            match Effect::parse(&mut fields) {
                Ok(Effect::State(new)) => new.clone_into(state),
                Ok(Effect::Put { map, key, value }) => self.change(map, key, Some(value)),
                Ok(Effect::Remove { map, key }) => self.change(map, key, None),
                Ok(Effect::Clear(map)) => {
                    let changes = self.maps.entry(map.to_owned()).or_default();
                    changes.is_cleared = true;
                    changes.items.clear();
                }
                Ok(Effect::Event(_)) => self.has_events = true,
                // The server would fail a call with a malformed effect, so nothing may build on it.
                Ok(Effect::Delete) | Err(_) => return true,
                Ok(_) => {}
            }
        }
        false
    }

    fn change(&mut self, map: &str, key: &str, value: Option<&str>) {
        let changes = self.maps.entry(map.to_owned()).or_default();
        let value = value.map(str::to_owned);
        changes.items.insert(key.to_owned(), value);
    }

    /// Returns `None` if only the server can answer, once the earlier calls have committed.
    fn read(&mut self, read: Read<'_>) -> Option<String> {
        let Read::Items {
            map,
            from,
            to,
            direction,
            limit,
        } = read
        else {
            return (!self.has_events).then(|| self.committed.read(read).to_owned());
        };
        let Some(changes) = self.maps.get(map) else {
            return Some(self.committed.read(read).to_owned());
        };
        let changed = changes.items.range::<str, _>((from, to));
        let changed: BTreeMap<_, _> = changed
            .map(|(key, value)| (&**key, value.as_deref()))
            .collect();
        let answer;
        let Items { count, page } = if changes.is_cleared || is_one_of(from, to, &changed) {
            let page = Vec::new();
            Items { count: 0, page }
        } else {
            answer = self.committed.read(read).to_owned();
            parse(&answer)?
        };
        let is_last_page = page.len() as u64 >= count;
        let last_read = page.last().map(|(key, _)| *key);
        let mut merged: BTreeMap<_, _> = page
            .into_iter()
            .map(|(key, value)| (key, Some(value)))
            .collect();
        let unread: Vec<_> = changed
            .keys()
            .copied()
            .filter(|key| !merged.contains_key(key))
            .collect();
        let mut replaced = changed.len() - unread.len();
        if !is_last_page {
            replaced += self.committed.count(map, &unread)?;
        }
        let count =
            (count + changed.values().flatten().count() as u64).checked_sub(replaced as u64)?;
        merged.extend(changed);
        let mut merged: Vec<_> = merged.into_iter().collect();
        if direction == Direction::Descending {
            merged.reverse();
        }
        if !is_last_page {
            // Items that have not been read may lie between the page and a changed key beyond it.
            let last = merged.iter().position(|(key, _)| Some(*key) == last_read);
            merged.truncate(last.map_or(0, |last| last + 1));
        }
        let present = merged
            .into_iter()
            .filter_map(|(key, value)| Some((key, value?)));
        let page: Vec<_> = present.take(limit as usize).collect();
        (count == 0 || limit == 0 || !page.is_empty()).then(|| Items { count, page }.encode())
    }
}

/// Returns whether a range is a single key that has been changed.
fn is_one_of(from: Bound<&str>, to: Bound<&str>, changed: &BTreeMap<&str, Option<&str>>) -> bool {
    from == to && matches!(from, Included(key) if changed.contains_key(key))
}
