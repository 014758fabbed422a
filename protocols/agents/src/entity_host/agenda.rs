//! Does for the buckets that this server executes what their replicas can't do alone: it offers
//! their background tasks to supervisors, logs that their dates have come, and asks for their
//! schedules' next dates.
//!
//! The date is what the supervisors' pings have told, so it is never ahead of their clocks. All of
//! this is safe to repeat, also by two servers at once.

use super::connections::send;
use super::executors::Executors;
use super::server::Server;
use super::supervisors::Supervisors;
use super::waiting::Place;
use crate::agent::BucketAddress;
use crate::entities::traces::trace_of;
use crate::entities::{Entities, MAX_DUE};
use crate::event::Cx;
use crate::reply::Reply;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use chatroom_entity_protocol::dates::{Plan, When};
use chatroom_entity_protocol::{Assignment, Command, Ticket};
use chatroom_machine::Conn;

/// How many schedules of one bucket are planned at a time.
const MAX_PLANNING: usize = 64;
/// After this many sweeps, one a second, a question without an answer is asked again.
const QUESTION_SWEEPS: u32 = 3;

#[derive(Debug, Default)]
pub(super) struct Agenda {
    /// The buckets that have offers, dates or schedules. The others cost nothing.
    watched: BTreeMap<Place, Watch>,
    /// The buckets to look at.
    stale: BTreeSet<Place>,
    questions: BTreeMap<u64, Question>,
    last_question: u64,
    /// What is on its way through the log, by request number.
    logging: BTreeMap<u64, (Place, Step)>,
}

#[derive(Debug, Default)]
struct Watch {
    /// The highest ticket that was offered since the last sweep.
    offered: u64,
    /// Whether a supervisor has told the date since the last look.
    has_news: bool,
    steps: BTreeSet<Step>,
}

/// What is under way for a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    Firing,
    /// For the schedule with this number.
    Planning(u64),
}

#[derive(Debug)]
struct Question {
    supervisor: Conn,
    place: Place,
    address: BucketAddress,
    key: String,
    name: String,
    ticket: Ticket,
    today: u64,
    after: u64,
    sweeps: u32,
}

/// A bucket that this server executes.
#[derive(Clone, Copy)]
struct Bucket<'a> {
    place: Place,
    address: BucketAddress,
    entity_type: &'a str,
    epoch: u64,
    entities: &'a Entities,
}

impl<'a> Bucket<'a> {
    fn find(server: &'a impl Server, group: usize, place: Place) -> Option<Self> {
        let state = &server.replica(group)?.state;
        let agent = server.directory().agent_of(group);
        let (_, bucket) = place;
        Some(Self {
            place,
            address: BucketAddress {
                agent: agent.id,
                bucket,
            },
            entity_type: &agent.name,
            epoch: state.buckets.get(&bucket)?.epoch,
            entities: state.entities(bucket)?,
        })
    }

    fn has_agenda(&self) -> bool {
        self.entities.needs_dates() || self.entities.offers(0).next().is_some()
    }

    const fn ticket(&self, number: u64) -> Ticket {
        Ticket {
            epoch: self.epoch,
            number,
        }
    }
}

impl Watch {
    fn offer(&mut self, cx: &mut Cx<'_>, supervisors: &mut Supervisors, bucket: Bucket<'_>) {
        for (number, function) in bucket.entities.offers(self.offered) {
            let Some((client, id)) = supervisors.choose_for_offer(cx, bucket.entity_type) else {
                break;
            };
            let task = bucket.entities.background_task_task(
                bucket.entity_type,
                function,
                bucket.ticket(number),
            );
            let mut task = task.expect("an offer has a job");
            let trace = trace_of(task.id, task.lineage.trace);
            task.lineage.trace = &trace;
            send(cx, client, Assignment { id, task }.to_string().into());
            self.offered = number;
        }
    }

    /// Returns whether to log the date. Between two pings, further steps wait until the calls of the
    /// earlier ones have run, so that clients' calls do not queue behind them all.
    fn begin_firing(&mut self, entities: &Entities, today: u64) -> bool {
        entities.first_due(today).is_some()
            && (self.has_news || entities.tickets().nth(MAX_DUE).is_none())
            && self.steps.insert(Step::Firing)
    }
}

impl Agenda {
    /// Looks at the buckets that have `changed`, and at those that wait for another reason.
    pub(super) fn serve(
        &mut self,
        cx: &mut Cx<'_>,
        server: &mut impl Server,
        executors: &Executors,
        supervisors: &mut Supervisors,
        changed: impl IntoIterator<Item = Place>,
    ) {
        for place in core::mem::take(&mut self.stale).into_iter().chain(changed) {
            let group = server.directory().find_group(place.0);
            let bucket = group.and_then(|group| Bucket::find(server, group, place));
            let Some((group, bucket)) = group.zip(bucket.filter(Bucket::has_agenda)) else {
                self.watched.remove(&place);
                continue;
            };
            if !executors.is_local(server, group) {
                // All buckets are looked at again when this server next executes the group.
                server.mark_changed(group);
                self.watched.remove(&place);
                continue;
            }
            let watch = self.watched.entry(place).or_default();
            watch.offer(cx, supervisors, bucket);
            let Some((supervisor, today)) = supervisors.date(bucket.entity_type) else {
                continue;
            };
            let fires = watch.begin_firing(bucket.entities, today);
            self.ask(cx, supervisor, today, bucket);
            if fires {
                let address = bucket.address;
                let command = Command::Date { today }.to_string();
                let request = server.submit(cx, supervisor, address, command.as_bytes());
                self.logging.insert(request, (place, Step::Firing));
            }
        }
    }

    /// Asks for the next dates of a watched bucket's schedules.
    fn ask(&mut self, cx: &mut Cx<'_>, supervisor: Conn, today: u64, bucket: Bucket<'_>) {
        let watch = self.watched.entry(bucket.place).or_default();
        // Only a new date can show that the clock has gone back.
        let corrects = core::mem::take(&mut watch.has_news);
        for unplanned in bucket.entities.unplanned(today, corrects) {
            if watch.steps.len() >= MAX_PLANNING || cx.is_backpressured(supervisor) {
                break;
            }
            if !watch.steps.insert(Step::Planning(unplanned.number)) {
                continue;
            }
            self.last_question += 1;
            let when = When {
                question: self.last_question,
                schedule: unplanned.schedule,
                after: unplanned.after,
            };
            send(cx, supervisor, when.to_string().into());
            let question = Question {
                supervisor,
                place: bucket.place,
                address: bucket.address,
                key: unplanned.key.into(),
                name: unplanned.name.into(),
                ticket: bucket.ticket(unplanned.number),
                today,
                after: unplanned.after,
                sweeps: 0,
            };
            self.questions.insert(self.last_question, question);
        }
    }

    /// Handles the request `next`.
    pub(super) fn answer(
        &mut self,
        cx: &mut Cx<'_>,
        server: &mut impl Server,
        client: Conn,
        number: u64,
        next: Option<u64>,
    ) {
        let is_asked = |question: &&Question| {
            question.supervisor == client
                && server.directory().agent(question.address.agent).is_some()
        };
        let Some(question) = self.questions.get(&number).filter(is_asked) else {
            return;
        };
        let plan = Plan {
            ticket: question.ticket,
            name: &question.name,
            today: question.today,
            // An earlier date would fire again and again.
            next: next.filter(|next| *next > question.after),
        };
        let key = &question.key;
        let command = Command::Plan { key, plan }.to_string();
        let request = server.submit(cx, client, question.address, command.as_bytes());
        let step = Step::Planning(question.ticket.number);
        self.logging.insert(request, (question.place, step));
        self.questions.remove(&number);
    }

    /// Handles the end of a request. Returns `false` if it was not made here.
    pub(super) fn end_logging(&mut self, request: u64, reply: &Reply) -> bool {
        let Some((place, step)) = self.logging.remove(&request) else {
            return false;
        };
        if let Some(watch) = self.watched.get_mut(&place) {
            watch.steps.remove(&step);
            // After an error, the next ping or sweep is soon enough.
            if matches!(reply, Reply::Text(_)) {
                self.stale.insert(place);
            }
        }
        true
    }

    /// Notes that a supervisor has told the date.
    pub(super) fn note_date(&mut self) {
        for (place, watch) in &mut self.watched {
            watch.has_news = true;
            self.stale.insert(*place);
        }
    }

    /// Lets the offers that nobody has taken, and the questions without an answer, be repeated.
    pub(super) fn sweep(&mut self) {
        self.questions.retain(|_, question| {
            question.sweeps += 1;
            let is_open = question.sweeps < QUESTION_SWEEPS;
            if !is_open && let Some(watch) = self.watched.get_mut(&question.place) {
                watch.steps.remove(&Step::Planning(question.ticket.number));
            }
            is_open
        });
        for (place, watch) in &mut self.watched {
            watch.offered = 0;
            self.stale.insert(*place);
        }
    }
}
