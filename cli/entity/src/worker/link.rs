//! The messages that a running task exchanges with the supervisor before it answers.

use super::{Input, Output};
use crate::background_task::Supervisor;
use crate::reader::Source;
use chatroom_entity_protocol::read::{Data, Read};
use chatroom_entity_protocol::{Code, FromWorker, Outcome, TaskId};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

pub(crate) struct Link {
    pub(super) task: TaskId,
    output: Arc<Output>,
    /// Under `chatroom test`, no other thread reads the socket, so a task reads its data itself.
    input: Option<Arc<Input>>,
    inbox: Mutex<Inbox>,
    changed: Condvar,
}

#[derive(Default)]
struct Inbox {
    data: Option<String>,
    is_cancelled: bool,
    has_ended: bool,
    /// Whether the task has sent a `read`, for whose answer a thread may be waiting.
    has_asked: bool,
}

impl Link {
    pub(super) fn new(task: TaskId, output: &Arc<Output>, input: Option<&Arc<Input>>) -> Arc<Self> {
        Arc::new(Self {
            task,
            output: Arc::clone(output),
            input: input.cloned(),
            inbox: Mutex::default(),
            changed: Condvar::new(),
        })
    }

    pub(super) fn deliver(&self, data: &str) {
        self.inbox().data = Some(data.to_owned());
        self.changed.notify_all();
    }

    pub(super) fn cancel(&self) {
        self.inbox().is_cancelled = true;
        self.changed.notify_all();
    }

    /// Sends the task's answer. A copy of a map may outlive it, but can read no more.
    pub(super) fn end(&self, answer: String) {
        let mut inbox = self.inbox();
        inbox.has_ended = true;
        // This is a system call, even if nobody waits.
        if inbox.has_asked {
            self.changed.notify_all();
        }
        drop(inbox);
        self.output.send(answer);
    }

    fn inbox(&self) -> MutexGuard<'_, Inbox> {
        self.inbox.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn ask(&self, read: &str) -> Option<String> {
        let mut inbox = self.inbox();
        if inbox.has_ended {
            return None;
        }
        inbox.has_asked = true;
        drop(inbox);
        let task = self.task;
        self.output
            .send(FromWorker::Read { task, read }.to_string());
        if let Some(input) = &self.input {
            return Data::parse(&input.line()?).map(|data| data.result.to_owned());
        }
        let is_waiting = |inbox: &mut Inbox| inbox.data.is_none() && !inbox.has_ended;
        let inbox = self.changed.wait_while(self.inbox(), is_waiting);
        inbox.unwrap_or_else(PoisonError::into_inner).data.take()
    }
}

impl Source for Link {
    fn read(&self, read: Read<'_>) -> String {
        let ended = || Outcome::Error(Code::Unavailable, "the call has ended").to_string();
        self.ask(&read.to_string()).unwrap_or_else(ended)
    }
}

impl Supervisor for Link {
    fn emit(&self, event: &str) {
        let task = self.task;
        self.output
            .send(FromWorker::Emit { task, event }.to_string());
    }

    fn wait_for_cancel(&self, time: Duration) -> bool {
        if self.input.is_some() {
            return false;
        }
        let is_running = |inbox: &mut Inbox| !inbox.is_cancelled;
        let waited = self
            .changed
            .wait_timeout_while(self.inbox(), time, is_running);
        waited
            .unwrap_or_else(PoisonError::into_inner)
            .0
            .is_cancelled
    }
}
