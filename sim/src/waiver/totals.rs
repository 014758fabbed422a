//! Adds up the waivers of a sweep, and decides whether it has checked enough to pass.

use super::{Cause, PROTOCOL, group, includes};
use crate::sometimes::Sometimes;
use std::collections::{BTreeMap, BTreeSet};

/// A sweep may leave a property unchecked in one of this many runs.
const UNCHECKED: u64 = 2;
/// The same for undecided histories. Few are allowed, since a wrong history is the hardest to decide.
const UNDECIDED: u64 = 10;
/// From this many runs on, a share is taken as it is. With fewer, it may be due to chance.
const ENOUGH_RUNS: u64 = 200;

/// The waivers of a sweep. Names are text, since the sweep may have run in other processes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Totals {
    /// The number of runs that had a waiver, by its property, its cause and whether it is partial.
    pub runs: BTreeMap<(String, String, bool), u64>,
    /// The number of runs that left a property unchecked, for whatever causes. A run that counts
    /// under [`PROTOCOL`] does not count again under the properties that this stands for.
    pub unchecked: BTreeMap<String, u64>,
    /// The number of runs with a partial waiver.
    pub excused: u64,
    /// The properties that the sweep may leave unchecked.
    pub accepted: BTreeSet<String>,
}

/// A property that too many runs have left unchecked.
struct Gap<'a> {
    property: &'a str,
    runs: u64,
    /// One of this many runs would be allowed.
    allowed: u64,
}

impl Gap<'_> {
    /// Returns whether the runs exceed their allowed share by three standard deviations.
    fn is_beyond_chance(&self, seeds: u64) -> bool {
        let excess = self.runs * self.allowed - seeds;
        seeds >= ENOUGH_RUNS || self.runs >= 9 && excess.pow(2) >= 9 * seeds * (self.allowed - 1)
    }
}

impl Totals {
    pub(crate) fn add_run(&mut self, run: &Sometimes) {
        let mut unchecked = BTreeSet::new();
        for waiver in run.waivers() {
            let key = (
                waiver.property.into(),
                waiver.cause.to_string(),
                waiver.is_partial,
            );
            *self.runs.entry(key).or_default() += 1;
            unchecked.extend((!waiver.is_partial).then_some(waiver.property));
        }
        if unchecked.contains(PROTOCOL) {
            unchecked.retain(|property| *property == PROTOCOL || !includes(PROTOCOL, property));
        }
        for property in unchecked {
            *self.unchecked.entry(property.into()).or_default() += 1;
        }
        self.excused += u64::from(run.waivers().any(|waiver| waiver.is_partial));
        let accepted = run.accepted.iter().copied();
        self.accepted.extend(accepted.map(String::from));
    }

    /// Returns each property that has a waiver, and how many runs have not checked it to the end.
    fn unchecked_runs(&self) -> impl Iterator<Item = (&str, u64)> {
        self.unchecked.keys().map(|property| {
            let waivers = self.unchecked.iter();
            let waivers = waivers.filter(|(waived, _)| includes(waived, property));
            (property.as_str(), waivers.map(|(_, runs)| runs).sum())
        })
    }

    /// Returns a line for each cause, one with the least checked properties, and one with the share
    /// of the sweep's `seeds` that excused something.
    #[must_use]
    pub fn describe(&self, seeds: u64) -> String {
        let mut text = String::new();
        let waivers = self.runs.iter();
        let waivers = waivers.map(|((property, cause, is_partial), runs)| {
            ((*is_partial, cause, *runs), property.as_str())
        });
        for ((is_partial, cause, runs), properties) in group(waivers) {
            text += &if is_partial {
                format!("excused {properties} in places in {runs} of the runs, because {cause}\n")
            } else {
                format!("did not check {properties} in {runs} of the runs, because {cause}\n")
            };
        }
        let share = |runs: u64| {
            let percent = u128::from(runs) * 100 / u128::from(seeds.max(1));
            format!("in {runs} of {seeds} runs ({percent} %)")
        };
        let checked = self.unchecked_runs();
        let checked = checked.map(|(property, runs)| (seeds.saturating_sub(runs), property));
        if let Some((runs, properties)) = group(checked).next() {
            text += &format!("least checked: {properties}, {}\n", share(runs));
        }
        if self.excused > 0 {
            text += &format!("partial excuses: {}\n", share(self.excused));
        }
        text
    }

    /// Returns why a sweep of `seeds` without a violation fails nevertheless, if it does: most of its
    /// runs have waived a property, or over a tenth have an undecided history.
    ///
    /// While that may be due to chance, this also counts `further` runs, 200 in all at most.
    #[must_use]
    pub fn shortfall(
        mut self,
        seeds: u64,
        mut further: impl Iterator<Item = Sometimes>,
    ) -> Option<String> {
        let mut all = seeds;
        loop {
            let mut gaps = self.gaps(all);
            if gaps.is_empty() {
                return None;
            }
            gaps.retain(|gap| gap.is_beyond_chance(all));
            if !gaps.is_empty() {
                return Some(self.explain(&gaps, seeds, all));
            }
            self.add_run(&further.next()?);
            all += 1;
        }
    }

    fn gaps(&self, seeds: u64) -> Vec<Gap<'_>> {
        let gap = |(property, runs): (_, u64)| {
            let key = (String::from(property), Cause::UNDECIDED.to_string(), false);
            let undecided = self.runs.get(&key).copied().unwrap_or(0);
            let mut limits = [(runs, UNCHECKED), (undecided, UNDECIDED)].into_iter();
            let (runs, allowed) = limits.rfind(|(runs, allowed)| runs * allowed > seeds)?;
            Some(Gap {
                property,
                runs,
                allowed,
            })
        };
        let is_accepted = |property| self.accepted.iter().any(|name| includes(name, property));
        let unchecked = self.unchecked_runs();
        let unaccepted = unchecked.filter(|(property, _)| !is_accepted(property));
        unaccepted.filter_map(gap).collect()
    }

    fn explain(&self, gaps: &[Gap<'_>], seeds: u64, all: u64) -> String {
        let mut text = String::new();
        for (runs, properties) in group(gaps.iter().map(|gap| (gap.runs, gap.property))) {
            text += &format!(
                "the sweep fails, since {runs} of {all} runs did not check {properties}\n"
            );
        }
        let mut causes = BTreeMap::<&str, u64>::new();
        for ((waived, cause, is_partial), runs) in &self.runs {
            if !is_partial && gaps.iter().any(|gap| includes(waived, gap.property)) {
                let most = causes.entry(cause).or_default();
                *most = (*most).max(*runs);
            }
        }
        for (cause, runs) in &causes {
            text += &format!("  in {runs}, {cause}\n");
        }
        if all > seeds {
            text += &format!(
                "  the last {} seeds were added to rule out chance\n",
                all - seeds
            );
        }
        for (cause, hint) in [
            (
                Cause::UNDECIDED,
                "use more keys, or raise the checker's budget",
            ),
            (
                Cause::NO_OPERATION,
                "the parser of requests must return `Request::Operation`. With `with_ids`, it gets each line without its id",
            ),
        ] {
            if causes.contains_key(cause.0) {
                text += &format!("hint: {hint}\n");
            }
        }
        text + "hint: if that is intended, name the property in `Simulation::accept_unchecked` or \
                `sim sweep --accept-unchecked`"
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Choice;
    use chatroom_machine::Instant;
    use proptest::prelude::*;

    const PROPERTIES: [&str; 3] = ["order", "invariant", PROTOCOL];

    fn any_run() -> impl Strategy<Value = Sometimes> {
        let causes = [Cause::CORRUPTION, Cause::EARLY_END];
        let waiver = (0..PROPERTIES.len(), 0..causes.len(), any::<bool>());
        proptest::collection::vec(waiver, 0..4).prop_map(move |waivers| {
            let mut run = Sometimes::new();
            for (property, cause, is_partial) in waivers {
                let add = [Sometimes::waive, Sometimes::excuse][usize::from(is_partial)];
                add(&mut run, PROPERTIES[property], causes[cause], Instant::ZERO);
            }
            run
        })
    }

    proptest! {
        #[test]
        fn a_large_sweep_fails_for_what_most_runs_left_unchecked(runs in proptest::collection::vec(any_run(), 1..8)) {
            let runs: Vec<_> = runs.iter().cycle().take(ENOUGH_RUNS as usize).collect();
            let mut totals = Totals::default();
            runs.iter().for_each(|run| totals.add_run(run));
            let checked = |property| {
                let skips = |run: &Sometimes| run.waivers().any(|waiver| waiver.skips(property));
                runs.iter().filter(|run| !skips(run)).count()
            };
            let least = PROPERTIES.map(checked).into_iter().min().unwrap();
            let text = totals.describe(ENOUGH_RUNS);
            let line = text.lines().find(|line| line.starts_with("least checked"));
            let share = format!(", in {least} of {ENOUGH_RUNS} runs (");
            prop_assert_eq!(line.map(|line| line.contains(&share)), (least < runs.len()).then_some(true));
            let shortfall = totals.shortfall(ENOUGH_RUNS, std::iter::empty());
            prop_assert_eq!(shortfall.is_some(), 2 * least < runs.len(), "{}", text);
        }
    }

    /// Returns how many of 300 sweeps fail, if each run has a waiver with this chance per mille.
    fn failures(seeds: u64, cause: Cause, chance: u32) -> usize {
        let fails = |sweep: &u64| {
            let mut runs = (0..).map(|seed| {
                let mut run = Sometimes::new();
                if Choice::seed(*sweep).at(seed).chance(chance) {
                    run.waive("order", cause, Instant::ZERO);
                }
                run
            });
            let mut totals = Totals::default();
            let asked = runs.by_ref().take(seeds as usize);
            asked.for_each(|run| totals.add_run(&run));
            totals.shortfall(seeds, runs).is_some()
        };
        (0..300).filter(fails).count()
    }

    #[test]
    fn a_small_sweep_neither_fails_by_chance_nor_passes_without_checking() {
        for seeds in [1, 3, 10, 40] {
            assert_eq!(failures(seeds, Cause::EARLY_END, 330), 0, "{seeds}");
            assert_eq!(failures(seeds, Cause::EARLY_END, 1000), 300, "{seeds}");
            assert_eq!(failures(seeds, Cause::UNDECIDED, 30), 0, "{seeds}");
        }
        assert_eq!(failures(100, Cause::UNDECIDED, 300), 300);
    }
}
