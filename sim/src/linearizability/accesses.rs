//! Learns from a model which requests only read.

use super::{Model, Request};

/// The key of a request, and whether it is a read; or `None` if it is no operation.
pub(super) type Access = Option<(String, bool)>;

/// Returns a function that classifies requests. A read changes none of the states that the `sample`
/// of requests leads through, and tells at least two of them apart.
pub(super) fn classifier<S: Model, F: Fn(&str) -> Request<S::Operation>>(
    initial: &S,
    sample: &[String],
    parse: F,
) -> impl Fn(&str) -> Access + use<S, F> {
    let mut states = vec![initial.clone()];
    let mut state = initial.clone();
    for line in sample {
        if let Request::Operation(_, operation) = parse(line) {
            state.apply(&operation);
            if !states.contains(&state) {
                states.push(state.clone());
            }
        }
    }
    move |line| {
        let Request::Operation(key, operation) = parse(line) else {
            return None;
        };
        let outputs = states.iter().map(|before| {
            let mut after = before.clone();
            let output = after.apply(&operation);
            (after == *before).then_some(output)
        });
        let outputs: Option<Vec<_>> = outputs.collect();
        let varies = |outputs: Vec<_>| outputs.iter().any(|output| *output != outputs[0]);
        Some((key, outputs.is_some_and(varies)))
    }
}
