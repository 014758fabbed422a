//! Parses a client's lines into commands.

use crate::playlist::{Update, WORD_MAX};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

/// When a replica crashes while it handles its next update.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum CrashPoint {
    /// `crashAfterReceiving`: before the update has any effect.
    AfterReceiving,
    /// `crashAfterSending`: once the update was passed on, or at the tail acknowledged.
    AfterSending,
}

/// A command of a client.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Command {
    /// `add` or `delete`, for the head.
    Update(Update),
    /// `get SONG`, for the tail.
    Get(String),
    /// `snapshot`, for the head: every replica shows its history to its clients.
    Snapshot,
    /// `alive`: requests the servers that are up.
    Alive,
    /// `crash`: makes this server exit at once.
    Crash,
    /// Makes this server crash while it handles its next update.
    Arm(CrashPoint),
}

/// Parses a line, or says in one line what is wrong with it.
pub(crate) fn parse(line: &str) -> Result<Command, String> {
    let words: Vec<&str> = line.split_ascii_whitespace().collect();
    if let Some(long) = words.iter().find(|word| word.len() > WORD_MAX) {
        return Err(format!(
            "a word of {} bytes: expected at most {WORD_MAX}",
            long.len()
        ));
    }
    let update = |song: &str, url: Option<&str>| {
        let song = song.into();
        let url = url.map(String::from);
        Command::Update(Update { song, url })
    };
    Ok(match words[..] {
        ["add", song, url] => update(song, Some(url)),
        ["delete", song] => update(song, None),
        ["get", song] => Command::Get(song.into()),
        ["snapshot"] => Command::Snapshot,
        ["alive"] => Command::Alive,
        ["crash"] => Command::Crash,
        ["crashAfterReceiving"] => Command::Arm(CrashPoint::AfterReceiving),
        ["crashAfterSending"] => Command::Arm(CrashPoint::AfterSending),
        _ => {
            let excerpt: String = line.chars().take(40).collect();
            return Err(format!(
                "invalid command {excerpt:?}: expected add SONG URL, delete SONG, get SONG, snapshot, \
                 alive, crash, crashAfterReceiving or crashAfterSending"
            ));
        }
    })
}
