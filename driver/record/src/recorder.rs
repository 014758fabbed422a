//! A machine that wraps another and records its calls and outputs.
//!
//! A machine is *drained* once all its actions have been polled.

use crate::format::{
    Call, Checksum, Codec, ExtraCall, HEADER_MAX, MAGIC, NextTimeout, Output, RECORD_MAX, Record,
    VERSION, put_varint, unsaved,
};
use chatroom_machine::Instant;
use chatroom_machine::{
    Action, ApiMisuse, Conn, Dialled, Disconnect, Event, Halt, Incoming, ListenerId, Machine,
    Refused, Rights, Timeout, VolumeId, forward, gather,
};
use std::fmt::Write as _;
use std::io::{self, Write};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The recording is written out once this many bytes are buffered, even before the machine is
/// drained.
const FLUSH_AT: usize = 64 << 10;

/// Passes every call on to another machine, and records the call and its outputs.
///
/// The recording is written out whenever the machine has been drained, when it halts, and when the
/// recorder is dropped. If writing fails, the recording ends, the function given to
/// [`Recorder::new`] is called once with the error, and the machine continues.
pub struct Recorder<M, W: Write> {
    machine: M,
    writer: Arc<Mutex<RecordWriter<W>>>,
}

/// Access to a recorder's buffer from a panic hook, so that the call that caused the panic reaches
/// the file.
pub struct FlushHandle<W: Write>(Arc<Mutex<RecordWriter<W>>>);

type OnError = Box<dyn FnOnce(io::Error) + Send>;

struct RecordWriter<W: Write> {
    /// `None` once writing has failed.
    out: Option<(W, OnError)>,
    codec: Codec,
    checksum: Checksum,
    body: Vec<u8>,
    text: String,
    buffer: Vec<u8>,
}

impl<M: Machine, W: Write> Recorder<M, W> {
    /// Begins a recording of `machine` on `out`. A replay builds the machine again from `header`.
    /// `on_error` is called at most once, with the error that ended the recording.
    ///
    /// # Errors
    /// If the beginning of the file can't be written, or `header` is longer than [`HEADER_MAX`].
    pub fn new(
        machine: M,
        mut out: W,
        header: &[u8],
        on_error: impl FnOnce(io::Error) + Send + 'static,
    ) -> io::Result<Self> {
        if header.len() > HEADER_MAX {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                format!("the header of a recording has at most {HEADER_MAX} bytes"),
            ));
        }
        let mut checksum = Checksum::new(VERSION);
        let mut opening = MAGIC.to_vec();
        opening.push(VERSION);
        put_varint(&mut opening, header.len() as u64);
        opening.extend_from_slice(header);
        opening.extend_from_slice(&checksum.update(header));
        out.write_all(&opening)?;
        out.flush()?;
        let writer = RecordWriter {
            out: Some((out, Box::new(on_error))),
            codec: Codec::default(),
            checksum,
            body: Vec::new(),
            text: String::new(),
            buffer: Vec::new(),
        };
        Ok(Self {
            machine,
            writer: Arc::new(Mutex::new(writer)),
        })
    }

    /// Returns the recorded machine.
    #[must_use]
    pub const fn machine(&self) -> &M {
        &self.machine
    }

    /// Returns a handle that can write out what is still buffered.
    #[must_use]
    pub fn flush_handle(&self) -> FlushHandle<W> {
        FlushHandle(Arc::clone(&self.writer))
    }

    fn call(&self, now: Instant, call: Call<'_>) {
        lock(&self.writer).add(&Record::Call(now, call));
    }

    fn extra_call(&self, now: Instant, call: ExtraCall) {
        lock(&self.writer).write(|codec, body| codec.encode_extra(now, call, body));
    }

    fn output(&self, output: Output<'_>) {
        lock(&self.writer).add(&Record::Output(output));
    }

    fn record_misuse(&self, result: Result<(), ApiMisuse>) -> Result<(), ApiMisuse> {
        if let Err(misuse) = result {
            self.output(Output::ApiMisuse(misuse));
        }
        result
    }
}

impl<W: Write> FlushHandle<W> {
    /// Writes out what is buffered; does nothing while the recorder itself uses the buffer.
    pub fn flush(&self) {
        if let Ok(mut writer) = self.0.try_lock() {
            writer.flush();
        }
    }
}

impl<M: Machine, W: Write> Machine for Recorder<M, W> {
    type Event = M::Event;

    forward!(self, self.machine => volumes, refusal, pending, unsaved, poll_timeout, suspects,
        check_invariants, take_abandoned, client_listener, urgent_input);

    fn handle_recovered(&mut self, now: Instant, volume: VolumeId, number: u64, record: &[u8]) {
        self.call(now, Call::Recovered(volume, number, record));
        self.machine.handle_recovered(now, volume, number, record);
    }

    fn handle_recovery_done(&mut self, now: Instant, volume: VolumeId, next: u64) {
        self.call(now, Call::RecoveryDone(volume, next));
        self.machine.handle_recovery_done(now, volume, next);
    }

    fn handle_start(&mut self, now: Instant) {
        self.call(now, Call::Start);
        self.machine.handle_start(now);
    }

    fn handle_accepted(
        &mut self,
        now: Instant,
        listener: ListenerId,
        remote: Incoming,
    ) -> Result<Conn, Refused> {
        self.call(now, Call::Accepted(listener, remote));
        let result = self.machine.handle_accepted(now, listener, remote);
        self.output(result.map_or(Output::Refused, Output::Accepted));
        result
    }

    fn handle_accept_failed(&mut self, now: Instant, listener: ListenerId) {
        self.call(now, Call::AcceptFailed(listener));
        self.machine.handle_accept_failed(now, listener);
    }

    fn handle_dialled(
        &mut self,
        now: Instant,
        conn: Conn,
        outcome: Dialled,
    ) -> Result<(), ApiMisuse> {
        self.call(now, Call::Dialled(conn, outcome));
        let result = self.machine.handle_dialled(now, conn, outcome);
        self.record_misuse(result)
    }

    fn handle_bytes(&mut self, now: Instant, conn: Conn, bytes: &[u8]) -> Result<(), ApiMisuse> {
        self.call(now, Call::Bytes(conn, bytes));
        let result = self.machine.handle_bytes(now, conn, bytes);
        self.record_misuse(result)
    }

    fn handle_sent(&mut self, now: Instant, conn: Conn, count: usize) -> Result<(), ApiMisuse> {
        let sent = gather(&self.machine, conn, count);
        self.call(now, Call::Sent(conn, count as u64, &sent));
        let result = self.machine.handle_sent(now, conn, count);
        self.record_misuse(result)
    }

    fn handle_disconnected(
        &mut self,
        now: Instant,
        conn: Conn,
        loss: Disconnect,
    ) -> Result<(), ApiMisuse> {
        self.call(now, Call::Disconnected(conn, loss));
        let result = self.machine.handle_disconnected(now, conn, loss);
        self.record_misuse(result)
    }

    fn handle_stored(
        &mut self,
        now: Instant,
        volume: VolumeId,
        count: usize,
    ) -> Result<(), ApiMisuse> {
        let records = unsaved(&self.machine, volume, count as u64);
        self.call(now, Call::Stored(volume, count as u64, &records));
        let result = self.machine.handle_stored(now, volume, count);
        self.record_misuse(result)
    }

    /// Records only the role. The filter function in `rights` cannot be recorded, so a replay does
    /// not reject the commands that only this filter rejected.
    fn handle_rights(&mut self, now: Instant, conn: Conn, rights: Rights) -> Result<(), Refused> {
        self.extra_call(now, ExtraCall::Role(conn, rights.role));
        let result = self.machine.handle_rights(now, conn, rights);
        if result.is_err() {
            self.output(Output::Refused);
        }
        result
    }

    fn handle_free_space(&mut self, now: Instant, bytes: u64) {
        self.extra_call(now, ExtraCall::FreeSpace(bytes));
        self.machine.handle_free_space(now, bytes);
    }

    fn handle_remotes(&mut self, now: Instant, count: u32) -> Result<(), Refused> {
        self.call(now, Call::Remotes(count));
        let result = self.machine.handle_remotes(now, count);
        if result.is_err() {
            self.output(Output::Refused);
        }
        result
    }

    fn handle_timeout(&mut self, now: Instant) {
        self.call(now, Call::Timeout);
        self.machine.handle_timeout(now);
    }

    fn handle_shutdown(&mut self, now: Instant) {
        self.call(now, Call::Shutdown);
        self.machine.handle_shutdown(now);
    }

    fn poll(&mut self) -> Option<Action<M::Event>> {
        let action = self.machine.poll();
        match &action {
            Some(action) => lock(&self.writer).add_action(action),
            None => {
                let due = self.machine.poll_timeout();
                self.output(Output::Idle(due.as_ref().map(timeout_of)));
            }
        }
        if matches!(action, None | Some(Action::Halt(_))) {
            lock(&self.writer).flush();
        }
        action
    }
}

impl<W: Write> RecordWriter<W> {
    fn add_action<N: Event>(&mut self, action: &Action<N>) {
        let mut text = std::mem::take(&mut self.text);
        self.add(&Record::Output(output_of(action, &mut text)));
        self.text = text;
    }

    fn add(&mut self, record: &Record<'_>) {
        self.write(|codec, body| codec.encode(record, body));
    }

    fn write(&mut self, encode: impl FnOnce(&mut Codec, &mut Vec<u8>)) {
        if self.out.is_none() {
            return;
        }
        self.body.clear();
        encode(&mut self.codec, &mut self.body);
        if self.body.len() > RECORD_MAX {
            self.fail(io::Error::other("one call was too large for a record"));
            return;
        }
        put_varint(&mut self.buffer, self.body.len() as u64);
        self.buffer.extend_from_slice(&self.body);
        self.buffer
            .extend_from_slice(&self.checksum.update(&self.body));
        if self.buffer.len() >= FLUSH_AT {
            self.flush();
        }
    }

    fn flush(&mut self) {
        if self.buffer.is_empty() {
            return;
        }
        if let Some((out, _)) = &mut self.out {
            let result = out.write_all(&self.buffer).and_then(|()| out.flush());
            self.buffer.clear();
            if let Err(error) = result {
                self.fail(error);
            }
        }
    }

    fn fail(&mut self, error: io::Error) {
        if let Some((_, on_error)) = self.out.take() {
            on_error(error);
        }
    }
}

/// Writes out the rest of the recording when the machine is dropped, in a panic or not.
impl<W: Write> Drop for RecordWriter<W> {
    fn drop(&mut self) {
        self.flush();
    }
}

/// Returns the recorded form of `action`; the text of an event is left in `text`.
pub(crate) fn output_of<'a, N: Event>(action: &Action<N>, text: &'a mut String) -> Output<'a> {
    match action {
        Action::Dial { conn, to } => Output::Dial(*conn, *to),
        Action::Send(conn) => Output::Send(*conn),
        Action::Pause(conn) => Output::Pause(*conn),
        Action::Resume(conn) => Output::Resume(*conn),
        Action::Close(conn) => Output::Close(*conn),
        Action::PauseAccept(listener) => Output::PauseAccept(*listener),
        Action::ResumeAccept(listener) => Output::ResumeAccept(*listener),
        Action::Store(volume) => Output::Store(*volume),
        Action::Discard { volume, through } => Output::Discard(*volume, *through),
        Action::Event(event) => {
            text.clear();
            // If an event can't be displayed, its text up to the failure is recorded.
            let _ = write!(text, "{event}");
            Output::Event(event.level(), text)
        }
        Action::Halt(halt @ (Halt::Crash | Halt::Done | Halt::Unfinished)) => Output::Halt(*halt),
    }
}

/// Returns the recorded form of `timeout`.
pub(crate) fn timeout_of(timeout: &Timeout) -> NextTimeout<'static> {
    NextTimeout {
        at: timeout.at,
        suspects_at: timeout.suspects_at,
        reason: timeout.reason,
    }
}

/// Ignores poisoning: the machine can't panic while the lock is held, and if the writer does, the
/// buffer still has only whole records.
fn lock<W: Write>(writer: &Mutex<RecordWriter<W>>) -> MutexGuard<'_, RecordWriter<W>> {
    writer.lock().unwrap_or_else(PoisonError::into_inner)
}
