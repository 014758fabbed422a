//! Checks when timers have fired. The model itself objects to one that fires twice, after it was
//! cancelled, or for a date that no supervisor has told.

use super::Tolerance;
use crate::calendar::Schedule;
use crate::effect::Due;
use crate::history::{Delivery, History, Timer};
use crate::{Checked, SECOND, violated};
use chatroom_sim::sometimes::Sometimes;

/// A schedule that fires later than this passes over the dates that it has missed.
const MAX_LATENESS: u64 = 2 * SECOND;

pub(super) fn check(history: &History, tolerance: Tolerance, counts: &mut Sometimes) -> Checked {
    for delivery in &history.deliveries {
        let Some(timer) = &delivery.timer else {
            continue;
        };
        let date = delivery.task.date.unwrap_or(0);
        let is_right = match &timer.due {
            Due::After(delay) => {
                check_delay(history, delivery, timer, *delay, tolerance)?;
                continue;
            }
            Due::At(due) => {
                counts.hit("reached a date");
                date == *due
            }
            Due::Every(schedule) => {
                if !timer.fired.is_empty() {
                    counts.hit("went on with a schedule");
                }
                is_next(history, schedule, timer.fired.last().copied(), date)
            }
        };
        if !is_right {
            let Timer {
                call, due, fired, ..
            } = timer;
            let text = format!("{call} ran for the date {date} µs after {fired:?}, but is {due:?}");
            return violated("dates", text);
        }
    }
    Ok(())
}

/// Returns whether a schedule that last fired for `previous` may fire for `date`.
fn is_next(history: &History, schedule: &Schedule, previous: Option<u64>, date: u64) -> bool {
    let after = previous.map_or(schedule.from, |previous| {
        let fired_at = history.calendar.told.range(previous..).next().copied();
        let late = fired_at.filter(|fired_at| *fired_at > previous + MAX_LATENESS);
        late.unwrap_or(previous)
    });
    date > after && schedule.next(date - 1) == Ok(date)
}

fn check_delay(
    history: &History,
    delivery: &Delivery,
    timer: &Timer,
    delay: u64,
    tolerance: Tolerance,
) -> Checked {
    let due = timer.set_at + delay;
    let due_in_log = history.deliveries[timer.set_by].task.time + delay;
    if delivery.at < tolerance.earliest(due, delay) || delivery.task.time < due_in_log {
        return violated(
            "timers",
            format!(
                "the timer {} ran at {} µs (log time {}), but was due at {due} µs (log time {due_in_log})",
                timer.call, delivery.at, delivery.task.time
            ),
        );
    }
    Ok(())
}
