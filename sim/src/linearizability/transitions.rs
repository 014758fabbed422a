//! Runs a model on numbered states, operations and outputs, so that the search compares only
//! integers and is compiled once for all models.

use super::Model;
use std::collections::HashMap;
use std::hash::Hash;
use std::rc::Rc;

/// The number of the initial state.
pub(super) const INITIAL: usize = 0;
/// In how many states an operation must have the same result before it is guessed to be constant.
const PROBES: usize = 3;
/// The steps charged for an entry of the table, and for a result outside it, which may store a new
/// state. With these, the budget bounds memory as well as time.
const ENTRY_STEPS: u64 = 8;
const STATE_STEPS: u64 = 64;

/// Numbers distinct values from 0.
pub(super) struct Numbering<T> {
    numbers: HashMap<Rc<T>, usize>,
    values: Vec<Rc<T>>,
}

impl<T: Eq + Hash> Numbering<T> {
    pub(super) fn new() -> Self {
        Self {
            numbers: HashMap::new(),
            values: Vec::new(),
        }
    }

    pub(super) fn number(&mut self, value: T) -> usize {
        let entry = self.numbers.entry(Rc::new(value));
        *entry.or_insert_with_key(|value| {
            self.values.push(Rc::clone(value));
            self.values.len() - 1
        })
    }

    pub(super) const fn len(&self) -> usize {
        self.values.len()
    }
}

/// The result of an operation: the next state and the output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Transition {
    pub(super) state: usize,
    pub(super) output: usize,
}

trait ErasedModel {
    fn apply(&mut self, operation: usize, state: usize) -> Transition;
    /// Like `apply`, but numbers only the state, and only if the output is the expected one.
    fn next(&mut self, operation: usize, state: usize, expected: Option<usize>) -> Option<usize>;
    /// Compares the result of `apply` with `expected`, without the cost of numbering it.
    fn gives(&self, operation: usize, state: usize, expected: Transition) -> bool;
    /// Returns the number of states seen so far.
    fn states(&self) -> usize;
}

struct NumberedModel<'a, S: Model> {
    states: Numbering<S>,
    operations: Numbering<&'a S::Operation>,
    outputs: Numbering<S::Output>,
}

impl<S: Model> NumberedModel<'_, S> {
    fn run(&self, operation: usize, state: usize) -> (S, S::Output) {
        let mut state = S::clone(&self.states.values[state]);
        let output = state.apply(*self.operations.values[operation]);
        (state, output)
    }
}

impl<S: Model> ErasedModel for NumberedModel<'_, S> {
    fn apply(&mut self, operation: usize, state: usize) -> Transition {
        let (state, output) = self.run(operation, state);
        Transition {
            state: self.states.number(state),
            output: self.outputs.number(output),
        }
    }

    fn next(&mut self, operation: usize, state: usize, expected: Option<usize>) -> Option<usize> {
        let (state, output) = self.run(operation, state);
        let fits = expected.is_none_or(|expected| output == *self.outputs.values[expected]);
        fits.then(|| self.states.number(state))
    }

    fn gives(&self, operation: usize, state: usize, expected: Transition) -> bool {
        let (state, output) = self.run(operation, state);
        state == *self.states.values[expected.state]
            && output == *self.outputs.values[expected.output]
    }

    fn states(&self) -> usize {
        self.states.len()
    }
}

/// The results of one operation in all states.
pub(super) enum Row {
    Constant(Transition),
    Varying {
        by_state: Vec<Transition>,
        /// All states, sorted by the output that the operation gives in them.
        by_output: Vec<usize>,
        is_read_only: bool,
    },
}

impl Row {
    fn new(by_state: Vec<Transition>) -> Self {
        if let [constant] = by_state[..] {
            return Self::Constant(constant);
        }
        let mut by_output: Vec<_> = (0..by_state.len()).collect();
        by_output.sort_by_key(|state| by_state[*state].output);
        Self::Varying {
            is_read_only: (0..).zip(&by_state).all(|(from, to)| from == to.state),
            by_state,
            by_output,
        }
    }
}

/// The result of every operation in every state that the operations can reach.
pub(super) struct Table {
    pub(super) rows: Vec<Row>,
    pub(super) states: usize,
    precision: Precision,
}

/// How a table establishes that a row is constant.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Precision {
    /// From the first few states, which for a register takes linear instead of quadratic time. A
    /// search checks each guess that it uses, so it can prove that an order exists. It cannot prove
    /// that none does.
    Guessed,
    /// From all states.
    Exact,
}

pub(super) struct Transitions<'a> {
    model: Box<dyn ErasedModel + 'a>,
    pub(super) table: Option<Table>,
    /// The results so far, if there is no table.
    cache: HashMap<(usize, usize, Option<usize>), Option<usize>>,
    /// Whether `apply` has returned a guess that the model contradicts.
    pub(super) has_guessed_wrong: bool,
    /// The work done so far, including that of searches.
    pub(super) steps: u64,
}

impl<'a> Transitions<'a> {
    pub(super) fn new<S: Model + 'a>(
        initial: S,
        operations: Numbering<&'a S::Operation>,
        outputs: Numbering<S::Output>,
    ) -> Self {
        let mut states = Numbering::new();
        states.number(initial);
        Self {
            model: Box::new(NumberedModel {
                states,
                operations,
                outputs,
            }),
            table: None,
            cache: HashMap::new(),
            has_guessed_wrong: false,
            steps: 0,
        }
    }

    /// Builds the table of the first `operations` operations. Leaves no table if they reach more
    /// than `max_states` states, as those of a counter or a queue do, or if it exceeds the budget.
    pub(super) fn tabulate(
        &mut self,
        operations: usize,
        max_states: usize,
        precision: Precision,
        budget: u64,
    ) {
        self.table = None;
        let limit = self.steps.saturating_add(budget);
        // A row has a single entry for as long as it is constant.
        let mut rows = vec![Vec::new(); operations];
        let mut unfinished: Vec<_> = (0..operations).collect();
        let mut state = INITIAL;
        while state < self.model.states() {
            if self.model.states() > max_states || self.steps > limit {
                return;
            }
            if state == PROBES && precision == Precision::Guessed {
                unfinished.retain(|operation| rows[*operation].len() > 1);
            }
            for &operation in &unfinished {
                let row = &mut rows[operation];
                if let [constant] = row[..] {
                    self.steps += 1;
                    if self.model.gives(operation, state, constant) {
                        continue;
                    }
                    row.resize(state, constant);
                }
                self.steps += ENTRY_STEPS;
                row.push(self.model.apply(operation, state));
            }
            state += 1;
        }
        self.table = Some(Table {
            rows: rows.into_iter().map(Row::new).collect(),
            states: state,
            precision,
        });
    }

    /// Returns the state after an operation, or `None` if it does not give the expected output.
    pub(super) fn apply(
        &mut self,
        operation: usize,
        state: usize,
        output: Option<usize>,
    ) -> Option<usize> {
        self.steps += 1;
        let Some(table) = &self.table else {
            let cached = self.cache.entry((operation, state, output));
            return *cached.or_insert_with(|| {
                let next = self.model.next(operation, state, output);
                self.steps += next.map_or(ENTRY_STEPS, |_| STATE_STEPS);
                next
            });
        };
        let next = match &table.rows[operation] {
            Row::Varying { by_state, .. } => by_state[state],
            &Row::Constant(constant) => {
                if table.precision == Precision::Guessed {
                    self.has_guessed_wrong |= !self.model.gives(operation, state, constant);
                }
                constant
            }
        };
        let fits = output.is_none_or(|output| output == next.output);
        fits.then_some(next.state)
    }
}
