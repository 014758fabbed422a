//! `chatroom top`: the table of `chatroom status`, updated on a terminal.

use super::servers::ServersOrArguments;
use super::status_query::StatusPoller;
use chatroom_host::failure::Failure;
use chatroom_host::input::duration;
use chatroom_host::output::print_line;
use clap::Args;
use crossterm::event::{self, Event, KeyCode, KeyEventKind, KeyModifiers};
use ratatui::DefaultTerminal;
use ratatui::style::Stylize;
use ratatui::text::Line;
use ratatui::widgets::{Paragraph, Wrap};
use std::io::{self, IsTerminal, stdout};
use std::process::ExitCode;
use std::sync::mpsc::sync_channel;
use std::thread;
use std::time::Duration;

/// Show a live, full-screen view of the status of all servers in a group.
///
/// This shows the same table as `chatroom status`, whose --help explains the columns. Servers with
/// a problem are listed first. Use the arrow keys to scroll, and `q` to quit. If standard output is
/// not a terminal, the table is printed once.
#[derive(Debug, Args)]
#[command(after_long_help = "\
EXAMPLE
    Three servers on this machine, twice a second:

        chatroom top --server 10000,10001,10002 --every 500ms

    All servers in a grid file:

        chatroom top --grid grid.toml

EXIT STATUS
    0  you quit the view, or the printed table shows no problem (marked `!`)
    1  the printed table has a `!`, no server answered, or a file or the terminal can't be used
    2  the command line or the grid file is wrong")]
pub(crate) struct Top {
    /// The delay between a reply and the next request, such as 500ms or 2s.
    #[arg(long, value_parser = duration, default_value = "1s")]
    every: Duration,
    #[command(flatten)]
    servers: ServersOrArguments,
}

/// What changes the screen.
enum Next {
    Table(String),
    Input(io::Result<Event>),
}

impl Top {
    pub(crate) fn run(&self) -> Result<ExitCode, Failure> {
        let mut poller = StatusPoller::new(&self.servers.0)?;
        if !stdout().is_terminal() {
            let group = poller.ask()?;
            print_line(group.table())?;
            return Ok(ExitCode::from(u8::from(!group.is_complete())));
        }
        let shown = ratatui::try_init().and_then(|mut terminal| {
            let outcome = show(&mut terminal, poller, self.every);
            ratatui::restore();
            outcome
        });
        shown.map_err(|e| {
            Failure::denied(
                format!("the terminal can't be used: {e}"),
                "`chatroom status` prints the table as plain text",
            )
        })?;
        Ok(ExitCode::SUCCESS)
    }
}

/// Shows the latest table until the user quits.
fn show(
    terminal: &mut DefaultTerminal,
    mut poller: StatusPoller,
    every: Duration,
) -> io::Result<()> {
    let (tables, next) = sync_channel(1);
    let inputs = tables.clone();
    thread::spawn(move || {
        loop {
            let table = match poller.ask() {
                Ok(group) => group.table(),
                // Keep polling, because the servers may come back.
                Err(failure) => failure.message().to_owned(),
            };
            if tables.send(Next::Table(table)).is_err() {
                return;
            }
            thread::sleep(every);
        }
    });
    thread::spawn(move || while inputs.send(Next::Input(event::read())).is_ok() {});
    let mut table = "asking the servers".to_owned();
    let mut skipped: u16 = 0;
    loop {
        let shown = paragraph(&table).scroll((skipped, 0));
        terminal.draw(|frame| frame.render_widget(shown, frame.area()))?;
        match next.recv().map_err(io::Error::other)? {
            Next::Table(new) => table = new,
            Next::Input(event) => {
                let event = event?;
                if is_end(&event) {
                    return Ok(());
                }
                let last = table.lines().count().saturating_sub(1) as u16;
                match event.as_key_press_event().map(|key| key.code) {
                    Some(KeyCode::Up) => skipped = skipped.saturating_sub(1),
                    Some(KeyCode::Down) => skipped = last.min(skipped + 1),
                    _ => {}
                }
            }
        }
    }
}

fn is_end(event: &Event) -> bool {
    let Event::Key(key) = event else {
        return false;
    };
    let interrupts = key.code == KeyCode::Char('c') && key.modifiers == KeyModifiers::CONTROL;
    key.kind == KeyEventKind::Press
        && (interrupts || matches!(key.code, KeyCode::Char('q') | KeyCode::Esc))
}

/// Highlights the names of the columns and the servers with a problem, which come first.
fn paragraph(table: &str) -> Paragraph<'_> {
    let mut lines = table.lines();
    let head = lines.next().map(|line| Line::from(line).bold());
    let (bad, good): (Vec<_>, Vec<_>) = lines.partition(|line| line.contains("  ! "));
    let bad = bad.into_iter().map(|line| Line::from(line).red());
    let lines = head.into_iter().chain(bad);
    let lines = lines.chain(good.into_iter().map(Line::from));
    // The problem is at the end of its line, which may be longer than the terminal is wide.
    Paragraph::new(lines.collect::<Vec<_>>()).wrap(Wrap { trim: false })
}

#[cfg(test)]
mod tests {
    use super::*;
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;
    use ratatui::style::Color;

    #[test]
    fn problem_comes_first_and_is_visible_on_a_narrow_terminal() {
        let table = "id  address\n0   a:1\n1   b:1      ! no answer: timed out";
        let mut terminal = Terminal::new(TestBackend::new(24, 5)).expect("it has a size");
        let drawn = terminal
            .draw(|frame| frame.render_widget(paragraph(table), frame.area()))
            .expect("it can be drawn");
        let rows = drawn.buffer.content().chunks(24).map(|row| {
            let text: String = row.iter().map(ratatui::buffer::Cell::symbol).collect();
            (text.trim().to_owned(), row[0].fg == Color::Red)
        });
        let expected = [
            ("id  address", false),
            ("1   b:1      ! no", true),
            ("answer: timed out", true),
            ("0   a:1", false),
            ("", false),
        ];
        assert_eq!(
            rows.collect::<Vec<_>>(),
            expected.map(|(text, is_red)| (text.to_owned(), is_red))
        );
    }
}
