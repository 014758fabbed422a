//! Groups the failures of `sweep --keep-going` by their property and the place of the assertion.

use chatroom_host::failure::Failure;
use chatroom_host::output::print_line;
use chatroom_sim::observer::Violation;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Group {
    property: String,
    /// `FILE:LINE:COLUMN`, if the violation is a panic or a failed assertion.
    place: Option<String>,
    count: u64,
    /// The smallest seed.
    seed: u64,
}

/// Collects the failures of all threads.
#[derive(Default)]
pub(super) struct Groups(Mutex<(Vec<Group>, BTreeMap<u64, Violation>)>);

impl Groups {
    pub(super) fn add(&self, seed: u64, violation: Violation) {
        let (groups, violations) = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let group = Group {
            property: violation.property.to_owned(),
            place: violation.place().map(str::to_owned),
            count: 1,
            seed,
        };
        merge(groups, &[group]);
        violations.insert(seed, violation);
        violations.retain(|seed, _| groups.iter().any(|group| group.seed == *seed));
    }

    /// Returns the groups and the first failure of each, both in the order of their seeds.
    pub(super) fn finish(self) -> (Vec<Group>, Vec<(u64, Violation)>) {
        let (groups, violations) = self.0.into_inner().unwrap_or_else(PoisonError::into_inner);
        (groups, violations.into_iter().collect())
    }
}

pub(super) fn merge(groups: &mut Vec<Group>, others: &[Group]) {
    for other in others {
        let is_same =
            |group: &&mut Group| (&group.property, &group.place) == (&other.property, &other.place);
        if let Some(group) = groups.iter_mut().find(is_same) {
            group.count += other.count;
            group.seed = group.seed.min(other.seed);
        } else {
            groups.push(other.clone());
        }
    }
    groups.sort_by_key(|group| group.seed);
}

pub(super) fn print(groups: &[Group]) -> Result<(), Failure> {
    for Group {
        property,
        place,
        count,
        seed,
    } in groups
    {
        let verb = if *count == 1 {
            "seed violates"
        } else {
            "seeds violate"
        };
        let place = place
            .as_ref()
            .map(|place| format!(" at {place}"))
            .unwrap_or_default();
        print_line(format_args!(
            "{count} {verb} {property}{place}, first seed {seed}"
        ))?;
    }
    Ok(())
}
