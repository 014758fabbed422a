//! The journal of systemd, in its native protocol (<https://systemd.io/JOURNAL_NATIVE_PROTOCOL>).

use crate::logging::is_unprintable;
use std::fmt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixDatagram;
use std::{env, fs, io};
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

const SOCKET: &str = "/run/systemd/journal/socket";

/// A connection to the journal. Each write is one entry.
#[derive(Debug)]
pub(crate) struct Journal(UnixDatagram);

impl Journal {
    /// Connects to the journal if standard error goes there: systemd then sets `JOURNAL_STREAM`.
    pub(crate) fn behind_stderr() -> Option<Self> {
        let stderr = fs::metadata("/dev/stderr").ok()?;
        let is_journal =
            env::var("JOURNAL_STREAM").ok()? == format!("{}:{}", stderr.dev(), stderr.ino());
        let socket = UnixDatagram::unbound().ok()?;
        (is_journal && socket.connect(SOCKET).is_ok()).then_some(Self(socket))
    }
}

impl io::Write for Journal {
    fn write(&mut self, entry: &[u8]) -> io::Result<usize> {
        self.0.send(entry)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Formats an event as a journal entry, with one journal field for each field of the event.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EntryFormat;

impl<S, N> FormatEvent<S, N> for EntryFormat
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        _: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        // The priorities of syslog (RFC 5424, section 6.2.1).
        let priority = match *event.metadata().level() {
            Level::ERROR => 3,
            Level::WARN => 4,
            Level::INFO => 6,
            Level::DEBUG | Level::TRACE => 7,
        };
        write!(writer, "SYSLOG_IDENTIFIER=chatroom\nPRIORITY={priority}\n")?;
        let mut fields = Fields(writer, Ok(()));
        event.record(&mut fields);
        fields.1
    }
}

struct Fields<'a>(Writer<'a>, fmt::Result);

impl Visit for Fields<'_> {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.record_debug(field, &format_args!("{value}"));
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let name = field.name().to_ascii_uppercase();
        // A newline would end the field.
        let value = format!("{value:?}").replace(is_unprintable, " ");
        self.1 = self.1.and_then(|()| writeln!(self.0, "{name}={value}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Mutex;

    #[test]
    fn event_becomes_an_entry_with_its_fields() {
        let (journal, log) = UnixDatagram::pair().unwrap();
        let log = tracing_subscriber::fmt()
            .with_writer(Mutex::new(Journal(log)))
            .event_format(EntryFormat)
            .finish();
        tracing::subscriber::with_default(log, || {
            tracing::warn!(server = 2, kind = "tls", "closed {}", "a\nb");
        });
        let mut entry = [0; 200];
        let length = journal.recv(&mut entry).unwrap();
        assert_eq!(
            std::str::from_utf8(&entry[..length]).unwrap(),
            "SYSLOG_IDENTIFIER=chatroom\nPRIORITY=4\nMESSAGE=closed a b\nSERVER=2\nKIND=tls\n"
        );
    }
}
