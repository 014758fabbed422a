//! All subcommands, and the options and connections that they share.
//!
//! Without the feature `tools`, the program has only the subcommands that a server image needs.

mod cert;
pub(crate) mod connection;
mod grid;
mod group;
mod health;
#[cfg_attr(
    not(feature = "tools"),
    allow(dead_code, reason = "only the chat clients use all of it")
)]
pub(crate) mod servers;
mod status;
mod status_query;

#[cfg(feature = "tools")]
mod ask;
#[cfg(feature = "tools")]
mod backup;
#[cfg(feature = "tools")]
mod chat;
#[cfg(feature = "tools")]
mod client_options;
#[cfg(feature = "tools")]
mod completions;
#[cfg(feature = "tools")]
mod disk_usage;
#[cfg(feature = "tools")]
mod entity;
#[cfg(feature = "tools")]
mod irc;
#[cfg(feature = "tools")]
mod kv;
#[cfg(feature = "tools")]
mod lab;
#[cfg(feature = "tools")]
mod ovid;
#[cfg(feature = "tools")]
mod programs;
#[cfg(feature = "tools")]
mod replay;
#[cfg(feature = "tools")]
mod run;
#[cfg(feature = "tools")]
mod talk;
#[cfg(feature = "tools")]
pub(crate) mod test;
#[cfg(feature = "tools")]
mod top;
#[cfg(feature = "tools")]
mod up;

use chatroom_host::failure::Failure;
use clap::Subcommand;
use std::process::ExitCode;

/// The subcommands.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Serve(Box<chatroom_serve::Serve>),
    Grid(grid::Grid),
    Cert(cert::Cert),
    Health(health::Health),
    Status(status::Status),
    #[cfg(feature = "tools")]
    Run(Box<run::Run>),
    #[cfg(feature = "tools")]
    Test(test::Test),
    #[cfg(feature = "tools")]
    Up(up::Up),
    #[cfg(feature = "tools")]
    Top(top::Top),
    #[cfg(feature = "tools")]
    Chat(chat::Chat),
    #[cfg(feature = "tools")]
    Irc(irc::Irc),
    #[cfg(feature = "tools")]
    Ask(ask::Ask),
    #[cfg(feature = "tools")]
    Entity(entity::Entity),
    #[cfg(feature = "tools")]
    Kv(kv::Kv),
    #[cfg(feature = "tools")]
    Backup(backup::Backup),
    #[cfg(feature = "tools")]
    Restore(backup::Restore),
    #[cfg(feature = "tools")]
    Say(talk::Say),
    #[cfg(feature = "tools")]
    Watch(talk::Watch),
    #[cfg(feature = "tools")]
    Get(talk::Get),
    #[cfg(feature = "tools")]
    Ovid(ovid::Ovid),
    #[cfg(feature = "tools")]
    Master(lab::Master),
    #[cfg(feature = "tools")]
    Grade(lab::Grade),
    #[cfg(feature = "tools")]
    Lab(lab::Lab),
    #[cfg(feature = "tools")]
    Replay(replay::Replay),
    #[cfg(feature = "tools")]
    Sim(chatroom_sim_commands::Sim),
    #[cfg(feature = "tools")]
    Completions(completions::Completions),
}

impl Command {
    pub(crate) fn run(self) -> Result<ExitCode, Failure> {
        match self {
            Self::Serve(serve) => serve.run(),
            Self::Grid(grid) => grid.run(),
            Self::Cert(cert) => cert.run(),
            Self::Health(health) => health.run(),
            Self::Status(status) => status.run(),
            #[cfg(feature = "tools")]
            Self::Run(run) => run.run(),
            #[cfg(feature = "tools")]
            Self::Test(test) => test.run(),
            #[cfg(feature = "tools")]
            Self::Up(up) => up.run(),
            #[cfg(feature = "tools")]
            Self::Top(top) => top.run(),
            #[cfg(feature = "tools")]
            Self::Chat(chat) => chat.run(),
            #[cfg(feature = "tools")]
            Self::Irc(irc) => irc.run(),
            #[cfg(feature = "tools")]
            Self::Ask(ask) => ask.run(),
            #[cfg(feature = "tools")]
            Self::Entity(entity) => entity.run(),
            #[cfg(feature = "tools")]
            Self::Kv(kv) => kv.run(),
            #[cfg(feature = "tools")]
            Self::Backup(backup) => backup.run(),
            #[cfg(feature = "tools")]
            Self::Restore(restore) => restore.run(),
            #[cfg(feature = "tools")]
            Self::Say(say) => say.run(),
            #[cfg(feature = "tools")]
            Self::Watch(watch) => watch.run(),
            #[cfg(feature = "tools")]
            Self::Get(get) => get.run(),
            #[cfg(feature = "tools")]
            Self::Ovid(ovid) => ovid.run(),
            #[cfg(feature = "tools")]
            Self::Master(master) => master.run(),
            #[cfg(feature = "tools")]
            Self::Grade(grade) => grade.run(),
            #[cfg(feature = "tools")]
            Self::Lab(lab) => lab.run(),
            #[cfg(feature = "tools")]
            Self::Replay(replay) => replay.run(),
            #[cfg(feature = "tools")]
            Self::Sim(sim) => sim.run(),
            #[cfg(feature = "tools")]
            Self::Completions(completions) => completions.run(),
        }
    }
}
