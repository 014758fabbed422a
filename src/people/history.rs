//! The input history of the terminal chat, which the Up and Down keys browse.

use std::collections::VecDeque;

/// The maximum number of inputs to keep; the oldest is dropped first.
const MAX_INPUTS: usize = 100;

/// What the person has entered, and their position in it.
#[derive(Debug, Default)]
pub(super) struct History {
    /// Newest first.
    inputs: VecDeque<String>,
    /// The index of the recalled input, if there is one.
    position: Option<usize>,
    /// What the person was typing before they recalled an input.
    draft: String,
}

impl History {
    /// Records an input, unless it is blank or repeats the last one, and stops browsing.
    pub(super) fn push(&mut self, input: &str) {
        self.position = None;
        if !input.trim().is_empty() && self.inputs.front().is_none_or(|last| last != input) {
            self.inputs.push_front(input.to_owned());
            self.inputs.truncate(MAX_INPUTS);
        }
    }

    /// Returns the next older input, which is to replace `current` in the input line.
    pub(super) fn older(&mut self, current: &str) -> Option<&str> {
        let index = self.position.map_or(0, |index| index + 1);
        let input = self.inputs.get(index)?;
        if self.position.replace(index).is_none() {
            current.clone_into(&mut self.draft);
        }
        Some(input)
    }

    /// Returns the next newer input, and after the newest one the draft.
    pub(super) fn newer(&mut self) -> Option<&str> {
        self.position = self.position?.checked_sub(1);
        Some(
            self.position
                .map_or(&self.draft, |index| &self.inputs[index]),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn browsing_visits_the_latest_inputs_and_returns_to_the_draft(
            mut inputs in prop::collection::vec("[abc ]", 0..3 * MAX_INPUTS),
        ) {
            let mut history = History::default();
            inputs.iter().for_each(|input| history.push(input));
            inputs.retain(|input| input != " ");
            inputs.dedup();
            let mut expected = vec!["draft"];
            expected.extend(inputs.iter().rev().take(MAX_INPUTS).map(String::as_str));
            for pair in expected.windows(2) {
                prop_assert_eq!(history.older(pair[0]), Some(pair[1]));
            }
            prop_assert_eq!(history.older("the oldest"), None);
            for pair in expected.windows(2).rev() {
                prop_assert_eq!(history.newer(), Some(pair[0]));
            }
            prop_assert_eq!(history.newer(), None);
        }
    }
}
