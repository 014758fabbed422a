//! Checks the replies to clients: each client reads its own writes (property 5), replies match what
//! happened (property 9), and no client starves (property 12).
//!
//! The properties are numbered as in docs/reference/guarantees.md. A *watcher* is a client that has
//! sent `watch`.

use super::client::{ClientState, PendingRequest, Request, WatchEvent, is_refusal};
use super::sessions::{MAX_HEARTBEAT, shown};
use super::{
    BOUNDS, Chat, CheckResult, EMPTY_START, Judge, NO_CREATION, NO_DUPLICATION, OWN, REPLIES,
    SETTLED, cases, past, violated,
};
use chatroom_chat::HISTORY;
use chatroom_core::{CloseReason, MASTERS};
use chatroom_machine::{Duration, Instant, ListenerId};
use chatroom_sim::names::{Incarnation, Peer};

/// How long a client's bytes may take to reach its server.
const IN_FLIGHT: Duration = Duration::from_millis(1);

impl Judge {
    pub(super) fn handle_client_opened(
        &mut self,
        now: Instant,
        who: Incarnation,
        link: u64,
        peer: Peer,
    ) {
        let index = link as usize;
        self.link(link).client = Some(Box::new(ClientState::accepted(now)));
        self.state_mut(who).clients.push(index);
        if let Peer::Client(client) = peer {
            self.clients.insert(client, index);
        }
    }

    /// Handles a server's report that a client's connection ended.
    pub(super) fn handle_client_closed(
        &mut self,
        now: Instant,
        step: u64,
        who: Incarnation,
        link: usize,
        reason: CloseReason,
    ) -> CheckResult {
        let count = self.state(who).clients.len();
        let state = &mut self.incarnations[who.host.index()][who.number as usize];
        state.clients.retain(|held| *held != link);
        let client = self.links[link].client.as_ref();
        if let Some(client) = client.filter(|client| client.ambiguous) {
            // Its open broadcasts may have been attributed to another client.
            state.misattributed.extend(client.pending_broadcasts());
        }
        let right = match reason {
            CloseReason::Finished | CloseReason::Broken => {
                client.is_some_and(|client| client.disconnected)
            }
            CloseReason::Ending => self.state(who).shutting_down,
            CloseReason::Crowded => {
                self.sometimes.hit(cases::CROWDED);
                // A server without room closes half of the new connections at once. A client that
                // has finished sending needs no connection slot, and may lose replies that it does
                // not read.
                count >= self.limits.unidentified / 2
                    && client.is_some_and(|m| m.commands == 0 || m.was_refused() || m.disconnected)
            }
            CloseReason::Full | CloseReason::Idle => {
                self.sometimes.hit(cases::MASTERS_FULL);
                client.is_some_and(|m| m.not_reading || m.was_refused())
            }
            CloseReason::Http => {
                self.sometimes.hit(cases::HTTP);
                client.is_some_and(|m| {
                    m.requests
                        .iter()
                        .any(|pending| pending.request == Request::Http)
                })
            }
            CloseReason::FellBehind => {
                self.sometimes.hit(cases::WATCHER_DROPPED);
                client.is_some_and(|client| {
                    client.expected_events.is_some() || client.watch_ambiguous
                })
            }
            _ => false,
        };
        let held = &self.links[link];
        let unread = held.client_sent - held.server_received.min(held.client_sent);
        // A refused client was told so; it reads that reply or is closed.
        let refused = held.client.as_ref().is_some_and(|m| m.was_refused());
        let voluntary = matches!(reason, CloseReason::Crowded | CloseReason::Idle) && !refused;
        if right && voluntary && unread > 0 && past(held.client_sent_at, IN_FLIGHT, now) {
            let text = format!(
                "server {who} closed a master's connection ({reason}) without reading {unread} bytes that had been sent by {}",
                held.client_sent_at
            );
            return violated(BOUNDS, text, &[step]);
        }
        if right {
            return Ok(());
        }
        violated(
            BOUNDS,
            format!("server {who} closed a master's connection: {reason}"),
            &[step],
        )
    }

    /// Handles the close of an accepted connection from which the server never read.
    pub(super) fn handle_refused(
        &self,
        step: u64,
        who: Incarnation,
        listener: ListenerId,
    ) -> CheckResult {
        if listener != MASTERS || self.state(who).shutting_down {
            return Ok(());
        }
        let text = format!("server {who} refused a master without reading from it");
        violated(BOUNDS, text, &[step])
    }

    pub(super) fn handle_received<M: Chat>(
        &mut self,
        now: Instant,
        step: u64,
        who: Incarnation,
        link: u64,
        bytes: &[u8],
    ) {
        let index = link as usize;
        if bytes.last() != Some(&b'\n') {
            self.sometimes.hit(cases::SPLIT_LINE);
            let last = bytes.len().saturating_sub(4);
            let cut = std::str::from_utf8(bytes)
                .err()
                .is_some_and(|error| error.error_len().is_none() && error.valid_up_to() >= last);
            if cut {
                self.sometimes.hit(cases::SPLIT_CHARACTER);
            }
        }
        let limit = self.limits.text;
        let side = usize::from(self.links[index].sides[1].who == Some(who));
        let link = &mut self.links[index];
        link.sides[side].last_received = now;
        if bytes.len() as u64 > MAX_HEARTBEAT {
            link.sides[side].last_busy = now;
        }
        link.sides[side].received += bytes.len() as u64;
        link.sides[side].within_line = !bytes.ends_with(b"\n");
        link.server_received += bytes.len() as u64;
        let Some(client) = &mut link.client else {
            return;
        };
        let state = &self.incarnations[who.host.index()][who.number as usize];
        let requests = client.handle_input(bytes, limit);
        let has_broadcast = requests
            .iter()
            .any(|request| matches!(request, Request::Broadcast(_)));
        if has_broadcast && requests.last().is_some_and(|last| *last == Request::Get) {
            self.sometimes.hit(cases::PIPELINED);
        }
        for mut request in requests {
            client.lines += 1;
            if let Request::Other(line) = request {
                if M::is_command(&self.limits, &line) {
                    client.commands += 1;
                    client.added += 1;
                    self.added_commands.push(line);
                    continue;
                }
                request = Request::Invalid;
            }
            client.commands += u64::from(!matches!(request, Request::Invalid | Request::Http));
            if let Request::Watch(count) = request
                && client.expected_events.is_none()
            {
                // Only then is the `watch` certain to take effect at once, and the client to have a
                // connection slot.
                if client.lines == 1 && state.clients.len() <= self.limits.masters {
                    let count = count.min(HISTORY);
                    let past = WatchEvent::last(&state.watch_events, count, self.limits.watch / 2);
                    let past = past.iter().map(|event| (now, event.clone()));
                    client.expected_events = Some(past.collect());
                } else {
                    client.watch_ambiguous = true;
                }
            }
            client.requests.push_back(PendingRequest {
                request,
                at: now,
                step,
                entries: state.ends.len(),
                alive: state.alive.len() - 1,
                done: None,
            });
        }
    }

    pub(super) fn handle_sent(
        &mut self,
        now: Instant,
        step: u64,
        who: Incarnation,
        link: u64,
        bytes: &[u8],
    ) {
        let index = link as usize;
        let side = usize::from(self.links[index].sides[1].who == Some(who));
        let held = &mut self.links[index];
        held.sides[side].sent += bytes.len() as u64;
        if let Some(client) = &mut held.client {
            client.last_output = now;
            if !client.handle_output(step, bytes) {
                self.sometimes.hit(cases::LONG_REPLY);
            }
            self.unchecked.push(index);
            self.unchecked_at = now;
        }
    }

    /// Finds the client whose broadcast an incarnation (one run of a server) reports as accepted.
    pub(super) fn attribute(&mut self, step: u64, who: Incarnation, text: &str) -> CheckResult {
        let state = &self.incarnations[who.host.index()][who.number as usize];
        let position = state.ends.len() + 1;
        let mut found: Vec<(usize, usize)> = Vec::new();
        for link in &state.clients {
            if let Some(client) = &self.links[*link].client
                && let Some(index) = client.executable().position(|pending| {
                    pending.done.is_none()
                        && matches!(&pending.request, Request::Broadcast(other) if **other == *text)
                })
            {
                found.push((*link, index));
            }
        }
        let Some((link, index)) = found.first().copied() else {
            let misattributed = &mut self.state_mut(who).misattributed;
            if let Some(index) = misattributed.iter().position(|other| **other == *text) {
                misattributed.swap_remove(index);
                return Ok(());
            }
            let mut earlier = self.state(who).broadcasts.iter();
            let (property, fault) = if earlier.any(|broadcast| *broadcast.text == *text) {
                (NO_DUPLICATION, "masters had requested fewer times")
            } else {
                (NO_CREATION, "no master had requested")
            };
            let text = format!(
                "server {who} reported a broadcast of {}, which {fault}",
                shown(text)
            );
            return violated(property, text, &[step]);
        };
        if found.len() > 1 {
            for (link, _) in &found {
                if let Some(client) = &mut self.links[*link].client {
                    client.ambiguous = true;
                }
            }
        }
        if let Some(client) = &mut self.links[link].client {
            client.requests[index].done = Some(position);
            // Otherwise each broadcast of a client that only broadcasts would take longer than the
            // last.
            client.remove_completed();
        }
        Ok(())
    }

    /// Records a line that a server must send to all its watchers.
    pub(super) fn queue_watch_event(&mut self, now: Instant, who: Incarnation, event: WatchEvent) {
        let state = &mut self.incarnations[who.host.index()][who.number as usize];
        for link in &state.clients {
            if let Some(client) = &mut self.links[*link].client
                && let Some(expected) = &mut client.expected_events
            {
                expected.push_back((now, event.clone()));
            }
        }
        state.watch_events.push(event);
    }

    /// Checks the replies of a moment, once all events of that moment are known.
    pub(super) fn check_replies(&mut self) -> CheckResult {
        let mut links = std::mem::take(&mut self.unchecked);
        for link in links.drain(..) {
            let Some(mut client) = self.links[link].client.take() else {
                continue;
            };
            let who = self.links[link].sides[1].who;
            let result = match who {
                Some(who) => self.check_client(who, &mut client),
                None => Ok(()),
            };
            self.links[link].client = Some(client);
            result?;
        }
        self.unchecked = links;
        Ok(())
    }

    fn check_client(&mut self, who: Incarnation, client: &mut ClientState) -> CheckResult {
        while let Some((step, line)) = client.replies.pop_front() {
            let Ok(line) = std::str::from_utf8(&line) else {
                return violated(
                    REPLIES,
                    format!("server {who} sent a master bytes that are not UTF-8"),
                    &[step],
                );
            };
            if let Some(event) = parse_watch_event(line) {
                client.received_events.push_back((step, event));
            } else if let Some(body) = line.strip_prefix("messages ") {
                let pending = self.take_request(who, client, step, &Request::Get, line)?;
                self.check_get(who, client, step, &pending, body.as_bytes())?;
            } else if let Some(ids) = line.strip_prefix("alive ") {
                let pending = self.take_request(who, client, step, &Request::Alive, line)?;
                self.check_alive(who, step, &pending, ids)?;
            } else if line.starts_with("error ") {
                self.check_error(who, client, step, line)?;
            } else if self.added_commands.is_empty() {
                let text = format!(
                    "server {who} sent a master the invalid line {}",
                    shown(line)
                );
                return violated(REPLIES, text, &[step]);
            }
        }
        self.check_watch(who, client)
    }

    /// Removes and returns the request that a reply belongs to: the first open one.
    fn take_request(
        &mut self,
        who: Incarnation,
        client: &mut ClientState,
        step: u64,
        request: &Request,
        line: &str,
    ) -> Result<PendingRequest, super::Violation> {
        while let Some(pending) = client.next_unanswered() {
            match &pending.request {
                Request::Broadcast(text) if client.ambiguous => {
                    self.state_mut(who).misattributed.push(text.clone());
                }
                Request::Broadcast(text) => {
                    let text = format!(
                        "server {who} replied {} before it made the earlier broadcast of {}",
                        shown(line),
                        shown(text)
                    );
                    return violated(OWN, text, &[pending.step, step]);
                }
                Request::Get
                | Request::Alive
                | Request::Crash
                | Request::Invalid
                | Request::Http
                    if pending.request == *request =>
                {
                    return Ok(pending);
                }
                other => {
                    let text = format!("server {who} replied {} to {other:?}", shown(line));
                    return violated(REPLIES, text, &[pending.step, step]);
                }
            }
        }
        violated(
            REPLIES,
            format!("server {who} sent {} without a request", shown(line)),
            &[step],
        )
    }

    fn check_get(
        &self,
        who: Incarnation,
        client: &mut ClientState,
        step: u64,
        pending: &PendingRequest,
        body: &[u8],
    ) -> CheckResult {
        let state = self.state(who);
        let events = [pending.step, step];
        if !state.log.starts_with(body) {
            let property = if state.log.is_empty() {
                EMPTY_START
            } else {
                REPLIES
            };
            let same = state
                .log
                .iter()
                .zip(body)
                .take_while(|(a, b)| a == b)
                .count();
            let text = format!(
                "server {who} replied to a get with {} bytes, which differ from its log of {} bytes at byte {same}",
                body.len(),
                state.log.len()
            );
            return violated(property, text, &events);
        }
        let entries = match body.len() {
            0 => 0,
            len => match state.ends.binary_search(&len) {
                Ok(index) => index + 1,
                Err(_) => {
                    let text = format!("server {who} truncated a message in the reply to a get");
                    return violated(REPLIES, text, &events);
                }
            },
        };
        if entries < client.entries && !client.ambiguous {
            let text = format!(
                "server {who} replied to a get with {entries} messages, but the master had already broadcast or seen message {}",
                client.entries
            );
            return violated(OWN, text, &events);
        }
        let later = client.requests.iter().find_map(|pending| pending.done);
        if let Some(position) = later.filter(|position| *position <= entries && !client.ambiguous) {
            let text = format!(
                "server {who} replied to a get with {entries} messages, but the master broadcast message {position} after the get"
            );
            return violated(REPLIES, text, &events);
        }
        if entries < pending.entries {
            let text = format!(
                "server {who} replied to a get with {entries} messages, but its log had {}",
                pending.entries
            );
            return violated(REPLIES, text, &events);
        }
        client.entries = client.entries.max(entries);
        Ok(())
    }

    fn check_alive(
        &self,
        who: Incarnation,
        step: u64,
        pending: &PendingRequest,
        ids: &str,
    ) -> CheckResult {
        let mut set = 0_u64;
        let mut last = None;
        for id in ids.split(',') {
            let number = id.parse::<usize>().ok().filter(|n| *n < self.hosts);
            let ascends = number > last || last.is_none();
            match number {
                Some(number) if ascends && id == number.to_string() => set |= 1 << number,
                Some(_) | None => {
                    let text = format!(
                        "server {who} replied alive {}, which is not an ascending list of ids",
                        shown(ids)
                    );
                    return violated(REPLIES, text, &[pending.step, step]);
                }
            }
            last = number;
        }
        let state = self.state(who);
        if state.alive[pending.alive..].contains(&set) {
            return Ok(());
        }
        let text = format!(
            "server {who} replied alive {ids}, which contradicts the peers that it reported as up"
        );
        violated(REPLIES, text, &[pending.step, step])
    }

    fn check_error(
        &mut self,
        who: Incarnation,
        client: &mut ClientState,
        step: u64,
        line: &str,
    ) -> CheckResult {
        if is_refusal(line.as_bytes()) {
            // The server does nothing more for this client.
            client.refused = true;
            client.requests.clear();
            client.watch_ambiguous |= client.expected_events.take().is_some();
            return Ok(());
        }
        client.remove_completed();
        let is_due = |pending: &PendingRequest| match &pending.request {
            Request::Broadcast(_) => self.state(who).log_was_full,
            request => *request == Request::Invalid,
        };
        if client.added > 0 && !client.requests.front().is_some_and(is_due) {
            client.added -= 1;
            return Ok(());
        }
        if let Some(pending) = client.next_unanswered() {
            match &pending.request {
                Request::Invalid | Request::Other(_) => {
                    self.sometimes.hit(cases::REFUSED);
                    return Ok(());
                }
                Request::Broadcast(text) => {
                    let state = self.state(who);
                    let needed = state.log.len() + text.len() + usize::from(!state.ends.is_empty());
                    if needed as u64 > self.log_limit || client.ambiguous {
                        return Ok(());
                    }
                    let text = format!("server {who} refused a broadcast: {}", shown(line));
                    return violated(OWN, text, &[pending.step, step]);
                }
                // The error belongs to a broadcast that was wrongly marked as done.
                Request::Get
                | Request::Alive
                | Request::Watch(_)
                | Request::Crash
                | Request::Http
                    if client.ambiguous && self.state(who).log_was_full =>
                {
                    client.requests.push_front(pending);
                    return Ok(());
                }
                Request::Get
                | Request::Alive
                | Request::Watch(_)
                | Request::Crash
                | Request::Http => {
                    let text = format!(
                        "server {who} replied {} to {:?}",
                        shown(line),
                        pending.request
                    );
                    return violated(REPLIES, text, &[pending.step, step]);
                }
            }
        }
        // The error belongs to a broadcast that was wrongly marked as done, with no request after
        // it.
        if client.ambiguous && self.state(who).log_was_full {
            return Ok(());
        }
        violated(
            REPLIES,
            format!("server {who} sent {} without a request", shown(line)),
            &[step],
        )
    }

    fn check_watch(&mut self, who: Incarnation, client: &mut ClientState) -> CheckResult {
        let Some(expected) = &mut client.expected_events else {
            if !client.watch_ambiguous && !client.received_events.is_empty() {
                let step = client.received_events[0].0;
                return violated(
                    REPLIES,
                    format!("server {who} sent a watch event to a master that does not watch"),
                    &[step],
                );
            }
            client.received_events.clear();
            return Ok(());
        };
        while !expected.is_empty() {
            let Some((step, event)) = client.received_events.pop_front() else {
                break;
            };
            // A server that drops a peer while it sends may first log what it has at hand.
            let since = expected[0].0;
            let is_overtaken = |(at, due): &(Instant, WatchEvent)| {
                *at == since
                    && matches!(
                        (due, &event),
                        (WatchEvent::Down(_), WatchEvent::Delivered(..))
                    )
            };
            let index = expected.iter().position(|next| !is_overtaken(next));
            let index = index.filter(|index| expected[*index].0 == since);
            let due = expected.remove(index.unwrap_or(0)).map(|(_, due)| due);
            if due.as_ref() != Some(&event) {
                let text = format!("server {who} sent a watcher {event:?} instead of {due:?}");
                return violated(REPLIES, text, &[step]);
            }
            if matches!(event, WatchEvent::Delivered(..)) {
                self.sometimes.hit(cases::WATCHED);
            }
        }
        Ok(())
    }

    /// Checks that nothing has been pending for too long at clients that read: no request, no
    /// unread input, and no line due to a watcher.
    pub(super) fn check_pending(&self, now: Instant, step: u64) -> CheckResult {
        for state in self.incarnations.iter().flatten() {
            if !past(state.resumed_at, SETTLED, now) {
                continue;
            }
            for link in &state.clients {
                let held = &self.links[*link];
                let Some(client) = &held.client else {
                    continue;
                };
                // While a server is still replying, later requests are not overdue.
                let last = client.not_reading_until.max(client.last_output);
                let settled = past(last, SETTLED, now) && !client.not_reading;
                let unread = held.client_sent - held.server_received.min(held.client_sent);
                if unread > 0 && settled && past(held.client_sent_at, SETTLED, now) {
                    let text = format!(
                        "server {} has not read {unread} bytes that a master sent by {}",
                        state.who, held.client_sent_at
                    );
                    return violated(BOUNDS, text, &[step]);
                }
                let open = client.requests.iter().find(|pending| {
                    let quiet =
                        matches!(pending.request, Request::Watch(_)) || pending.done.is_some();
                    !quiet && past(pending.at, SETTLED, now)
                });
                if let Some(pending) = open
                    && settled
                    && !client.ambiguous
                {
                    let text = format!(
                        "server {} received {:?} at {} and has not replied",
                        state.who, pending.request, pending.at
                    );
                    return violated(BOUNDS, text, &[pending.step, step]);
                }
                let due = client.expected_events.as_ref();
                let due = due.and_then(|expected| expected.front());
                if let Some((since, due)) = due
                    && settled
                    && past(*since, SETTLED, now)
                {
                    let text = format!(
                        "server {} has not sent a watcher {due:?}, which happened at {since}",
                        state.who
                    );
                    return violated(REPLIES, text, &[step]);
                }
            }
        }
        Ok(())
    }

    /// Checks that no watcher received an event that did not happen.
    pub(super) fn check_watch_events(&self, step: u64) -> CheckResult {
        for link in &self.links {
            if let (Some(client), Some(who)) = (&link.client, link.sides[1].who)
                && let Some((sent_at, event)) = client.received_events.front()
                && client.expected_events.is_some()
            {
                let text = format!("server {who} sent a watcher {event:?}, which did not happen");
                return violated(REPLIES, text, &[*sent_at, step]);
            }
        }
        Ok(())
    }
}

/// Parses a line for a watcher; returns `None` for other lines.
fn parse_watch_event(line: &str) -> Option<WatchEvent> {
    let (kind, rest) = line.split_once(' ')?;
    match kind {
        "delivered" => {
            let (sender, text) = rest.split_once(' ')?;
            Some(WatchEvent::Delivered(sender.parse().ok()?, text.into()))
        }
        "up" => Some(WatchEvent::Up(rest.parse().ok()?)),
        "down" => Some(WatchEvent::Down(rest.parse().ok()?)),
        "gap" => {
            let (sender, count) = rest.split_once(' ')?;
            Some(WatchEvent::Gap(sender.parse().ok()?, count.parse().ok()?))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::super::client::WatchEvent;
    use super::super::{Judge, Setup};
    use crate::chat::{Grid, server};
    use chatroom_core::MASTERS;
    use chatroom_machine::{Duration, Instant};
    use chatroom_sim::engine::run;
    use chatroom_sim::names::{Client, Host};
    use chatroom_sim::plan::{Change, Plan};
    use std::collections::VecDeque;

    #[test]
    fn completed_broadcasts_are_removed() {
        let second = |n| Instant::ZERO + Duration::from_millis(1000).times(n);
        let host = Host(0);
        let number = 0;
        let client = Client { host, number };
        let mut plan = Plan::new(1, 1, second(200));
        plan.push(Instant::ZERO, Change::Start(host));
        plan.push(second(1), Change::Open(client, MASTERS));
        for n in 2..200 {
            plan.push(second(n), Change::Say(client, b"broadcast hello\n".into()));
        }
        let checker = Judge::new(&plan, Setup::default());
        let outcome = run(&Grid::new(Setup::default(), server), &plan, checker);
        assert_eq!(outcome.violation, None);
        let checker = outcome.observer;
        assert_eq!(checker.incarnations[0][0].broadcasts.len(), 198);
        let clients = checker.links.iter().filter_map(|link| link.client.as_ref());
        let pending: Vec<_> = clients.map(|client| client.requests.len()).collect();
        assert_eq!(pending, [0]);
    }

    #[test]
    fn watch_with_a_count_starts_with_past_events() {
        let second = |n| Instant::ZERO + Duration::from_millis(1000).times(n);
        let [zero, one] = [0, 1].map(Host);
        let client = |host, number| Client { host, number };
        let speaker = client(zero, 0);
        let watcher = client(one, 1);
        let mut plan = Plan::new(1, 2, second(12));
        plan.push(Instant::ZERO, Change::Start(zero));
        plan.push(Instant::ZERO, Change::Start(one));
        plan.push(second(1), Change::Open(speaker, MASTERS));
        for n in 2..6 {
            plan.push(second(n), Change::Say(speaker, b"broadcast a,b\n".into()));
        }
        plan.push(second(7), Change::Open(watcher, MASTERS));
        plan.push(second(8), Change::Say(watcher, b"watch 3\n".into()));
        plan.push(second(9), Change::Say(speaker, b"broadcast new\n".into()));
        let checker = Judge::new(&plan, Setup::default());
        let outcome = run(&Grid::new(Setup::default(), server), &plan, checker);
        assert_eq!(outcome.violation, None);
        let clients = outcome
            .observer
            .links
            .iter()
            .filter_map(|link| link.client.as_ref());
        let watched = clients.filter(|client| {
            client
                .expected_events
                .as_ref()
                .is_some_and(VecDeque::is_empty)
        });
        assert_eq!(watched.count(), 1);

        // The checker expects as many past lines as fit both limits.
        let mut events = vec![
            WatchEvent::Up(1),
            WatchEvent::Delivered(0, "a,b".into()),
            WatchEvent::Down(1),
        ];
        assert_eq!(WatchEvent::last(&events, 2, 99), &events[1..]);
        assert_eq!(
            WatchEvent::last(&events, 9, "delivered 0 a,b\ndown 1\n".len()),
            &events[1..]
        );
        events.truncate(1);
        assert!(WatchEvent::last(&events, 9, 4).is_empty());
    }
}
