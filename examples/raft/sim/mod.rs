//! Raft on the simulator: what its clients send, and which properties must hold.

mod bugs;
mod model;
mod safety;
#[cfg(test)]
mod scenarios;
#[cfg(test)]
mod tests;

use super::log::Log;
use super::{Raft, Role};
use bugs::{Breakable, Bug};
use chatroom_cli::simulation::{Choice, Cluster, Simulation};
use safety::Safety;

/// Further options of the `sim` commands.
#[derive(Clone, Copy, clap::Args)]
pub(super) struct Flags {
    /// Inject a bug into every server.
    #[arg(long, value_name = "NAME")]
    broken: Option<Bug>,
    /// Fail a sweep in which no leader is deposed with uncommitted entries.
    #[arg(long)]
    must_depose: bool,
}

pub(super) fn simulation(flags: Flags) -> Simulation<Breakable> {
    let simulation = Simulation::<Breakable>::new(request)
        .configure(move |config| config.protocol.1 = flags.broken)
        .unreliable_messages()
        .describe_states(|server| describe(&server.raft))
        .observe_with(Safety::default)
        .linearizable(model::checker())
        .eventually("progress", progress);
    // A sweep without partitions can't reach this.
    if flags.must_depose {
        return simulation.must_reach("a leader was deposed with uncommitted entries", is_deposed);
    }
    simulation
}

/// A leader has uncommitted entries, and another has been elected in a later term.
fn is_deposed(cluster: &Cluster<'_, Breakable>) -> bool {
    let servers = || cluster.servers().map(|(_, server)| &server.raft);
    let leaders = || servers().filter(|raft| matches!(raft.role, Role::Leader(_)));
    let latest = leaders().map(|raft| raft.log.term).max();
    leaders().any(|raft| Some(raft.log.term) < latest && raft.commit < raft.log.entries.len())
}

fn describe(raft: &Raft) -> String {
    let role = match raft.role {
        Role::Follower { .. } => "follower",
        Role::Candidate { .. } => "candidate",
        Role::Leader(_) => "leader",
    };
    let Log { term, entries, .. } = &raft.log;
    format!(
        "{role} in term {term}, {} of {} entries committed",
        raft.commit,
        entries.len()
    )
}

fn request(id: u64, choice: Choice) -> String {
    let key = ["x", "y"][choice.on("key").below(2) as usize];
    if choice.on("writes").chance(500) {
        format!("{id} set {key} v{id}")
    } else {
        format!("{id} get {key}")
    }
}

/// There is a leader, every server has applied its whole log, and clients have their replies.
fn progress(cluster: &Cluster<'_, Breakable>) {
    let servers = || cluster.servers().map(|(_, server)| &server.raft);
    let leader = servers().find(|raft| matches!(raft.role, Role::Leader(_)));
    let leader = leader.expect("a majority is running, but has elected no leader");
    let last = leader.log.entries.len();
    let applied: Vec<_> = servers().map(|raft| raft.commit).collect();
    assert!(
        applied.iter().all(|index| *index == last),
        "the leader's log ends at index {last}, but the commit indexes are stuck at {applied:?}"
    );
    assert_eq!(cluster.unanswered(), 0, "final requests got no reply");
}
