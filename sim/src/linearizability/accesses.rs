//! Learns from a model which requests only read.

use super::{Model, Request};
use std::cell::RefCell;
use std::collections::{BTreeMap, HashSet};

/// How many states of each key a request is tried on.
const STATES: usize = 16;

/// The key of a request, and whether it is a read; or `None` if it is no operation.
pub(super) type Access = Option<(String, bool)>;

/// Returns a function that classifies requests. A read changes none of the states that the `sample`
/// of requests leads its key through, and tells at least two of them apart.
pub(super) fn classifier<S: Model, F: Fn(&str) -> Request<S::Operation>>(
    initial: &S,
    sample: &[String],
    parse: F,
) -> impl Fn(&str) -> Access + use<S, F> {
    let mut keys = BTreeMap::<String, Vec<S>>::new();
    for line in sample {
        if let Request::Operation(key, operation) = parse(line) {
            let states = keys.entry(key).or_insert_with(|| vec![initial.clone()]);
            let mut state = states[states.len() - 1].clone();
            state.apply(&operation);
            if states.len() < STATES && !states.contains(&state) {
                states.push(state);
            }
        }
    }
    // A workload repeats its reads, and they take longest, since no state rules them out.
    let reads = RefCell::new(HashSet::new());
    move |line| {
        let Request::Operation(key, operation) = parse(line) else {
            return None;
        };
        let request = (key, operation);
        if reads.borrow().contains(&request) {
            return Some((request.0, true));
        }
        let (key, operation) = request;
        let outputs = keys.get(&key).into_iter().flatten().map(|before| {
            let mut after = before.clone();
            let output = after.apply(&operation);
            (after == *before).then_some(output)
        });
        let outputs: Option<Vec<_>> = outputs.collect();
        let varies = |outputs: Vec<_>| outputs.iter().any(|output| *output != outputs[0]);
        let is_read = outputs.is_some_and(varies);
        if is_read {
            reads.borrow_mut().insert((key.clone(), operation));
        }
        Some((key, is_read))
    }
}
