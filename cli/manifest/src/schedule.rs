//! The dates of a schedule, in milliseconds since 1970.

use chatroom_entity_protocol::dates::Schedule;
use croner::Cron;
use jiff::Timestamp;
use jiff::tz::TimeZone;

/// Returns the first date of a schedule that is later than `after`, or why it has none.
pub fn next_date(schedule: Schedule<'_>, after: u64) -> Result<u64, String> {
    let Schedule { rule, zone, from } = schedule;
    if let Ok(interval @ 1..) = rule.parse::<u64>() {
        let elapsed = after.saturating_sub(from) / interval;
        return Ok(from.saturating_add((elapsed + 1).saturating_mul(interval)));
    }
    let wrong = |why: &dyn std::fmt::Display| {
        format!("schedule {rule:?}: expected a cron expression, such as \"0 9 * * *\": {why}")
    };
    let cron: Cron = rule.parse().map_err(|error| wrong(&error))?;
    let zone = TimeZone::get(zone).map_err(|_| {
        format!("zone {zone:?}: expected the name of a time zone, such as Europe/Berlin")
    })?;
    let start =
        Timestamp::from_second((after / 1_000).cast_signed()).map_err(|error| wrong(&error))?;
    let next = cron.find_next_occurrence(&start.to_zoned_datetime(zone), false);
    let next = next.map_err(|error| wrong(&error))?;
    Ok(next.timestamp().as_millisecond().cast_unsigned())
}
