//! Reads the dates of the collation [`Instant`](crate::find::Collation::Instant). Replicas build
//! their indexes with this, so what it accepts must not change.

/// Reads an RFC 3339 date as the seconds in UTC since the beginning of the year 0, and the digits of
/// their fraction without trailing zeros. A date without a time stands for its beginning, and a time
/// without an offset is in UTC.
#[must_use]
pub fn parse(text: &str) -> Option<(i64, &str)> {
    let (date, time) = text.split_once(['T', 't', ' ']).unwrap_or((text, "00:00"));
    let (time, zone) = time.split_at(time.find(['Z', 'z', '+', '-']).unwrap_or(time.len()));
    let (time, fraction) = time.split_once('.').unwrap_or((time, "0"));
    let offset = match zone.split_at_checked(1) {
        None | Some(("Z" | "z", "")) => 0,
        Some(("+", offset)) => seconds(offset)?,
        Some(("-", offset)) => -seconds(offset)?,
        Some(_) => return None,
    };
    if fraction.is_empty() || !fraction.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let whole = days(date)? * 86_400 + seconds(time)? - offset;
    Some((whole, fraction.trim_end_matches('0')))
}

fn digits(text: &str, count: usize) -> Option<i64> {
    let is_valid = text.len() == count && text.bytes().all(|byte| byte.is_ascii_digit());
    text.parse().ok().filter(|_| is_valid)
}

/// Parses `HH:MM` or `HH:MM:SS`.
fn seconds(time: &str) -> Option<i64> {
    let (hour, rest) = time.split_once(':')?;
    let (minute, second) = rest.split_once(':').unwrap_or((rest, "00"));
    let hour = digits(hour, 2).filter(|hour| *hour < 24)?;
    let minute = digits(minute, 2).filter(|minute| *minute < 60)?;
    let second = digits(second, 2).filter(|second| *second <= 60)?;
    Some((hour * 60 + minute) * 60 + second)
}

/// Parses `YYYY-MM-DD`, and counts the days since the beginning of the year 0.
fn days(date: &str) -> Option<i64> {
    let mut parts = date.splitn(3, '-');
    let year = digits(parts.next()?, 4)?;
    let month = usize::try_from(digits(parts.next()?, 2)? - 1).ok()?;
    let day = digits(parts.next()?, 2)?;
    let leap_days_before = |year: i64| (year + 3) / 4 - (year + 99) / 100 + (year + 399) / 400;
    let february = 28 + leap_days_before(year + 1) - leap_days_before(year);
    let months = [31, february, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31];
    if !(1..=*months.get(month)?).contains(&day) {
        return None;
    }
    Some(year * 365 + leap_days_before(year) + months[..month].iter().sum::<i64>() + day - 1)
}
