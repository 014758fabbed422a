//! The dates at which a recurring timer fires, in milliseconds since 1970.

use crate::{Error, Result, effect};
use chatroom_entity_protocol::dates;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// When a timer set with [`Context::every`](crate::Context::every) fires. A [`Duration`] of at
/// least one second converts into a fixed interval, measured from the call that sets the timer.
#[derive(Clone, Debug)]
pub struct Schedule {
    rule: String,
    zone: String,
}

impl Schedule {
    /// Creates a schedule from a cron expression such as `0 9 * * MON-FRI`, in a time zone such as
    /// `UTC` or `Europe/Berlin`. If there are six fields, the first gives the seconds. Requires the
    /// default feature `cron`, which validates the expression and the zone.
    #[cfg(feature = "cron")]
    #[must_use]
    pub fn cron(expression: &str, zone: &str) -> Self {
        Self {
            rule: expression.to_owned(),
            zone: zone.to_owned(),
        }
    }

    /// Fails unless the schedule has a date after `from`.
    pub(crate) fn checked(&self, from: u64) -> Result<dates::Schedule<'_>> {
        let schedule = dates::Schedule {
            rule: effect::name("the schedule", &self.rule)?,
            zone: effect::name("the zone", &self.zone)?,
            from,
        };
        next_date(schedule, from)?;
        Ok(schedule)
    }
}

impl From<Duration> for Schedule {
    fn from(interval: Duration) -> Self {
        Self {
            rule: effect::millis(interval).to_string(),
            zone: "UTC".to_owned(),
        }
    }
}

#[cfg(feature = "cron")]
pub(crate) fn next_date(schedule: dates::Schedule<'_>, after: u64) -> Result<u64> {
    chatroom_manifest::next_date(schedule, after).map_err(Error::failed)
}

/// Without the feature, every schedule is an interval.
#[cfg(not(feature = "cron"))]
pub(crate) fn next_date(schedule: dates::Schedule<'_>, after: u64) -> Result<u64> {
    let interval: u64 = schedule.rule.parse()?;
    if interval < 1_000 {
        return Err(Error::failed(format!(
            "interval of {interval} ms: expected at least 1 s"
        )));
    }
    Ok(after.saturating_add(interval - after.saturating_sub(schedule.from) % interval))
}

/// Rounds up, and counts an earlier date as 1970.
pub(crate) fn to_millis(date: SystemTime) -> u64 {
    effect::millis(date.duration_since(UNIX_EPOCH).unwrap_or_default())
}

pub(crate) fn from_millis(date: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(date)
}
