//! The notes of plans that releases up to 0.1.6 saved before they had completed them.

use super::{Change, DiskFault, Plan, PlanError, fault};

/// Refuses a plan with the note `trial-run`, which is on `line`. It lacks most of its requests and
/// faults, and would pass with its bug in place.
pub(super) fn refuse_trial_run(line: Option<usize>) -> Result<(), PlanError> {
    line.map_or(Ok(()), |line| {
        fault(
            line,
            "found the note trial-run, expected a complete plan: the requests and faults that this \
             note stands for cannot be reproduced. With the release and the code that wrote the \
             plan, save a complete one with `sim shrink`, `sim run --output` or `AnySubject::plan`. \
             To run only the plan's lines, delete the note",
        )
    })
}

/// Replaces the note `power-cuts` with the changes that it stands for. It lists the kills that a
/// power cut follows, each as `TIME:HOST`.
pub(super) fn expand_power_cuts(plan: &mut Plan) {
    let Some(note) = plan.notes.remove("power-cuts") else {
        return;
    };
    let kills: Vec<_> = note.split(' ').collect();
    for event in std::mem::take(&mut plan.events) {
        let at = event.at;
        plan.push(at, event.change.clone());
        if let Change::Kill(host, _) = event.change
            && kills.contains(&format!("{}:{host}", at.as_micros()).as_str())
        {
            plan.push(at, Change::Disk(host, DiskFault::PowerCut));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(lines: &str) -> Result<Plan, PlanError> {
        Plan::parse(format!("chatroom-plan 1\nseed 0\nhosts 2\nend 9\n{lines}").as_bytes())
    }

    #[test]
    fn a_plan_that_awaits_its_trial_run_is_refused() {
        for value in ["162650904556 x00", "crash", "crash 0.1.6"] {
            let error = parse(&format!("note trial-run {value}")).unwrap_err();
            assert_eq!(error.line, 5);
            assert!(error.text.contains("save a complete one"), "{error}");
        }
    }

    #[test]
    fn the_listed_kills_are_followed_by_power_cuts() {
        let stored = "note power-cuts 3:1 7:0\nat 3 kill 1 fin\nat 3 kill 0 rst\nat 5 kill 1 fin";
        let meant = "at 3 kill 1 fin\nat 3 power-cut 1\nat 3 kill 0 rst\nat 5 kill 1 fin";
        assert_eq!(parse(stored).unwrap(), parse(meant).unwrap());
    }
}
