//! Checks what handlers, queries and searches have read against the versions of the entities.

use crate::feed;
use crate::history::{Entity, History, Reading, Request, Version};
use crate::message::{Address, Origin, Place, fields};
use crate::read::Read;
use crate::search::Search;
use crate::servers::exerciser::{PEEK, digest};
use crate::servers::extras::is_progress;
use crate::servers::fields::found_at;
use crate::{Checked, violated};
use chatroom_sim::sometimes::Sometimes;
use std::collections::BTreeSet;

pub(super) fn check(history: &History, retains_all: bool, counts: &mut Sometimes) -> Checked {
    for reading in &history.readings {
        // An early run that has read another version must not commit.
        if reading.task.place != Place::Early || history.is_delivered(&reading.task.id) {
            check_reading(history, reading, retains_all)?;
        }
    }
    for request in &history.requests {
        if request.made.call.target.handler == PEEK {
            check_query(history, request, counts)?;
        }
    }
    let mut searches = history.searches.iter();
    searches.try_for_each(|search| check_search(history, search, counts))
}

/// Returns the states that an entity may have had at some time from `from` to `to`.
pub(super) fn states_between<'a>(
    history: &'a History,
    entity: &Address,
    from: u64,
    to: u64,
) -> Vec<&'a str> {
    let Some(entity) = history.entities.get(entity) else {
        return vec![""];
    };
    let maker = |version: &Version| Some(&history.deliveries[version.made_by?]);
    let has_replied = |version: &Version| {
        let call = maker(version).map(|maker| &maker.task.call);
        // A query's reply proves no commit: another attempt of it may join the mailbox much later.
        let call = call.filter(|call| call.target.handler != PEEK);
        history.requests.iter().any(|request| {
            request.replied_at <= from
                && Some(&request.made.call) == call
                && request.reply.as_ref().is_some_and(|reply| reply.is_ok())
        })
    };
    let versions = &entity.versions.0;
    let known = versions
        .iter()
        .rposition(|version| version.settled_at <= from || has_replied(version));
    let possible = versions[known.unwrap_or(0)..].iter();
    let possible = possible.filter(|version| maker(version).is_none_or(|maker| maker.at <= to));
    possible.map(|version| &*version.state).collect()
}

fn check_query(history: &History, request: &Request, counts: &mut Sometimes) -> Checked {
    let call = &request.made.call;
    let Some(reply) = request.reply.as_ref().filter(|reply| reply.is_ok()) else {
        return Ok(());
    };
    let entity = &call.target.entity;
    let states = states_between(history, entity, request.began_at, request.replied_at);
    if !states.iter().any(|state| digest(state) == *reply) {
        let text = format!("{call} got {reply}, which is the digest of none of {states:?}");
        return violated("linearizable", text);
    }
    if !history
        .deliveries
        .iter()
        .any(|delivery| delivery.task.call == *call)
    {
        counts.hit("answered a query without the log");
    }
    Ok(())
}

/// Checks that the data belong to the state in their task.
fn check_reading(history: &History, reading: &Reading, retains_all: bool) -> Checked {
    let Reading { task, read, data } = reading;
    let none = Entity::default();
    let entity = history.entities.get(task.entity()).unwrap_or(&none);
    let agrees = |version: &Version| match read {
        Read::Items { .. } => read.data(&version.maps, &[]) == *data,
        Read::Events { after, limit } => {
            has_events(entity, version, data, (*after, *limit), retains_all)
        }
    };
    let is_right = if history.is_feed(task.entity()) {
        read.data(&feed::maps(&task.state), &[]) == *data
    } else {
        let mut versions = entity.versions.0.iter();
        versions.any(|version| version.state == task.state && agrees(version))
    };
    if !is_right {
        let call = &task.call;
        let state = &task.state;
        let text = format!("{call} got {data:?} for {read:?}, which does not belong to `{state}`");
        return violated("snapshot", text);
    }
    check_progress_precedes(history, entity, reading)
}

/// Returns whether `data` answers a read of events at `version`.
fn has_events(
    entity: &Entity,
    version: &Version,
    data: &str,
    (after, limit): (usize, usize),
    retains_all: bool,
) -> bool {
    let [last, first, page] = fields(data);
    let (Ok(last), Ok(first)) = (last.parse::<usize>(), first.parse::<usize>()) else {
        return false;
    };
    let page: Vec<_> = page.split_terminator('\t').collect();
    // Only the subscriber knows where the events of background tasks are among the entity's own.
    let mut stream: Vec<_> = entity.received.values().collect();
    if !stream.iter().any(|event| is_progress(event)) {
        stream = entity.events.iter().collect::<Vec<_>>();
    }
    let own_among = |count| {
        let events = stream.iter().take(count);
        events.filter(|event| !is_progress(event)).count()
    };
    let skipped = first.saturating_sub(1);
    let expected = stream.iter().skip(skipped);
    let is_whole = page.len() == limit.min(last.saturating_sub(skipped))
        && (skipped == after.min(last) || Some(own_among(skipped)) == version.deleted_events);
    own_among(last) == version.events
        && Some(own_among(skipped)) >= version.deleted_events
        && expected
            .zip(&page)
            .all(|(expected, event)| expected == event)
        && (page.is_empty() || (first > after && first + page.len() <= last + 1))
        && (!retains_all || is_whole)
}

/// Checks that a background task's callback sees all events of that background task.
fn check_progress_precedes(history: &History, owner: &Entity, reading: &Reading) -> Checked {
    let Reading { task, read, data } = reading;
    let (Origin::Callback(_), Read::Events { .. }) = (&task.origin, read) else {
        return Ok(());
    };
    let [last, _] = fields(data);
    let background_tasks = history
        .pending_requests
        .iter()
        .filter(|begun| Some(begun.tag) == task.pending_request);
    let attempts =
        background_tasks.flat_map(|background_task| history.attempts_of(background_task));
    let events: BTreeSet<_> = attempts.flat_map(|attempt| &attempt.events).collect();
    let mut later = owner.received.range(last.parse().unwrap_or(0) + 1..);
    match later.find(|(_, event)| events.contains(event)) {
        Some((_, event)) => violated("no-gap", format!("{event} came after {}", task.call)),
        None => Ok(()),
    }
}

/// Pages are no snapshot. But a key that is found has matched at some time, and one that has had the
/// same place throughout is found once, and in that place.
fn check_search(history: &History, search: &Search, counts: &mut Sometimes) -> Checked {
    let Search { find, pages, .. } = search;
    let found = pages.concat();
    let entities = history
        .entities
        .keys()
        .filter(|entity| entity.kind == find.kind);
    let mut steady = Vec::new();
    let mut possible = BTreeSet::new();
    for entity in entities {
        let end = search.ended_at.unwrap_or(u64::MAX);
        let states = states_between(history, entity, search.began_at, end);
        let places: BTreeSet<_> = states.iter().map(|state| found_at(find, state)).collect();
        if let Some(Some(place)) = places.last() {
            possible.insert(&entity.key);
            steady.extend((places.len() == 1).then_some((*place, &entity.key)));
        }
    }
    steady.sort_unstable();
    if find.is_descending {
        steady.reverse();
    }
    let steady: Vec<_> = steady.into_iter().map(|(_, key)| key).collect();
    let has_order = found
        .iter()
        .filter(|key| steady.contains(key))
        .eq(steady.iter().copied());
    if !has_order
        || !found.iter().all(|key| possible.contains(key))
        || pages.iter().any(|page| page.len() > find.limit)
    {
        return violated(
            "find",
            format!("{find:?} got {pages:?}: expected {steady:?}, and no key beyond {possible:?}"),
        );
    }
    if found.len() > find.limit {
        counts.hit("found keys on several pages");
    }
    Ok(())
}
