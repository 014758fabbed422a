//! All subcommands, and the options and connections that they share.
//!
//! Without the feature `tools`, the program has only the subcommands that a server image needs.

#[cfg(unix)]
mod cert;
#[cfg(unix)]
pub(crate) mod connection;
#[cfg(unix)]
mod grid;
#[cfg(unix)]
mod group;
#[cfg(unix)]
mod health;
#[cfg(unix)]
#[cfg_attr(
    not(feature = "tools"),
    allow(dead_code, reason = "only the chat clients use all of it")
)]
pub(crate) mod servers;
#[cfg(unix)]
mod status;
#[cfg(unix)]
mod status_query;

#[cfg(all(unix, feature = "tools"))]
mod ask;
#[cfg(all(unix, feature = "tools"))]
mod backup;
#[cfg(all(unix, feature = "tools"))]
mod chat;
#[cfg(all(unix, feature = "tools"))]
mod client_options;
#[cfg(feature = "tools")]
mod completions;
#[cfg(all(unix, feature = "tools"))]
mod disk_usage;
#[cfg(all(unix, feature = "tools"))]
mod entity;
#[cfg(all(unix, feature = "tools"))]
mod irc;
#[cfg(all(unix, feature = "tools"))]
mod kv;
#[cfg(all(unix, feature = "tools"))]
mod lab;
#[cfg(all(unix, feature = "tools"))]
mod ovid;
#[cfg(all(unix, feature = "tools"))]
mod programs;
#[cfg(feature = "tools")]
mod replay;
#[cfg(all(unix, feature = "tools"))]
mod run;
#[cfg(all(unix, feature = "tools"))]
mod talk;
#[cfg(all(unix, feature = "tools"))]
pub(crate) mod test;
#[cfg(all(unix, feature = "tools"))]
mod top;
#[cfg(all(unix, feature = "tools"))]
mod up;

use chatroom_host::failure::Failure;
use clap::Subcommand;
use std::process::ExitCode;

/// The subcommands.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    #[cfg(unix)]
    Serve(Box<chatroom_serve::Serve>),
    #[cfg(unix)]
    Grid(grid::Grid),
    #[cfg(unix)]
    Cert(cert::Cert),
    #[cfg(unix)]
    Health(health::Health),
    #[cfg(unix)]
    Status(status::Status),
    #[cfg(all(unix, feature = "tools"))]
    Run(Box<run::Run>),
    #[cfg(all(unix, feature = "tools"))]
    Test(test::Test),
    #[cfg(all(unix, feature = "tools"))]
    Up(up::Up),
    #[cfg(all(unix, feature = "tools"))]
    Top(top::Top),
    #[cfg(all(unix, feature = "tools"))]
    Chat(chat::Chat),
    #[cfg(all(unix, feature = "tools"))]
    Irc(irc::Irc),
    #[cfg(all(unix, feature = "tools"))]
    Ask(ask::Ask),
    #[cfg(all(unix, feature = "tools"))]
    Entity(entity::Entity),
    #[cfg(all(unix, feature = "tools"))]
    Kv(kv::Kv),
    #[cfg(all(unix, feature = "tools"))]
    Backup(backup::Backup),
    #[cfg(all(unix, feature = "tools"))]
    Restore(backup::Restore),
    #[cfg(all(unix, feature = "tools"))]
    Say(talk::Say),
    #[cfg(all(unix, feature = "tools"))]
    Watch(talk::Watch),
    #[cfg(all(unix, feature = "tools"))]
    Get(talk::Get),
    #[cfg(all(unix, feature = "tools"))]
    Ovid(ovid::Ovid),
    #[cfg(all(unix, feature = "tools"))]
    Master(lab::Master),
    #[cfg(all(unix, feature = "tools"))]
    Grade(lab::Grade),
    #[cfg(all(unix, feature = "tools"))]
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
            #[cfg(unix)]
            Self::Serve(serve) => serve.run(),
            #[cfg(unix)]
            Self::Grid(grid) => grid.run(),
            #[cfg(unix)]
            Self::Cert(cert) => cert.run(),
            #[cfg(unix)]
            Self::Health(health) => health.run(),
            #[cfg(unix)]
            Self::Status(status) => status.run(),
            #[cfg(all(unix, feature = "tools"))]
            Self::Run(run) => run.run(),
            #[cfg(all(unix, feature = "tools"))]
            Self::Test(test) => test.run(),
            #[cfg(all(unix, feature = "tools"))]
            Self::Up(up) => up.run(),
            #[cfg(all(unix, feature = "tools"))]
            Self::Top(top) => top.run(),
            #[cfg(all(unix, feature = "tools"))]
            Self::Chat(chat) => chat.run(),
            #[cfg(all(unix, feature = "tools"))]
            Self::Irc(irc) => irc.run(),
            #[cfg(all(unix, feature = "tools"))]
            Self::Ask(ask) => ask.run(),
            #[cfg(all(unix, feature = "tools"))]
            Self::Entity(entity) => entity.run(),
            #[cfg(all(unix, feature = "tools"))]
            Self::Kv(kv) => kv.run(),
            #[cfg(all(unix, feature = "tools"))]
            Self::Backup(backup) => backup.run(),
            #[cfg(all(unix, feature = "tools"))]
            Self::Restore(restore) => restore.run(),
            #[cfg(all(unix, feature = "tools"))]
            Self::Say(say) => say.run(),
            #[cfg(all(unix, feature = "tools"))]
            Self::Watch(watch) => watch.run(),
            #[cfg(all(unix, feature = "tools"))]
            Self::Get(get) => get.run(),
            #[cfg(all(unix, feature = "tools"))]
            Self::Ovid(ovid) => ovid.run(),
            #[cfg(all(unix, feature = "tools"))]
            Self::Master(master) => master.run(),
            #[cfg(all(unix, feature = "tools"))]
            Self::Grade(grade) => grade.run(),
            #[cfg(all(unix, feature = "tools"))]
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
