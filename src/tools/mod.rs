//! The subcommands for people and for testing, one file each.

#[cfg(unix)]
mod ask;
#[cfg(unix)]
mod backup;
#[cfg(unix)]
mod chat;
#[cfg(unix)]
mod client;
mod completions;
#[cfg(unix)]
mod irc;
#[cfg(unix)]
mod kv;
#[cfg(unix)]
mod lab;
#[cfg(unix)]
mod programs;
mod replay;
#[cfg(unix)]
mod talk;
#[cfg(unix)]
mod top;
#[cfg(unix)]
mod up;

use chatroom_cli::failure::Failure;
use clap::Subcommand;
use std::process::ExitCode;

/// The subcommands.
#[derive(Debug, Subcommand)]
pub(crate) enum Tool {
    #[cfg(unix)]
    Up(up::Up),
    #[cfg(unix)]
    Top(top::Top),
    #[cfg(unix)]
    Chat(chat::Chat),
    #[cfg(unix)]
    Irc(irc::Irc),
    #[cfg(unix)]
    Ask(ask::Ask),
    #[cfg(unix)]
    Kv(kv::Kv),
    #[cfg(unix)]
    Backup(backup::Backup),
    #[cfg(unix)]
    Restore(backup::Restore),
    #[cfg(unix)]
    Say(talk::Say),
    #[cfg(unix)]
    Watch(talk::Watch),
    #[cfg(unix)]
    Get(talk::Get),
    #[cfg(unix)]
    Ovid(crate::ovid::Ovid),
    #[cfg(unix)]
    Master(lab::Master),
    #[cfg(unix)]
    Grade(lab::Grade),
    #[cfg(unix)]
    Lab(lab::Lab),
    Replay(replay::Replay),
    Sim(chatroom_sim_commands::Sim),
    Completions(completions::Completions),
}

impl Tool {
    pub(crate) fn run(self) -> Result<ExitCode, Failure> {
        match self {
            #[cfg(unix)]
            Self::Up(up) => up.run(),
            #[cfg(unix)]
            Self::Top(top) => top.run(),
            #[cfg(unix)]
            Self::Chat(chat) => chat.run(),
            #[cfg(unix)]
            Self::Irc(irc) => irc.run(),
            #[cfg(unix)]
            Self::Ask(ask) => ask.run(),
            #[cfg(unix)]
            Self::Kv(kv) => kv.run(),
            #[cfg(unix)]
            Self::Backup(backup) => backup.run(),
            #[cfg(unix)]
            Self::Restore(restore) => restore.run(),
            #[cfg(unix)]
            Self::Say(say) => say.run(),
            #[cfg(unix)]
            Self::Watch(watch) => watch.run(),
            #[cfg(unix)]
            Self::Get(get) => get.run(),
            #[cfg(unix)]
            Self::Ovid(ovid) => ovid.run(),
            #[cfg(unix)]
            Self::Master(master) => master.run(),
            #[cfg(unix)]
            Self::Grade(grade) => grade.run(),
            #[cfg(unix)]
            Self::Lab(lab) => lab.run(),
            Self::Replay(replay) => replay.run(),
            Self::Sim(sim) => sim.run(),
            Self::Completions(completions) => completions.run(),
        }
    }
}
