//! Makes the calls of a recording to a fresh machine (a server's logic without I/O), and compares
//! its outputs with the recorded ones.

use crate::difference::Difference;
use crate::format::{Call, ExtraCall, Output, Record, unsaved};
use crate::reader::FormatError;
use crate::recorder::{output_of, timeout_of};
use crate::records::Records;
use chatroom_machine::{ApiMisuse, Conn, Machine, Rights, Role, gather};
use chatroom_machine::{Duration, Instant};
use std::fmt;
use std::io::Read;

/// The result of a replay that found no difference.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplayReport {
    /// The number of calls made.
    pub calls: u64,
    /// The number of outputs compared.
    pub outputs: u64,
    /// The time from the first call to the last.
    pub span: Duration,
    /// The number of bytes at the end of the file that were not a complete record and were ignored:
    /// a recorder that was killed may leave some.
    pub torn: u64,
}

impl fmt::Display for ReplayReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} calls over {} gave the same {} outputs",
            self.calls, self.span, self.outputs
        )?;
        if self.torn > 0 {
            write!(
                f,
                "; the last record is torn, and its {} bytes were ignored",
                self.torn
            )?;
        }
        Ok(())
    }
}

/// The reason why a replay failed.
#[derive(Debug)]
#[non_exhaustive]
pub enum Failure {
    /// The machine behaved differently from the recording.
    Differs(Box<Difference>),
    /// The file is not a valid recording.
    Format(FormatError),
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Differs(difference) => difference.fmt(f),
            Self::Format(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for Failure {}

impl From<FormatError> for Failure {
    fn from(error: FormatError) -> Self {
        Self::Format(error)
    }
}

/// Makes the calls recorded in `input` to the machine that `build` creates from the recording's
/// header, and compares every output.
///
/// Holds one record at a time, so the memory needed does not grow with the file.
///
/// # Errors
/// The first output that differs, or corruption in the file. An incomplete last record is not an
/// error: see [`ReplayReport::torn`].
///
/// # Panics
/// If the machine panics; never because of the file's contents.
pub fn replay<M: Machine>(
    input: impl Read,
    build: impl FnOnce(&[u8]) -> Result<M, String>,
) -> Result<ReplayReport, Failure> {
    let mut records = Records::open(input)?;
    let machine = build(records.header()).map_err(FormatError::Header)?;
    let mut replayer = Replayer::new(machine);
    while records.advance()? {
        match records.extra_call()? {
            Some((now, ExtraCall::Role(conn, role))) => replayer.set_role(now, conn, role)?,
            Some((now, ExtraCall::FreeSpace(bytes))) => replayer.set_free_space(now, bytes)?,
            None => replayer.play(records.record()?)?,
        }
    }
    Ok(ReplayReport {
        torn: records.torn(),
        ..replayer.report
    })
}

struct Replayer<M> {
    machine: M,
    /// The result of the last call, if the next record must contain it.
    expected: Option<Output<'static>>,
    /// The number of the current record.
    record: u64,
    /// The last call, as text.
    call: String,
    first: Option<Instant>,
    now: Instant,
    text: String,
    report: ReplayReport,
}

impl<M: Machine> Replayer<M> {
    fn new(machine: M) -> Self {
        Self {
            machine,
            expected: None,
            record: 0,
            call: String::from("none"),
            first: None,
            now: Instant::ZERO,
            text: String::new(),
            report: ReplayReport {
                calls: 0,
                outputs: 0,
                span: Duration::ZERO,
                torn: 0,
            },
        }
    }

    fn play(&mut self, record: Record<'_>) -> Result<(), Failure> {
        self.record += 1;
        match record {
            Record::Call(now, call) => self.call(now, call),
            Record::Output(recorded) => self.compare(recorded),
        }
    }

    fn set_role(&mut self, now: Instant, conn: Conn, role: Role) -> Result<(), Failure> {
        self.record += 1;
        self.begin(now, &format_args!("role {} of {conn}", role.name()))?;
        let result = self.machine.handle_rights(now, conn, Rights::of(role));
        self.expected = result.is_err().then_some(Output::Refused);
        Ok(())
    }

    fn set_free_space(&mut self, now: Instant, bytes: u64) -> Result<(), Failure> {
        self.record += 1;
        self.begin(now, &format_args!("{bytes} bytes are free"))?;
        self.machine.handle_free_space(now, bytes);
        Ok(())
    }

    /// Starts replaying a call. Fails if the previous call returned a result that the recording
    /// lacks.
    fn begin(&mut self, now: Instant, call: &dyn fmt::Display) -> Result<(), Failure> {
        if let Some(expected) = self.expected.take() {
            return Err(self.differs(&format!("the call {call}"), &expected.to_string()));
        }
        self.now = now;
        self.report.calls += 1;
        self.report.span = now.since(*self.first.get_or_insert(now));
        self.call.clear();
        // Writing to a `String` can't fail.
        let _ = fmt::write(&mut self.call, format_args!("{call}"));
        Ok(())
    }

    fn call(&mut self, now: Instant, call: Call<'_>) -> Result<(), Failure> {
        self.begin(now, &call)?;
        let machine = &mut self.machine;
        let misuse = |result: Result<(), ApiMisuse>| result.err().map(Output::ApiMisuse);
        self.expected = match call {
            Call::Start => {
                machine.handle_start(now);
                None
            }
            Call::Accepted(listener, remote) => Some(
                machine
                    .handle_accepted(now, listener, remote)
                    .map_or(Output::Refused, Output::Accepted),
            ),
            Call::AcceptFailed(listener) => {
                machine.handle_accept_failed(now, listener);
                None
            }
            Call::Dialled(conn, outcome) => misuse(machine.handle_dialled(now, conn, outcome)),
            Call::Bytes(conn, bytes) => misuse(machine.handle_bytes(now, conn, bytes)),
            Call::Sent(conn, count, bytes) => {
                self.compare_sent(conn, count, bytes)?;
                let count = usize::try_from(count).unwrap_or(usize::MAX);
                misuse(self.machine.handle_sent(now, conn, count))
            }
            Call::Disconnected(conn, loss) => misuse(machine.handle_disconnected(now, conn, loss)),
            Call::Remotes(count) => match machine.handle_remotes(now, count) {
                Ok(()) => None,
                Err(_) => Some(Output::Refused),
            },
            Call::Timeout => {
                machine.handle_timeout(now);
                None
            }
            Call::Shutdown => {
                machine.handle_shutdown(now);
                None
            }
            Call::Recovered(volume, number, bytes) => {
                machine.handle_recovered(now, volume, number, bytes);
                None
            }
            Call::RecoveryDone(volume, next) => {
                machine.handle_recovery_done(now, volume, next);
                None
            }
            Call::Stored(volume, count, records) => {
                self.report.outputs += 1;
                let taken = unsaved(&self.machine, volume, count);
                if *taken != *records {
                    let recorded = Call::Stored(volume, count, records).to_string();
                    let got = Call::Stored(volume, count, &taken).to_string();
                    return Err(self.differs(&recorded, &got));
                }
                let count = usize::try_from(count).unwrap_or(usize::MAX);
                misuse(self.machine.handle_stored(now, volume, count))
            }
        };
        Ok(())
    }

    fn compare_sent(&mut self, conn: Conn, count: u64, recorded: &[u8]) -> Result<(), Failure> {
        self.report.outputs += 1;
        let most = usize::try_from(count).unwrap_or(usize::MAX);
        let taken = gather(&self.machine, conn, most);
        if *taken == *recorded {
            return Ok(());
        }
        let recorded = Call::Sent(conn, count, recorded).to_string();
        let got = Call::Sent(conn, count, &taken).to_string();
        Err(self.differs(&recorded, &got))
    }

    fn compare(&mut self, recorded: Output<'_>) -> Result<(), Failure> {
        self.report.outputs += 1;
        let mut text = std::mem::take(&mut self.text);
        let got = match (self.expected.take(), recorded) {
            (Some(expected), _) => expected,
            (None, Output::Accepted(_) | Output::Refused | Output::ApiMisuse(_)) => {
                let got = "the call succeeded";
                return Err(self.differs(&recorded.to_string(), got));
            }
            (
                None,
                Output::Dial(..)
                | Output::Send(_)
                | Output::Pause(_)
                | Output::Resume(_)
                | Output::Close(_)
                | Output::PauseAccept(_)
                | Output::ResumeAccept(_)
                | Output::Store(_)
                | Output::Discard(..)
                | Output::Event(..)
                | Output::Halt(_)
                | Output::Idle(_),
            ) => match self.machine.poll() {
                Some(action) => output_of(&action, &mut text),
                None => Output::Idle(self.machine.poll_timeout().as_ref().map(timeout_of)),
            },
        };
        if got == recorded {
            self.text = text;
            return Ok(());
        }
        Err(self.differs(&recorded.to_string(), &got.to_string()))
    }

    fn differs(&self, recorded: &str, got: &str) -> Failure {
        let difference = Difference::new(self.record, self.now, &self.call, recorded, got);
        Failure::Differs(Box::new(difference))
    }
}
