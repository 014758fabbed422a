//! Why the store refuses a request, and how that is encoded in a reply.
//!
//! A reply is one string, `error REASON`. Sessions keep it in snapshots for retries, servers
//! forward it, and users' agents receive it, so no code can travel beside it without a new format
//! for each of those. Instead, every reason begins with the *tag* of its [`Refusal`]. Tags are
//! released protocol and never change; only what follows them is for people.

use crate::replica::state_machine::OLD_RULES;
use alloc::format;
use alloc::string::String;
use chatroom_core::ErrorCode;
use core::fmt::Display;

/// Why a well-formed request is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    /// The quota is used up.
    Full,
    /// There are too many leases, or too many keys in one.
    NoRoom,
    NoLease,
    /// The history does not have the revision.
    NoRevision,
    LongValue,
    /// The request needs rules that the log has not switched to yet.
    OldRules,
    Restoring,
}

impl Refusal {
    const ALL: [Self; 7] = [
        Self::Full,
        Self::NoRoom,
        Self::NoLease,
        Self::NoRevision,
        Self::LongValue,
        Self::OldRules,
        Self::Restoring,
    ];

    pub(super) const fn tag(self) -> &'static str {
        match self {
            Self::Full => "the store is full: delete some keys first",
            Self::NoRoom => "no room for ",
            Self::NoLease => "no lease ",
            Self::NoRevision => "no revision ",
            Self::LongValue => "a value of ",
            Self::OldRules => OLD_RULES,
            Self::Restoring => {
                "a backup is being restored: wait for that, or run `chatroom restore` again if it has ended"
            }
        }
    }

    const fn code(self) -> ErrorCode {
        match self {
            Self::Full | Self::NoRoom => ErrorCode::Full,
            Self::NoLease | Self::NoRevision => ErrorCode::Expired,
            Self::LongValue => ErrorCode::TooLong,
            Self::OldRules | Self::Restoring => ErrorCode::Unavailable,
        }
    }

    /// Returns the reason for a reply.
    pub(super) fn reason(self) -> String {
        self.tag().into()
    }

    /// Returns the reason for a reply, with details for people.
    pub(super) fn reason_with(self, details: impl Display) -> String {
        format!("{}{details}", self.tag())
    }
}

/// Decodes the reason in a reply, which any release may have written.
pub(super) fn code_of(reason: &str) -> ErrorCode {
    // A syntax error has no tag: it begins with the quoted line, or with `COMMAND:`.
    let is_syntax = reason.starts_with('"')
        || reason
            .split_once(' ')
            .is_some_and(|(command, _)| command.ends_with(':'));
    if is_syntax {
        return ErrorCode::Invalid;
    }
    Refusal::ALL
        .into_iter()
        .find(|refusal| reason.starts_with(refusal.tag()))
        .map_or(ErrorCode::Rejected, Refusal::code)
}

#[test]
fn no_details_change_the_code_of_a_refusal() {
    for refusal in Refusal::ALL {
        for details in Refusal::ALL
            .map(Refusal::tag)
            .into_iter()
            .chain(["", "\"a\": b"])
        {
            assert_eq!(code_of(&refusal.reason_with(details)), refusal.code());
        }
    }
}
