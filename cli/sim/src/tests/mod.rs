//! The tests that treat all protocols alike. They select servers as a command line does.

mod injected_bugs;
mod invariants;
mod reports;
mod saved_plans;
mod situation;
mod sweeps;
mod waivers;

use crate::ServerOptions;
use chatroom_sim::generate::Profile;
use chatroom_sim::subject::AnySubject;
use clap::Parser;

/// The options of `chatroom sim sweep` that say what runs.
#[derive(Debug, Parser)]
#[command(no_binary_name = true)]
struct Setup {
    #[command(flatten)]
    servers: ServerOptions,
    #[arg(long)]
    profile: Option<Profile>,
}

impl Setup {
    fn new(options: &[&str]) -> Self {
        Self::try_parse_from(options).unwrap()
    }

    fn profile(&self, subject: &dyn AnySubject) -> Profile {
        self.profile.unwrap_or_else(|| subject.default_profile())
    }
}

/// Returns the same servers with `bug`, and without any.
fn with_and_without(servers: &ServerOptions, bug: &str) -> [Box<dyn AnySubject + Sync>; 2] {
    let mut servers = servers.clone();
    servers.broken = Some(bug.parse().unwrap());
    let buggy = servers.subject().unwrap();
    if let Some(crate::InjectedBug::Commit(bug)) = servers.broken
        && bug.is_of_paxos_commit()
    {
        servers.commit = Some(crate::CommitBy::Paxos);
    }
    if servers.order.is_none() {
        servers.protocol = Some(servers.protocol().unwrap());
    }
    servers.broken = None;
    [buggy, servers.subject().unwrap()]
}

/// Fails with all problems at once, since one change to a protocol may affect many seeds and plans.
#[track_caller]
fn assert_none(problems: impl IntoIterator<Item = String>, remedy: &str) {
    let problems: Vec<_> = problems.into_iter().collect();
    assert!(problems.is_empty(), "{}\n{remedy}", problems.join("\n"));
}
