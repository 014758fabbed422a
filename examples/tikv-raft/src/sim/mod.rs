//! The store on the simulator: what its clients send, and which properties must hold.

mod mistakes;
// Clients may expect the same of both stores.
#[path = "../../../raft/sim/model.rs"]
mod model;
#[cfg(test)]
mod tests;

use crate::event::StoreEvent;
use chatroom_cli::simulation::{Choice, Cluster, Simulation};
use mistakes::{Breakable, Mistake};
use raft::StateRole;
use std::collections::BTreeMap;

/// Further options of the `sim` commands.
#[derive(clap::Args)]
pub(crate) struct Flags {
    /// Inject an integration mistake into every server.
    #[arg(long, value_name = "NAME")]
    broken: Option<Mistake>,
}

pub(crate) fn simulation(Flags { broken }: Flags) -> Simulation<Breakable> {
    Simulation::<Breakable>::new(request)
        .configure(move |config| config.protocol = broken)
        .unreliable_messages()
        .on_event("election-safety", election_safety)
        .on_event("state-machine-safety", state_machine_safety)
        .linearizable(model::checker())
        .eventually("progress", progress)
}

fn request(id: u64, choice: Choice) -> String {
    let key = ["x", "y"][choice.on("key").below(2) as usize];
    if choice.on("writes").chance(500) {
        format!("{id} set {key} v{id}")
    } else {
        format!("{id} get {key}")
    }
}

fn election_safety(leaders: &mut BTreeMap<u64, u32>, server: u32, event: &StoreEvent) {
    if let StoreEvent::Elected { term } = *event {
        let earlier = leaders.insert(term, server);
        assert_eq!(earlier, None, "term {term} has had a leader already");
    }
}

fn state_machine_safety(terms: &mut BTreeMap<u64, u64>, _: u32, event: &StoreEvent) {
    if let StoreEvent::Applied { index, term } = *event {
        let first = *terms.entry(index).or_insert(term);
        assert_eq!(term, first, "entry {index} was applied with two terms");
    }
}

/// There is a leader, every server has applied its whole log, and clients have their replies.
fn progress(cluster: &Cluster<'_, Breakable>) {
    let servers = || cluster.servers().map(|(_, server)| &server.store.node.raft);
    let leader = servers().find(|raft| raft.state == StateRole::Leader);
    let leader = leader.expect("a majority is running, but has elected no leader");
    let last = leader.raft_log.last_index();
    let applied: Vec<_> = servers().map(|raft| raft.raft_log.applied).collect();
    assert!(
        applied.iter().all(|index| *index == last),
        "the leader's log ends at index {last}, but the servers are stuck at {applied:?}"
    );
    assert_eq!(cluster.unanswered(), 0, "final requests got no reply");
}
