//! Checks that independent steps commute, for the tests of a model.

use super::step::Step;
use super::{Bounds, EventReporter, Model, State, search};
use std::collections::{BTreeSet, HashSet};

/// Tries both orders of every pair of independent steps in every state within `bounds`. Both orders
/// must be possible and lead to the same state, or [`SleepSets`](super::Reduction::SleepSets) would
/// miss states. Returns the number of such pairs, and the kinds of steps in them.
///
/// # Panics
/// If the order of two independent steps matters, or a property is violated.
pub fn independent_steps_commute<M: Model>(model: &M, bounds: &Bounds) -> (u64, BTreeSet<String>) {
    let root = search::root(bounds, &mut EventReporter::new(model, None)).expect("it starts");
    let mut seen = HashSet::from([root.fingerprint()]);
    let mut waiting = vec![root];
    let mut pairs = 0;
    let mut kinds = BTreeSet::new();
    while let Some(state) = waiting.pop() {
        let steps = state.enabled();
        let after = |state: &State<M>, step: Step| {
            let next = state.apply(step, &mut EventReporter::new(model, None));
            next.expect("the properties hold")
        };
        for one in &steps {
            let first = after(&state, *one);
            for other in steps.iter().filter(|other| *other > one) {
                assert_eq!(one.depends_on(*other), other.depends_on(*one));
                if one.depends_on(*other) {
                    continue;
                }
                let second = after(&state, *other);
                assert!(first.enabled().contains(other), "{one:?} stops {other:?}");
                assert!(second.enabled().contains(one), "{other:?} stops {one:?}");
                let there = after(&first, *other);
                let back = after(&second, *one);
                let same = there.fingerprint() == back.fingerprint();
                assert!(same, "{one:?} and {other:?} do not commute");
                pairs += 1;
                for step in [one, other] {
                    let kind = format!("{step:?}");
                    kinds.insert(kind.split('(').next().unwrap_or_default().to_owned());
                }
            }
            if seen.insert(first.fingerprint()) {
                waiting.push(first);
            }
        }
    }
    (pairs, kinds)
}
