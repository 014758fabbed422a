//! The metrics of entities.

use crate::directory::Directory;
use crate::entities::Entities;
use crate::replica::Replica;
use chatroom_core::NamedGauge;

/// Returns the gauges of each shard that has a replica among `replicas`, which go by group index.
pub(crate) fn gauges(
    directory: &Directory,
    replicas: &[Option<Replica>],
) -> impl Iterator<Item = NamedGauge> {
    let gauge = |name, help, count: fn(&Entities) -> usize| {
        let groups =
            (0..replicas.len()).filter(|group| directory.agent_of(*group).kind.is::<Entities>());
        let values = groups.filter_map(|group| {
            let state = &replicas[group].as_ref()?.state;
            let buckets = state.buckets.keys().filter_map(|id| state.entities(*id));
            Some((
                directory.name_of(group),
                buckets.map(count).sum::<usize>() as u64,
            ))
        });
        NamedGauge {
            name,
            help,
            label: "agent",
            values: values.collect(),
        }
    };
    [
        gauge(
            "entity_keys",
            "Entities that have a state",
            Entities::count_keys,
        ),
        gauge(
            "entity_calls",
            "Calls that wait in mailboxes, or are running",
            Entities::count_calls,
        ),
        gauge(
            "entity_tasks",
            "Tasks that wait, pause between attempts, or are running",
            Entities::count_background_tasks,
        ),
        gauge(
            "entity_tasks_running",
            "Tasks on which a supervisor has a lease",
            Entities::count_running_background_tasks,
        ),
        gauge(
            "entity_stuck",
            "Entities whose oldest call is parked or being retried, tasks that can't begin, and schedules that can't be planned",
            Entities::count_stuck,
        ),
        gauge(
            "entity_dead_letters",
            "Calls that have failed with nobody to tell, and wait for an operator",
            Entities::count_dead_letters,
        ),
        gauge(
            "entity_dead_letters_evicted",
            "Dead letters that were ever removed to make room for newer ones",
            Entities::count_evicted,
        ),
    ]
    .into_iter()
    .filter(|gauge| !gauge.values.is_empty())
}
