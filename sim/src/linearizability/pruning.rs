//! Analyses a model's transition table, so that the search can prune orders.

use super::search::Call;
use super::transitions::{Numbering, Row, Transitions};

/// What a call does in all states in which it gives its output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    /// It leaves the state unchanged.
    Read,
    /// It is possible in every state, and always leads to this one.
    Overwrite(usize),
    /// Anything else, or the effect is unknown.
    Update,
}

/// The calls that concern one state, each list in ascending order.
#[derive(Clone, Default)]
pub(super) struct StateFacts {
    /// The reads and updates that are possible in the state, with the next state if it differs.
    pub(super) users: Vec<(usize, Option<usize>)>,
    /// The answered calls that are possible in no other state.
    pub(super) dependents: Vec<usize>,
    /// The calls that can lead to the state from another.
    pub(super) producers: Vec<usize>,
}

pub(super) struct Facts {
    pub(super) effects: Vec<Effect>,
    /// Empty if the model has no table.
    pub(super) states: Vec<StateFacts>,
    classes: Vec<usize>,
}

impl Facts {
    /// Returns `None` if the steps of `transitions` exceed `limit`.
    pub(super) fn new(calls: &[Call], transitions: &mut Transitions, limit: u64) -> Option<Self> {
        let mut facts = Self {
            effects: vec![Effect::Update; calls.len()],
            states: Vec::new(),
            classes: Vec::new(),
        };
        let Some(table) = &transitions.table else {
            return Some(facts);
        };
        facts.states.resize(table.states, StateFacts::default());
        for (index, call) in calls.iter().enumerate() {
            let output = call.reply.map(|(_, output)| output);
            facts.effects[index] = match &table.rows[call.operation] {
                Row::Constant(to) if output.is_none_or(|output| output == to.output) => {
                    Effect::Overwrite(to.state)
                }
                // No state gives this output.
                Row::Constant(_) => Effect::Read,
                Row::Varying { is_read_only, .. } if *is_read_only && output.is_none() => {
                    Effect::Read
                }
                Row::Varying {
                    by_state,
                    by_output,
                    ..
                } => {
                    let below = |end| by_output.partition_point(|s| by_state[*s].output < end);
                    let possible = match output {
                        Some(output) => &by_output[below(output)..below(output + 1)],
                        None => by_output,
                    };
                    transitions.steps += possible.len() as u64;
                    facts.add(index, output.is_some(), possible, |from| {
                        by_state[from].state
                    })
                }
            };
            if let Effect::Overwrite(to) = facts.effects[index] {
                facts.states[to].producers.push(index);
            }
            if transitions.steps > limit {
                return None;
            }
        }
        let mut classes = Numbering::new();
        let states = facts.states.iter();
        facts.classes = states.map(|state| classes.number(&state.users)).collect();
        Some(facts)
    }

    /// Classifies a call by the states in which it is possible, and lists it under them unless it
    /// overwrites.
    fn add(
        &mut self,
        call: usize,
        is_answered: bool,
        possible: &[usize],
        next: impl Fn(usize) -> usize,
    ) -> Effect {
        if possible.len() == self.states.len() && possible.iter().all(|s| next(*s) == next(0)) {
            return Effect::Overwrite(next(0));
        }
        if let ([only], true) = (possible, is_answered) {
            self.states[*only].dependents.push(call);
        }
        let mut effect = Effect::Read;
        for &from in possible {
            let to = next(from);
            if to != from {
                effect = Effect::Update;
                self.states[from].users.push((call, Some(to)));
                if self.states[to].producers.last() != Some(&call) {
                    self.states[to].producers.push(call);
                }
            } else if is_answered {
                self.states[from].users.push((call, None));
            }
        }
        effect
    }

    /// Returns a number that is equal for states that no call can tell apart, such as all values
    /// that nobody has read.
    pub(super) fn class(&self, state: usize) -> usize {
        self.classes.get(state).copied().unwrap_or(state)
    }

    /// Returns whether another call could depend on the effect of this one.
    pub(super) fn is_observable(&self, call: usize) -> bool {
        match self.effects[call] {
            Effect::Read => false,
            Effect::Overwrite(state) => !self.states[state].users.is_empty(),
            Effect::Update => true,
        }
    }
}
