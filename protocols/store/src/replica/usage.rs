//! How much of its quota a service uses, and when operators are warned.

use chatroom_core::Warning;

/// The name and help text of the metric for [`Usage::used`].
pub const USED_METRIC: (&str, &str) = ("used_bytes", "Bytes that count against the quota");
/// The name and help text of the metric for [`Usage::quota`].
pub const QUOTA_METRIC: (&str, &str) = ("quota_bytes", "Bytes beyond which writes are refused");

const WARN_PERCENT: u64 = 80;
/// Writes are refused before the last byte is used, so a service counts as full from this
/// percentage of its quota on.
const FULL_PERCENT: u64 = 99;

/// How much of its quota a service uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    /// The number of bytes that count against the quota.
    pub used: usize,
    /// The size in bytes beyond which writes are refused.
    pub quota: usize,
}

impl Usage {
    fn percent(self) -> u64 {
        (self.used as u64 * 100)
            .checked_div(self.quota as u64)
            .unwrap_or(100)
    }

    /// Returns the word with which `status` warns of high usage, or `None` below `WARN_PERCENT`.
    #[must_use]
    pub fn level(self) -> Option<&'static str> {
        match self.percent() {
            ..WARN_PERCENT => None,
            WARN_PERCENT..FULL_PERCENT => Some("nearly-full"),
            FULL_PERCENT.. => Some("full"),
        }
    }

    /// Returns the warning for the server's log, or `None` below `WARN_PERCENT`.
    #[must_use]
    pub fn warning(self, name: &str) -> Option<Warning> {
        self.level().map(|_| Warning::NearlyFull {
            name: name.into(),
            percent: WARN_PERCENT,
            quota: self.quota,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_begin_at_80_percent() {
        let levels = [79, 80, 99, 150].map(|used| Usage { used, quota: 100 }.level());
        assert_eq!(
            levels,
            [None, Some("nearly-full"), Some("full"), Some("full")]
        );
    }
}
