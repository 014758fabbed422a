//! Parses a client's lines into commands.

use crate::WORD_MAX;
use crate::servers::Servers;
use crate::transaction::Op;
use crate::words::digits;
use alloc::format;
use alloc::string::String;
use chatroom_machine::Role;

/// A protocol step at which the lab's test scripts can make a server crash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CrashPoint {
    /// `crashBeforeVote`: when asked for a vote.
    BeforeVote,
    /// `crashAfterVote`: once the vote was sent.
    AfterVote,
    /// `crashAfterAck`: once the acknowledgement of a pre-commit was sent.
    AfterAck,
    /// `crashVoteREQ IDS`: as the coordinator, once the vote request was sent to the servers whose
    /// ids `IDS` lists.
    VoteReq(Servers),
    /// `crashPartialPreCommit IDS`: once the pre-commit was sent to these servers.
    PreCommit(Servers),
    /// `crashPartialCommit IDS`: once the commit was sent to these servers.
    Commit(Servers),
}

/// A client's command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// `add` or `delete`: requests a transaction.
    Change(Op),
    /// `get`: requests the URL of a song.
    Get(String),
    /// `alive`: requests the servers that are up.
    Alive,
    /// `vote NO`: makes this server vote NO on its next transaction.
    VoteNo,
    /// `crash`: makes this server exit.
    Crash,
    /// Makes this server crash when it reaches a protocol step.
    ArmCrash(CrashPoint),
}

impl Command {
    pub(crate) const fn needed_role(&self) -> Role {
        match self {
            Self::Get(_) | Self::Alive => Role::Read,
            Self::Change(_) | Self::VoteNo => Role::Speak,
            Self::Crash | Self::ArmCrash(_) => Role::Admin,
        }
    }
}

/// How many characters of an invalid command its error repeats.
const EXCERPT_MAX: usize = 40;

/// All commands, for errors.
const ALL: &str = "add SONG URL, delete SONG, get SONG, alive, vote NO, crash, crashBeforeVote, \
     crashAfterVote, crashAfterAck, crashVoteREQ IDS, crashPartialPreCommit IDS or \
     crashPartialCommit IDS";

/// Parses a line whose surrounding white space was removed.
///
/// # Errors
/// A description of the fault in one line, for an `error` reply.
pub(crate) fn parse(line: &str) -> Result<Command, String> {
    let mut words = line.split_ascii_whitespace();
    let verb = words.next().unwrap_or_default();
    let command = match verb {
        "add" => {
            let song = word(verb, "a song", words.next())?;
            let url = word(verb, "a URL", words.next())?;
            Command::Change(Op::Add { song, url })
        }
        "delete" => {
            let song = word(verb, "a song", words.next())?;
            // Some of the lab's scripts give the URL too.
            words.next();
            Command::Change(Op::Delete { song })
        }
        "get" => Command::Get(word(verb, "a song", words.next())?),
        "alive" => Command::Alive,
        "vote" => match words.next() {
            Some("NO") => Command::VoteNo,
            other => {
                let other = other.map(excerpt).unwrap_or_default();
                return Err(format!("vote {other:?}: expected vote NO"));
            }
        },
        "crash" => Command::Crash,
        "crashBeforeVote" => Command::ArmCrash(CrashPoint::BeforeVote),
        "crashAfterVote" => Command::ArmCrash(CrashPoint::AfterVote),
        "crashAfterAck" => Command::ArmCrash(CrashPoint::AfterAck),
        "crashVoteREQ" => Command::ArmCrash(CrashPoint::VoteReq(ids(&mut words)?)),
        // The handout uses both spellings.
        "crashPartialPreCommit" | "crashPretialPreCommit" => {
            Command::ArmCrash(CrashPoint::PreCommit(ids(&mut words)?))
        }
        "crashPartialCommit" | "crashPretialCommit" => {
            Command::ArmCrash(CrashPoint::Commit(ids(&mut words)?))
        }
        _ => {
            return Err(format!(
                "unknown command {:?}: expected {ALL}",
                excerpt(line)
            ));
        }
    };
    match words.next() {
        None => Ok(command),
        Some(more) => Err(format!("{verb}: unexpected argument {:?}", excerpt(more))),
    }
}

/// Returns the beginning of `text`, for an error.
fn excerpt(text: &str) -> String {
    text.chars().take(EXCERPT_MAX).collect()
}

fn word(verb: &str, what: &str, given: Option<&str>) -> Result<String, String> {
    let given = given.ok_or_else(|| format!("{verb} needs {what}"))?;
    if given.len() > WORD_MAX {
        let length = given.len();
        return Err(format!(
            "{verb}: {what} of {length} bytes: expected at most {WORD_MAX}"
        ));
    }
    Ok(given.into())
}

/// Parses the remaining words as ids.
fn ids<'a>(words: &mut impl Iterator<Item = &'a str>) -> Result<Servers, String> {
    words
        .map(|word| {
            digits(word).ok_or_else(|| format!("id {:?}: expected a number from 0", excerpt(word)))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn every_command_and_spelling_is_parsed() {
        let add = |song: &str, url: &str| {
            let song = song.into();
            let url = url.into();
            Ok(Command::Change(Op::Add { song, url }))
        };
        let some = |ids: &[u32]| ids.iter().copied().collect::<Servers>();
        assert_eq!(parse("add s u"), add("s", "u"));
        assert_eq!(parse("add  s\tu"), add("s", "u"));
        assert_eq!(parse("get s"), Ok(Command::Get("s".into())));
        assert_eq!(parse("vote NO"), Ok(Command::VoteNo));
        for line in ["delete s", "delete s u"] {
            let song = "s".into();
            assert_eq!(parse(line), Ok(Command::Change(Op::Delete { song })));
        }
        assert_eq!(parse("crash"), Ok(Command::Crash));
        for (line, point) in [
            ("crashBeforeVote", CrashPoint::BeforeVote),
            ("crashAfterVote", CrashPoint::AfterVote),
            ("crashAfterAck", CrashPoint::AfterAck),
            ("crashVoteREQ", CrashPoint::VoteReq(some(&[]))),
            ("crashVoteREQ 2 1", CrashPoint::VoteReq(some(&[1, 2]))),
            ("crashPartialPreCommit 1", CrashPoint::PreCommit(some(&[1]))),
            ("crashPretialPreCommit 1", CrashPoint::PreCommit(some(&[1]))),
            ("crashPartialCommit", CrashPoint::Commit(some(&[]))),
            ("crashPretialCommit 3", CrashPoint::Commit(some(&[3]))),
        ] {
            assert_eq!(parse(line), Ok(Command::ArmCrash(point)), "{line}");
        }
    }

    #[test]
    fn errors_describe_the_fault() {
        for (line, error) in [
            ("add", "add needs a song"),
            ("add s", "add needs a URL"),
            ("add s u v", "add: unexpected argument \"v\""),
            ("delete", "delete needs a song"),
            ("get", "get needs a song"),
            ("get a b", "get: unexpected argument \"b\""),
            ("vote", "vote \"\": expected vote NO"),
            ("vote YES", "vote \"YES\": expected vote NO"),
            ("crashVoteREQ -1", "id \"-1\": expected a number from 0"),
            ("crash 1", "crash: unexpected argument \"1\""),
        ] {
            assert_eq!(parse(line), Err(String::from(error)), "{line}");
        }
        let long = "x".repeat(WORD_MAX + 1);
        assert!(parse(&format!("get {}", &long[1..])).is_ok());
        let error = format!(
            "get: a song of {} bytes: expected at most {WORD_MAX}",
            long.len()
        );
        assert_eq!(parse(&format!("get {long}")), Err(error));
        assert!(
            parse("put a b")
                .is_err_and(|error| error.starts_with("unknown command \"put a b\": expected add"))
        );
    }

    proptest! {
        #[test]
        fn any_line_parses_or_gives_a_one_line_error(line in ".{0,80}") {
            if let Err(error) = parse(&line) {
                prop_assert!(!error.contains('\n') && !error.is_empty());
            }
        }
    }
}
