//! The requests with which `chatroom backup` and `chatroom restore` drive a server, and what the
//! replies have in common.

use alloc::string::String;
use alloc::vec::Vec;
use chatroom_core::ErrorCode;

pub(super) type Failure = (ErrorCode, String);

/// The reply to the client's oldest request, or `None` if that needs another round of calls.
pub(super) type Progress = Result<Option<Vec<u8>>, Failure>;

/// The last reply of a backup or restore.
pub(super) const DONE: &[u8] = b"done";

#[derive(Debug)]
pub(super) enum Request {
    Backup {
        is_alone: bool,
    },
    More,
    Saved(Saved),
    Shards {
        agent: String,
    },
    /// `begin`, or `resume` if the client has begun this restore before, and may have missed its end.
    Begin {
        manifest: Vec<u8>,
        resumes: bool,
    },
    Part(Vec<u8>),
    End,
}

/// A client's report that its backup is on its disk. Servers have no calendar, so it tells the
/// dates, in seconds since 1970.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Saved {
    pub(super) date: u64,
    /// When the client's certificate expires, if it has one.
    pub(super) not_after: Option<u64>,
}

impl Saved {
    fn parse(dates: &[u8]) -> Option<Self> {
        let mut dates = str::from_utf8(dates)
            .ok()?
            .splitn(2, ' ')
            .map(str::parse::<u64>);
        Some(Self {
            date: dates.next()?.ok()?,
            not_after: dates.next().transpose().ok()?,
        })
    }
}

impl Request {
    pub(super) fn parse(frame: &[u8]) -> Option<Self> {
        let mut words = frame.splitn(4, |byte| *byte == b' ').skip(1);
        Some(match (words.next()?, words.next(), words.next()) {
            (b"backup", None, _) => Self::Backup { is_alone: false },
            (b"backup", Some(b"alone"), None) => Self::Backup { is_alone: true },
            (b"backup", Some(b"more"), None) => Self::More,
            (b"backup", Some(b"saved"), Some(dates)) => Self::Saved(Saved::parse(dates)?),
            (b"restore", Some(b"shards"), Some(name)) => Self::Shards {
                agent: String::from_utf8_lossy(name).into(),
            },
            (b"restore", Some(word @ (b"begin" | b"resume")), Some(manifest)) => Self::Begin {
                manifest: manifest.into(),
                resumes: word == b"resume",
            },
            (b"restore", Some(b"part"), Some(part)) => Self::Part(part.into()),
            (b"restore", Some(b"end"), None) => Self::End,
            _ => return None,
        })
    }
}

pub(super) fn out_of_order() -> Failure {
    (
        ErrorCode::Expired,
        "this connection has no backup or restore at that step: begin again".into(),
    )
}
