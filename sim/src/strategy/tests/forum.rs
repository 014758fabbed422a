//! A toy protocol with an ordering bug. A client's post, a lower-case letter, goes to all servers.
//! Each of the other servers sends a comment on it to all, which is the same letter in upper case.
//! No server may show a comment before its post.

use crate::engine::{Spawn, World};
use crate::generate::{Commands, Draft, PlanBuilder, Profile, generate_for};
use crate::names::Host;
use crate::observer::{Context, Event, Observer, Violation};
use crate::plan::{Plan, PlanError, fault};
use crate::random::Choice;
use crate::subject::Subject;
use chatroom_machine::{
    Action, ApiMisuse, Conn, Dialled, Disconnect, Duration, Halt, Incoming, Instant, Level,
    ListenerId, Machine, Refused, RemoteId, Timeout,
};
use std::collections::{BTreeSet, VecDeque};
use std::fmt;

/// All servers have started by then.
const DIAL_AFTER: Duration = Duration::from_millis(100);
/// This is longer than any jitter, so on a calm network no comment overtakes its post.
const COMMENT_AFTER: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug)]
pub(super) struct Forum {
    /// Whether servers hold a comment back until its post has arrived. The bug is that they do not.
    pub(super) waits_for_posts: bool,
}

#[derive(Debug)]
pub(super) struct Shown(u8);

impl fmt::Display for Shown {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "shows {}", char::from(self.0))
    }
}

impl chatroom_machine::Event for Shown {
    fn level(&self) -> Level {
        Level::Info
    }
}

#[derive(PartialEq)]
enum Role {
    Client,
    FromPeer,
    ToPeer,
    Closed,
}

enum Task {
    Dial,
    Comment(u8),
}

pub(super) struct Server {
    forum: Forum,
    spawn: Spawn,
    /// The role and the unsent bytes of each connection. Slots are not reused.
    connections: Vec<(Role, Vec<u8>)>,
    posts: BTreeSet<u8>,
    early_comments: Vec<u8>,
    tasks: VecDeque<(Instant, Task)>,
    actions: VecDeque<Action<Shown>>,
}

impl Server {
    fn add(&mut self, role: Role) -> Conn {
        self.connections.push((role, Vec::new()));
        Conn::new(self.connections.len() as u32 - 1, 0)
    }

    fn broadcast(&mut self, letter: u8) {
        for (slot, (role, output)) in (0..).zip(&mut self.connections) {
            if *role == Role::ToPeer {
                output.extend([letter, b'\n']);
                self.actions.push_back(Action::Send(Conn::new(slot, 0)));
            }
        }
    }

    fn receive(&mut self, letter: u8) {
        if letter.is_ascii_lowercase() {
            self.posts.insert(letter);
        } else if self.forum.waits_for_posts && !self.posts.contains(&letter.to_ascii_lowercase()) {
            self.early_comments.push(letter);
            return;
        }
        self.actions.push_back(Action::Event(Shown(letter)));
        for comment in std::mem::take(&mut self.early_comments) {
            self.receive(comment);
        }
    }
}

impl Machine for Server {
    type Event = Shown;

    fn handle_start(&mut self, now: Instant) {
        self.tasks.push_back((now + DIAL_AFTER, Task::Dial));
    }

    fn handle_accepted(
        &mut self,
        _: Instant,
        listener: ListenerId,
        _: Incoming,
    ) -> Result<Conn, Refused> {
        Ok(self.add(match listener {
            Forum::LISTENER => Role::Client,
            _ => Role::FromPeer,
        }))
    }

    fn handle_accept_failed(&mut self, _: Instant, listener: ListenerId) {
        self.actions.push_back(Action::PauseAccept(listener));
    }

    fn handle_dialled(&mut self, _: Instant, conn: Conn, how: Dialled) -> Result<(), ApiMisuse> {
        if how == Dialled::Connected {
            self.connections[conn.slot()].0 = Role::ToPeer;
        }
        Ok(())
    }

    fn handle_bytes(&mut self, now: Instant, conn: Conn, bytes: &[u8]) -> Result<(), ApiMisuse> {
        for &letter in bytes.iter().filter(|byte| byte.is_ascii_alphabetic()) {
            self.receive(letter);
            if self.connections[conn.slot()].0 == Role::Client {
                self.broadcast(letter);
            } else if letter.is_ascii_lowercase() {
                let comment = Task::Comment(letter.to_ascii_uppercase());
                self.tasks.push_back((now + COMMENT_AFTER, comment));
            }
        }
        Ok(())
    }

    fn handle_sent(&mut self, _: Instant, conn: Conn, count: usize) -> Result<(), ApiMisuse> {
        self.connections[conn.slot()].1.drain(..count);
        Ok(())
    }

    fn handle_disconnected(
        &mut self,
        _: Instant,
        conn: Conn,
        how: Disconnect,
    ) -> Result<(), ApiMisuse> {
        self.connections[conn.slot()] = (Role::Closed, Vec::new());
        if how == Disconnect::Finished {
            self.actions.push_back(Action::Close(conn));
        }
        Ok(())
    }

    fn handle_timeout(&mut self, now: Instant) {
        let due = self.tasks.iter().take_while(|(at, _)| *at <= now).count();
        for (_, task) in self.tasks.drain(..due).collect::<Vec<_>>() {
            match task {
                Task::Comment(letter) => self.broadcast(letter),
                Task::Dial => {
                    let me = self.spawn.host.0;
                    for peer in (0..self.spawn.hosts).filter(|peer| *peer != me) {
                        let conn = self.add(Role::Closed);
                        let to = RemoteId(peer.into());
                        self.actions.push_back(Action::Dial { conn, to });
                    }
                }
            }
        }
    }

    fn handle_shutdown(&mut self, _: Instant) {
        self.actions.push_back(Action::Halt(Halt::Done));
    }

    fn poll(&mut self) -> Option<Action<Shown>> {
        self.actions.pop_front()
    }

    fn pending(&self, conn: Conn, skip: usize) -> &[u8] {
        let (_, output) = &self.connections[conn.slot()];
        output.get(skip..).unwrap_or_default()
    }

    fn poll_timeout(&self) -> Option<Timeout> {
        self.tasks.front().map(|(at, _)| Timeout {
            at: *at,
            reason: "task",
            suspects_at: None,
        })
    }
}

impl World for Forum {
    type Machine = Server;

    fn spawn(&self, spawn: &Spawn) -> Server {
        Server {
            forum: *self,
            spawn: *spawn,
            connections: Vec::new(),
            posts: BTreeSet::new(),
            early_comments: Vec::new(),
            tasks: VecDeque::new(),
            actions: VecDeque::new(),
        }
    }
}

impl Commands for Forum {
    const NAME: &'static str = "forum";
    const LISTENER: ListenerId = ListenerId(1);

    fn burst(&self, _: u8, _: Choice, count: u64) -> Vec<u8> {
        b"z\n".repeat(count as usize)
    }

    fn add_requests(&self, builder: &mut PlanBuilder<'_, Self>, host: Host) {
        for letter in (b'a' + 8 * host.0 as u8..).take(8) {
            let at = builder.moment(builder.choice.on("post").at(letter.into()));
            builder.say(host, 0, at, vec![letter, b'\n']);
        }
    }

    fn add_final_requests(&self, _: &mut PlanBuilder<'_, Self>, _: Host) {}
}

/// What each host has shown.
#[derive(Default)]
pub(super) struct Causality(BTreeSet<(Host, u8)>);

impl Observer<Server> for Causality {
    fn observe(
        &mut self,
        context: &Context<'_, Server>,
        event: &Event<'_, Shown>,
    ) -> Result<(), Violation> {
        let Event::Emitted { who, event, .. } = event else {
            return Ok(());
        };
        self.0.insert((who.host, event.0));
        let has_post = self.0.contains(&(who.host, event.0.to_ascii_lowercase()));
        Violation::unless(has_post, "causality", [context.step], || {
            format!("{who} {event} before the post")
        })
    }
}

impl Subject for Forum {
    type World = Self;
    type Judge = Causality;

    fn draft(&self, seed: u64, profile: Profile) -> Draft<'_> {
        generate_for(3, seed, profile, |_, _, _| *self)
    }

    fn prepare(&self, plan: &Plan) -> Result<(Self, Causality), PlanError> {
        if plan.hosts < 3 {
            return fault(0, "a forum needs three servers");
        }
        Ok((*self, Causality::default()))
    }
}
