//! What the messages `task` and `done` have in addition for a type whose handlers do no I/O.

use crate::effect::Effect;
use crate::fields::{Fields, Optional};
use crate::outcome::Failure;
use crate::task::{Origin, Task};
use alloc::vec::Vec;
use core::fmt;

const EARLY: &str = "early";
/// Begins a further call in a `task`, and its effects in a `done`.
pub const THEN: &str = "then";

/// All that an [`Assignment`](crate::Assignment) asks of a worker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch<'a> {
    /// The call that must be answered.
    pub first: Task<'a>,
    /// Whether that call is not in the log yet. It then has no further ones.
    pub is_early: bool,
    /// The entity's next calls. Their states are empty: each runs on what the previous one has left.
    pub further: Vec<Task<'a>>,
}

impl<'a> Batch<'a> {
    /// Parses the task of an [`Assignment`](crate::Assignment).
    pub fn parse(task: &'a str) -> Result<Self, Failure> {
        let mut fields = Fields::new(task);
        let first = Task::read(&mut fields)?;
        let mut word = fields.text();
        let is_early = word == EARLY;
        let mut further = Vec::new();
        while word == THEN {
            further.push(first.read_further(&mut fields)?);
            word = fields.text();
        }
        Ok(Self {
            first,
            is_early,
            further,
        })
    }

    /// Returns whether its server counts no failure of it, and tries its calls one by one.
    #[must_use]
    pub const fn is_tentative(&self) -> bool {
        self.is_early || !self.further.is_empty()
    }
}

impl fmt::Display for Batch<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.is_tentative() {
            return self.first.fmt(f);
        }
        self.first.write_to_state(f)?;
        write_after_state(&self.first, f)?;
        if self.is_early {
            write!(f, "\t{EARLY}")?;
        }
        for task in &self.further {
            let id = task.id;
            let time = task.time;
            let origin = task.origin.kind();
            write!(f, "\t{THEN}\t{id}\t{time}\t{origin}\t{}\t", task.invocation)?;
            write_after_state(task, f)?;
        }
        Ok(())
    }
}

/// Writes the fields from `RESULT` to `DATE`, even empty ones.
fn write_after_state(task: &Task<'_>, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    if let Origin::Callback(result) = task.origin {
        write!(f, "{result}")?;
    } else {
        f.write_str("\t")?;
    }
    let caller = task.lineage.caller;
    let trace = task.lineage.trace;
    write!(f, "\t{caller}\t{trace}\t{}", Optional(task.date))
}

/// The part of a `done` that belongs to one call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallEffects<'a> {
    /// The id of a further call, and empty for the first.
    pub id: &'a str,
    /// Its effects, which end it once.
    pub effects: Vec<Effect<'a>>,
    /// The `done` of a worker that would have stopped after this call.
    pub so_far: &'a str,
}

impl<'a> CallEffects<'a> {
    /// Parses the effects of a `done` call by call. It yields at least once, and ends after an error.
    pub fn parse_each(done: &'a str) -> impl Iterator<Item = Result<Self, Failure>> {
        let mut next = Some(("", Fields::new(done)));
        core::iter::from_fn(move || {
            let (id, mut fields) = next.take()?;
            Some(Effect::parse_call(&mut fields).map(|effects| {
                let rest = fields.rest();
                if fields.text() == THEN {
                    next = Some((fields.text(), fields));
                }
                let separator = usize::from(!rest.is_empty());
                Self {
                    id,
                    effects,
                    so_far: &done[..done.len() - rest.len() - separator],
                }
            }))
        })
    }
}

/// The effects of a client's call that has run before it was logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EarlyRun<'a> {
    /// A hash of the call and of all that its handler could see of its entity.
    pub basis: u64,
    /// The id that the handler was told.
    pub id: &'a str,
    /// The log time in milliseconds that it was told.
    pub time: u64,
    /// Its [effects](Effect::parse_all).
    pub effects: &'a str,
}

impl<'a> EarlyRun<'a> {
    pub(crate) fn parse(mut fields: Fields<'a>) -> Result<Self, Failure> {
        Ok(Self {
            basis: fields.number("basis")?,
            id: fields.name("a call's id")?,
            time: fields.number("time")?,
            effects: fields.rest(),
        })
    }
}

impl fmt::Display for EarlyRun<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            basis,
            id,
            time,
            effects,
        } = self;
        write!(f, "{basis}\t{id}\t{time}\t{effects}")
    }
}
