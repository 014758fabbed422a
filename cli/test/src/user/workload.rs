//! What a worker's workloads ask for: the calls of a plan, and the steps of its sessions.

use super::process::{Process, SETUP_TIMEOUT, setup_error, unexpected};
use super::warning::Name;
use super::worker::{INVARIANT, Worker};
use crate::application::Steps;
use crate::directive::{ClientCall, Directive, MAX_SPAN, Session, Span};
use crate::effect::Effect;
use crate::history::History;
use crate::message::{Address, Call, Lineage, Reply, fields};
use crate::rollout::Code;
use crate::search::Find;
use crate::{Checked, MS, violated};
use chatroom_sim::random::Choice;
use serde_json::value::RawValue;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;

/// How many steps a generated session may take, so that an endless one ends.
pub(super) const MAX_STEPS: u64 = 100;
/// The property that a plan violates if no version has the workload of one of its sessions.
pub(super) const UNKNOWN_WORKLOAD: &str = "workload";

/// A session of the current run.
pub(super) struct Begun {
    /// The version whose workload it runs.
    code: Code,
    /// Whether the other version has run a handler meanwhile.
    is_mixed: bool,
    /// The entities that it has called, and the types that it has searched.
    called: BTreeSet<Address>,
    searched: BTreeSet<String>,
}

impl Begun {
    /// Learns that a version runs a handler.
    pub(super) fn observe(&mut self, code: Code) {
        self.is_mixed |= code != self.code;
    }

    fn note_steps(&mut self, steps: &Steps) {
        for (_, step) in steps {
            match step {
                Directive::Call(made) => {
                    self.called.insert(made.call.target.entity.clone());
                }
                Directive::Find(find) => {
                    self.searched.insert(find.kind.clone());
                }
                _ => {}
            }
        }
    }

    /// Returns an entity of the backup that may have shaped its results: one that it has called or
    /// searched, or that a chain of sends, in either direction, links to such an entity.
    fn link_to_backup<'a>(&'a self, history: &'a History) -> Option<&'a Address> {
        let delivered = history.deliveries.iter().flat_map(|delivery| {
            let runs = delivery.runs.iter();
            runs.map(move |run| (delivery.task.entity(), run))
        });
        let ahead = history.ahead.iter();
        let mut links = BTreeMap::<_, Vec<_>>::new();
        for (sender, run) in delivered.chain(ahead.map(|ahead| (ahead.task.entity(), &ahead.run))) {
            for (call, _) in run.answer.effects().iter().filter_map(Effect::sent) {
                links.entry(sender).or_default().push(&call.target.entity);
                links.entry(&call.target.entity).or_default().push(sender);
            }
        }
        let all = history.entities.keys();
        let searched = all.filter(|entity| self.searched.contains(&entity.kind));
        let mut queue: VecDeque<_> = self.called.iter().chain(searched).collect();
        while let Some(entity) = queue.pop_front() {
            if history.past.involves(entity) {
                return Some(entity);
            }
            queue.extend(links.remove(entity).unwrap_or_default());
        }
        None
    }
}

impl Worker {
    /// Begins a session in the version that clients know, or else in the one that has its workload.
    pub(super) fn begin(&mut self, session: &Session, history: &History) -> Checked<Steps> {
        let Session { name, seed, .. } = session;
        let message = format!("session\t{name}\t{seed}\t{}\n", history.date() / MS);
        for code in [self.serving, Code::New, Code::Old] {
            let answer = self.ask_session(code, &message)?;
            if answer != "unknown" {
                self.run.sessions.push(Begun {
                    code,
                    is_mixed: false,
                    called: BTreeSet::new(),
                    searched: BTreeSet::new(),
                });
                return self.read_steps(self.run.sessions.len() - 1, &answer, history);
            }
        }
        let text =
            format!("the plan has a session of {name:?}: expected the name of an async workload");
        violated(UNKNOWN_WORKLOAD, text)
    }

    pub(super) fn resume(
        &mut self,
        session: usize,
        step: u64,
        result: &Reply,
        history: &History,
    ) -> Checked<Steps> {
        let Reply { code, value } = result;
        let message = format!("resume\t{step}\t{}\t{code}\t{value}\n", history.date() / MS);
        let answer = self.ask_session(self.run.sessions[session].code, &message)?;
        self.read_steps(session, &answer, history)
    }

    fn ask_session(&mut self, code: Code, message: &str) -> Checked<String> {
        let timeout = self.timeout;
        self.process(code)
            .exchange(message, timeout, "running a session")
    }

    /// Returns why a session may fail although the code is right. Each reason has a name of its own,
    /// so that accepting one does not hide another.
    fn excuse(&self, session: &Begun, history: &History) -> Option<(Name, String)> {
        if let Some(entity) = session.link_to_backup(history) {
            let why = format!("it involved {entity}, whose past it can't know");
            Some((Name::WorkloadOnBackup, why))
        } else if self.is_before_deploy() {
            let why = "only the old code had run, and the deploy may be its fix";
            Some((Name::OldCodeFails, why.into()))
        } else if session.is_mixed || self.run.checked_version != Some(session.code) {
            let why = "both versions took part, and it may not know the other one";
            Some((Name::WorkloadAcrossVersions, why.into()))
        } else {
            None
        }
    }

    fn read_steps(&mut self, session: usize, answer: &str, history: &History) -> Checked<Steps> {
        match (fields(answer), parse_steps(answer)) {
            (_, Some(steps)) => {
                self.run.sessions[session].note_steps(&steps);
                Ok(steps)
            }
            // A control only explains a failure of another run.
            (["violated", _, _], _) if self.run.is_control => Ok(Vec::new()),
            (["violated", workload, reason], _) => {
                let Some((name, why)) = self.excuse(&self.run.sessions[session], history) else {
                    return violated(INVARIANT, format!("{workload}\t{reason}"));
                };
                let seed = self.seed;
                let text = format!(
                    "the workload {workload} failed in seed {seed} and was set aside, since {why}: {reason}"
                );
                self.warn(name, workload, text);
                Ok(Vec::new())
            }
            _ => violated(
                "protocol",
                unexpected(
                    answer,
                    "`violated`, or `steps` and an array of calls, waits and finds",
                ),
            ),
        }
    }
}

/// Has a worker generate about `count` calls.
pub(super) fn generate(process: &mut Process, seed: u64, count: u64) -> io::Result<Vec<Directive>> {
    let request = format!("workload\t{seed}\t{count}\n");
    let answer = process
        .exchange(&request, SETUP_TIMEOUT, "generating calls")
        .map_err(setup_error)?;
    let expected = "`calls` and an array of objects with type, key, handler and arguments, without control characters";
    parse_calls(&answer, seed).ok_or_else(|| io::Error::other(unexpected(&answer, expected)))
}

/// Parses the answer to `workload SEED`.
fn parse_calls(answer: &str, seed: u64) -> Option<Vec<Directive>> {
    let parse = |(index, element): (u64, Element<'_>)| match element.text("session") {
        Some(name) => Some(Directive::Session(Session {
            name,
            seed: Choice::seed(seed).on("sessions").at(index).below(1 << 32),
            steps: MAX_STEPS,
        })),
        None => element.call_or_wait(),
    };
    (0..).zip(elements(answer, "calls\t")?).map(parse).collect()
}

fn parse_steps(answer: &str) -> Option<Steps> {
    let parse = |element: Element<'_>| {
        let directive = match element.json("find") {
            Some(json) => {
                let text: String = serde_json::from_str(json).ok()?;
                Directive::Find(Find::parse(&text).filter(|_| !text.contains('\n'))?)
            }
            None => element.call_or_wait()?,
        };
        Some((element.json("step")?.parse().ok()?, directive))
    };
    elements(answer, "steps\t")?.map(parse).collect()
}

fn elements<'a>(answer: &'a str, verb: &str) -> Option<impl Iterator<Item = Element<'a>>> {
    let objects: Vec<_> = serde_json::from_str(answer.strip_prefix(verb)?).ok()?;
    Some(objects.into_iter().map(Element))
}

/// An object in the array of `calls` or `steps`.
struct Element<'a>(BTreeMap<String, &'a RawValue>);

impl Element<'_> {
    fn json(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(|value| value.get())
    }

    fn text(&self, name: &str) -> Option<String> {
        let text: String = serde_json::from_str(self.json(name)?).ok()?;
        (!text.contains(char::is_control)).then_some(text)
    }

    fn call_or_wait(&self) -> Option<Directive> {
        if let Some(millis) = self.json("wait") {
            let time = millis.parse::<u64>().ok()?.saturating_mul(MS);
            return Some(Directive::Pass(Span::Time(time.min(MAX_SPAN))));
        }
        let caller = match self.json("caller") {
            Some(_) => self.text("caller")?,
            None => String::new(),
        };
        let [kind, key, handler] = ["type", "key", "handler"].map(|name| self.text(name));
        Some(Directive::Call(ClientCall {
            call: Call::new(&kind?, &key?, &handler?, self.json("arguments")?),
            lineage: Lineage::new(&caller, ""),
            is_submitted: false,
        }))
    }
}
