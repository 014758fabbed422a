//! `chatroom chat`: a chat on a terminal, or in plain lines for a pipe.

use super::servers::ServersOrArguments;
use crate::people::app::{App, Entry, now};
use crate::people::client::Client;
use crate::people::input::{self, InvalidLine};
use crate::people::link::{self, ConnectionEvent};
use crate::people::screen;
use chatroom_host::failure::Failure;
use chatroom_host::output::print_line;
use chatroom_rooms::{MAX_UNDELIVERED, Name, Room};
use clap::Args;
use std::env;
use std::io::{IsTerminal, stdin, stdout};
use std::process::ExitCode;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread;
use std::time::{Duration, Instant};
use time::UtcOffset;

/// How long to wait for a server to deliver the last messages after the input has ended.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(10);

/// Chat with the people on a grid.
///
/// All servers have the same rooms. If several servers are given, the chat fails over to the next
/// one when its server dies, and shows each message once. After a reconnection, it shows what was
/// said in the meantime, or warns that messages may be missing.
///
/// Without a terminal, each line of standard input is sent as a message, and each event in the
/// rooms is printed as a line. The command exits at the end of the input.
#[derive(Debug, Args)]
#[command(after_long_help = "\
EXAMPLE
    chatroom chat --as ann --server 10000,10001,10002

    echo 'the build is done' | chatroom chat --as robot --room builds

KEYS
    Tab, Shift-Tab     the next room, the one before
    Up, Down           your earlier input, up to 100 lines
    PageUp, PageDown   earlier messages, later ones
    Ctrl-C             quit

    /help lists the commands.

TEXT
    Control characters in messages are escaped. The chat asks for confirmation before sending a
    multi-line paste. An input line that is not UTF-8 is skipped, and the exit status is then 1.

EXIT STATUS
    0  the chat ended, and every message was delivered
    1  a message was not delivered, or the terminal can't be used
    2  the command line is wrong")]
pub(crate) struct Chat {
    /// Your name: 1 to 24 letters (a-z), digits, _ or -. The default is your login name.
    #[arg(long = "as", value_name = "NAME", value_parser = Name::new)]
    name: Option<Name>,
    /// A room to enter besides #lobby.
    #[arg(long, value_name = "ROOM", value_parser = Room::typed)]
    room: Option<Room>,
    #[command(flatten)]
    servers: ServersOrArguments,
}

/// The events that the plain chat waits for.
enum Input {
    Connection(ConnectionEvent),
    Line(Result<String, InvalidLine>),
    End,
}

impl From<ConnectionEvent> for Input {
    fn from(event: ConnectionEvent) -> Self {
        Self::Connection(event)
    }
}

impl Chat {
    pub(crate) fn run(self) -> Result<ExitCode, Failure> {
        let login = || env::var("USER").ok().and_then(|name| Name::new(&name).ok());
        let name = self.name.or_else(login).ok_or_else(|| {
            Failure::usage(
                "your login name is not a valid chat name",
                "set one with --as NAME",
            )
        })?;
        // The system can only report the offset safely while there is one thread.
        let offset = UtcOffset::current_local_offset().unwrap_or(UtcOffset::UTC);
        let mut app = App::new(name, offset);
        if let Some(room) = &self.room {
            app.handle_input(now(), &format!("/join {room}"));
        }
        let (dialler, servers) = self.servers.0.resolve()?;
        if stdin().is_terminal() && stdout().is_terminal() {
            return match screen::run(app, servers, dialler) {
                Ok(()) => Ok(ExitCode::SUCCESS),
                Err(e) => Err(Failure::denied(
                    format!("cannot use the terminal: {e}"),
                    "to chat in plain lines, pipe the output, as in `| cat`",
                )),
            };
        }
        app.is_piped = true;
        let (sender, receiver) = sync_channel(1024);
        let (resume, resumed) = sync_channel(1);
        link::spawn(servers, dialler, sender.clone());
        thread::spawn(move || {
            for line in input::lines().map_while(Result::ok) {
                if sender.send(Input::Line(line)).is_err() || resumed.recv().is_err() {
                    return;
                }
            }
            let _ = sender.send(Input::End);
        });
        plain(Client::new(app), &receiver, &resume)
    }
}

/// Handles each input line as a message or a command, and prints the events. After each line, the
/// input thread waits for `resume`, because the session refuses messages if too many are
/// undelivered.
fn plain(
    mut client: Client,
    receiver: &Receiver<Input>,
    resume: &SyncSender<()>,
) -> Result<ExitCode, Failure> {
    let mut printed = 0;
    let mut has_ended = false;
    let mut ends_by = None;
    let mut reader_waits = false;
    loop {
        if reader_waits && client.app.session.undelivered() < MAX_UNDELIVERED / 2 {
            reader_waits = false;
            // This fails only if the reader has ended.
            let _ = resume.send(());
        }
        // Quit only once connected. Otherwise the session would never announce that the user
        // joined.
        if has_ended && !client.app.has_quit && client.app.session.is_ready() {
            client.app.quit(now(), None);
        }
        let wait = client.tick();
        let new = client.app.written - printed;
        let from = client.app.entries.len().saturating_sub(new);
        for entry in client.app.entries.range(from..) {
            print_line(format_entry(&client.app, entry))?;
        }
        printed = client.app.written;
        if client.app.has_quit && client.app.session.undelivered() == 0 {
            return Ok(ExitCode::from(u8::from(client.app.has_lost)));
        }
        if has_ended || client.app.has_quit {
            let by = *ends_by.get_or_insert_with(|| Instant::now() + DELIVERY_TIMEOUT);
            if by <= Instant::now() {
                // The last message, that the person quits, may not have been queued yet.
                let count = client.app.session.undelivered().max(1);
                return Err(Failure::denied(
                    format!("{count} messages were not delivered: {}", client.app.status),
                    "is this the client port of a server?",
                ));
            }
        }
        match receiver.recv_timeout(wait) {
            Ok(Input::Connection(event)) => client.handle(event),
            Ok(Input::Line(line)) => {
                match line {
                    Ok(line) => client.app.handle_input(now(), &line),
                    Err(invalid) => {
                        invalid.report();
                        client.app.has_lost = true;
                    }
                }
                reader_waits = true;
            }
            Ok(Input::End) => has_ended = true,
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return Ok(ExitCode::FAILURE),
        }
    }
}

fn format_entry(app: &App, entry: &Entry) -> String {
    let clock = app.clock(entry.time);
    let room = entry.room.as_ref().map_or("*", Room::as_str);
    match &entry.who {
        Some(who) => format!("{clock} {room} {who}: {}", entry.text),
        None => format!("{clock} {room} {}", entry.text),
    }
}
