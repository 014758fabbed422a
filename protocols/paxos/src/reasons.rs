//! The errors that the simulator must tell apart, for clients that have not asked for codes. The
//! server writes them and the checkers recognise them through this module, so their wording can
//! change.

/// Why a request gets an error in place of the service's reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Unanswered {
    /// A query has timed out.
    Query,
    /// A command has timed out before it was sent to the leader.
    NotSent,
    /// A command or a change of members has timed out, and may still be decided.
    Undecided,
    /// A command took effect, but its server has caught up from a snapshot, which has no replies.
    Missed,
}

impl Unanswered {
    /// Returns the reason in a reply of the form `error REASON`, if it is one of these.
    #[must_use]
    pub fn of_reply(reply: &str) -> Option<Self> {
        let reason = reply.strip_prefix("error ")?;
        [Self::Query, Self::NotSent, Self::Undecided, Self::Missed]
            .into_iter()
            .find(|why| reason.starts_with(why.text()))
    }

    /// Returns the error's text. That of [`Self::Undecided`] goes on with the timeout.
    pub(crate) const fn text(self) -> &'static str {
        match self {
            Self::Query => "no quorum: try again later, or use another server",
            Self::NotSent => {
                "no quorum: the command has no effect. Send it again later, or to another server"
            }
            Self::Undecided => "no quorum: not decided within",
            Self::Missed => {
                "the reply is lost, but the command took effect: this server was far behind the \
                 others"
            }
        }
    }
}
