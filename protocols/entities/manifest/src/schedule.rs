//! The dates of a schedule, in milliseconds since 1970.
//!
//! A rule is stored for good, and Python's `Harness` must read it too. So croner's extensions, such
//! as `L`, `#` and years, are refused. tests/schedules.txt has the grammar, and binds both.

use chatroom_entity_protocol::dates::Schedule;
use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule, Year};
use jiff::Timestamp;
use jiff::tz::{TimeZone, TimeZoneDatabase};

/// The shortest interval, in milliseconds.
const MIN_INTERVAL: u64 = 1_000;

/// Returns the first date of a schedule that is later than `after`, or why it has none.
pub fn next_date(schedule: Schedule<'_>, after: u64) -> Result<u64, String> {
    let Schedule { rule, zone, from } = schedule;
    // The system's rules may be newer, but it may have only some zones.
    let found = TimeZone::get(zone).or_else(|_| TimeZoneDatabase::bundled().get(zone));
    let Ok(zone) = found else {
        let expected = "the name of a time zone, such as Europe/Berlin";
        return Err(format!("zone {zone:?}: expected {expected}"));
    };
    match rule.parse::<u64>() {
        Ok(interval @ MIN_INTERVAL..) => {
            let elapsed = after.saturating_sub(from) / interval;
            Ok(from.saturating_add((elapsed + 1).saturating_mul(interval)))
        }
        Ok(interval) => Err(format!("interval of {interval} ms: expected at least 1 s")),
        Err(_) => {
            let cron = parse_cron(rule).map_err(|why| {
                format!("schedule {rule:?}: expected cron fields, such as \"0 9 * * *\": {why}")
            })?;
            first_match(&cron, zone, after)
                .ok_or_else(|| format!("schedule {rule:?}: expected one that has a next date"))
        }
    }
}

/// Returns the names of the time zones that [`next_date`] finds on any system.
#[must_use]
pub fn built_in_zones() -> Vec<String> {
    let zones = TimeZoneDatabase::bundled();
    zones.available().map(|name| name.to_string()).collect()
}

fn parse_cron(rule: &str) -> Result<Cron, String> {
    let mut fields = rule.split_whitespace();
    if let Some(field) = fields.find(|field| !is_plain(field)) {
        return Err(format!(
            "{field:?} is not `*`, or a list of values, ranges and steps"
        ));
    }
    let parser = CronParser::builder()
        .year(Year::Disallowed)
        // `30 2,14 * * *` then runs twice a day, also when summer time begins or ends.
        .fixed_time_rule(FixedTimeRule::NoWildcard)
        .build();
    parser.parse(rule).map_err(|error| error.to_string())
}

/// Returns whether a field does without croner's extensions. The parser checks all else.
fn is_plain(field: &str) -> bool {
    let is_value = |word: &str| {
        let is_name = word.len() == 3 && word.bytes().all(|byte| byte.is_ascii_alphabetic());
        is_name || word.bytes().all(|byte| byte.is_ascii_digit())
    };
    let is_item = |item: &str| {
        let range = item.strip_prefix("*/").unwrap_or(item);
        range.split(['-', '/']).all(is_value)
    };
    field == "*" || field.starts_with('@') || field.split(',').all(is_item)
}

fn first_match(cron: &Cron, zone: TimeZone, after: u64) -> Option<u64> {
    let start = Timestamp::from_second((after / 1_000).cast_signed()).ok()?;
    let next = cron.find_next_occurrence(&start.to_zoned_datetime(zone), false);
    Some(next.ok()?.timestamp().as_millisecond().cast_unsigned())
}
