//! The chat on a terminal: rooms, messages, people and an input line.

use super::app::{App, Entry, now};
use super::client::Client;
use super::history::History;
use super::link::{self, ConnectionEvent};
use crate::commands::connection::Dialler;
use chatroom_rooms::{MAX_UNDELIVERED, Text};
use crossterm::event::{
    self, DisableBracketedPaste, EnableBracketedPaste, KeyCode, KeyEventKind, KeyModifiers,
};
use crossterm::execute;
use ratatui::layout::{Constraint, Layout, Position, Rect};
use ratatui::style::{Color, Style, Stylize};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Block, Borders, Paragraph, Wrap};
use ratatui::{DefaultTerminal, Frame};
use std::io;
use std::net::SocketAddr;
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::thread;
use std::time::{Duration, Instant};
use tui_input::Input;
use tui_input::backend::crossterm::EventHandler;

/// The minimum width of a screen with a sidebar.
const WIDE: u16 = 72;
/// The width of the sidebar, which lists the rooms and the people.
const SIDE: u16 = 18;
/// The maximum number of entries to draw on a screen.
const PAGE: usize = 300;
/// The minimum time between two drawings. What is pasted may arrive key by key.
const FRAME: Duration = Duration::from_millis(15);

/// The events that the screen waits for.
enum Next {
    Connection(ConnectionEvent),
    Input(event::Event),
    /// The terminal was closed.
    End,
}

impl From<ConnectionEvent> for Next {
    fn from(event: ConnectionEvent) -> Self {
        Self::Connection(event)
    }
}

/// The state of the screen, besides that of the chat.
#[derive(Debug, Default)]
struct Screen {
    /// What was typed. A paste of several lines keeps its newlines here.
    input: Input,
    /// Typed characters that are not in `input` yet, because inserting them one by one takes
    /// quadratic time.
    typed: String,
    history: History,
    /// Whether the person was asked to confirm a text of several lines.
    has_asked: bool,
    /// How many entries the screen is scrolled back.
    above: usize,
}

/// Runs the chat until the person leaves.
///
/// # Errors
/// The terminal cannot be used.
pub(crate) fn run(app: App, servers: Vec<SocketAddr>, dialler: Dialler) -> io::Result<()> {
    let mut terminal = ratatui::try_init()?;
    // Terminals that can't mark what was pasted send it as keys.
    let _ = execute!(io::stdout(), EnableBracketedPaste);
    let outcome = chat(&mut terminal, app, servers, dialler);
    let _ = execute!(io::stdout(), DisableBracketedPaste);
    ratatui::restore();
    outcome
}

fn chat(
    terminal: &mut DefaultTerminal,
    app: App,
    servers: Vec<SocketAddr>,
    dialler: Dialler,
) -> io::Result<()> {
    let (sender, receiver) = sync_channel(1024);
    link::spawn(servers, dialler, sender.clone());
    thread::spawn(move || {
        while let Ok(event) = event::read() {
            if sender.send(Next::Input(event)).is_err() {
                return;
            }
        }
        let _ = sender.send(Next::End);
    });
    let mut client = Client::new(app);
    let mut screen = Screen::default();
    let mut draw_at = Instant::now();
    loop {
        let mut wait = client.tick();
        let early = draw_at.saturating_duration_since(Instant::now());
        if early.is_zero() {
            screen.insert_typed();
            terminal.draw(|frame| screen.draw(frame, &client.app))?;
            draw_at = Instant::now() + FRAME;
        } else {
            wait = wait.min(early);
        }
        let mut next = receiver.recv_timeout(wait);
        // Handle all pending events before drawing.
        loop {
            match next {
                Ok(Next::Connection(event)) => client.handle(event),
                Ok(Next::Input(event)) => screen.handle(&event, &mut client.app),
                Ok(Next::End) => client.app.quit(now(), None),
                Err(RecvTimeoutError::Timeout) => break,
                Err(RecvTimeoutError::Disconnected) => client.app.has_quit = true,
            }
            if client.app.has_quit {
                client.flush();
                return Ok(());
            }
            client.flush();
            next = receiver.try_recv().map_err(|_| RecvTimeoutError::Timeout);
        }
    }
}

impl Screen {
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "all other keys are the line's"
    )]
    fn handle(&mut self, event: &event::Event, app: &mut App) {
        let key = match event {
            event::Event::Key(key) if key.kind != KeyEventKind::Release => key,
            event::Event::Paste(text) => {
                self.has_asked = false;
                let text = text.replace("\r\n", "\n").replace('\r', "\n");
                let text = text.trim_end_matches('\n').replace('\t', " ");
                let shown = |character: &char| *character == '\n' || !character.is_control();
                return self.typed.extend(text.chars().filter(shown));
            }
            _ => return,
        };
        let control = key.modifiers.contains(KeyModifiers::CONTROL);
        let alt = key.modifiers.contains(KeyModifiers::ALT);
        if key.code != KeyCode::Enter {
            self.has_asked = false;
        }
        if let KeyCode::Char(character) = key.code
            && !control
            && !alt
        {
            return self.typed.push(character);
        }
        self.insert_typed();
        match key.code {
            KeyCode::Char('c') if control => app.quit(now(), None),
            KeyCode::Char('d') if control && self.input.value().is_empty() => {
                app.quit(now(), None);
            }
            KeyCode::Char('n') if control => app.switch_room(true),
            KeyCode::Char('p') if control => app.switch_room(false),
            KeyCode::Tab => app.switch_room(true),
            KeyCode::BackTab => app.switch_room(false),
            KeyCode::Up => {
                if let Some(input) = self.history.older(self.input.value()) {
                    self.input = input.into();
                }
            }
            KeyCode::Down => {
                if let Some(input) = self.history.newer() {
                    self.input = input.into();
                }
            }
            KeyCode::PageUp => self.above = (self.above + 10).min(app.entries.len()),
            KeyCode::PageDown => self.above = self.above.saturating_sub(10),
            KeyCode::Enter => self.enter(app),
            _ => drop(self.input.handle_event(event)),
        }
    }

    /// Inserts the typed characters at the cursor.
    fn insert_typed(&mut self) {
        if self.typed.is_empty() {
            return;
        }
        let typed = std::mem::take(&mut self.typed);
        let value = self.input.value();
        let cursor = self.input.cursor();
        let place = value.char_indices().nth(cursor);
        let (before, after) = value.split_at(place.map_or(value.len(), |(at, _)| at));
        let value = [before, &typed, after].concat();
        let input = std::mem::take(&mut self.input).with_value(value);
        self.input = input.with_cursor(cursor + typed.chars().count());
    }

    /// Sends the input. Several lines need a second Enter. If the send queue has no room, the input
    /// is kept.
    fn enter(&mut self, app: &mut App) {
        let count = Text::typed(self.input.value()).len();
        let most = MAX_UNDELIVERED.saturating_sub(app.session.undelivered());
        if count > most {
            let why = format!("not sent: {count} messages, but at most {most} more can wait");
            return app.write_reply(why);
        }
        let has_lines = self.input.value().contains('\n');
        if has_lines && !std::mem::replace(&mut self.has_asked, true) {
            return;
        }
        self.has_asked = false;
        let line = self.input.value_and_reset();
        self.history.push(&line);
        if has_lines {
            app.send_text(now(), &line);
        } else if line.trim().is_empty() {
            return;
        } else {
            app.handle_input(now(), &line);
        }
        self.above = 0;
    }

    fn draw(&self, frame: &mut Frame<'_>, app: &App) {
        let rows = [
            Constraint::Min(1),
            Constraint::Length(1),
            Constraint::Length(1),
        ];
        let [middle, status, input] = Layout::vertical(rows).areas(frame.area());
        let mut text = middle;
        if middle.width >= WIDE {
            let columns = Layout::horizontal([Constraint::Min(1), Constraint::Length(SIDE)]);
            let [messages, sidebar] = columns.areas(middle);
            Self::draw_sidebar(frame, app, sidebar);
            text = messages;
        }
        self.draw_text(frame, app, text);
        frame.render_widget(self.status(app), status);
        self.draw_input(frame, app, input);
    }

    /// Draws the rooms in at most half of the area, and the people below them.
    fn draw_sidebar(frame: &mut Frame<'_>, app: &App, area: Rect) {
        // The title and an empty line take two rows.
        let wanted = u16::try_from(app.open_rooms.len() + 2).unwrap_or(u16::MAX);
        let height = wanted.min(area.height / 2);
        let rows = Layout::vertical([Constraint::Length(height), Constraint::Min(0)]);
        let [rooms, people] = rows.areas(area);
        frame.render_widget(Self::rooms(app, height.saturating_sub(1).into()), rooms);
        frame.render_widget(Self::people(app), people);
    }

    /// Lists the rooms, scrolled so that the current one is within the first `rows`.
    fn rooms(app: &App, rows: usize) -> Paragraph<'static> {
        let rooms = app.open_rooms.iter().enumerate().map(|(index, open_room)| {
            let name = open_room.room.to_string();
            match app.unread(index) {
                _ if index == app.current => Line::from(name).bold().reversed(),
                0 => Line::from(name),
                unread => Line::from(format!("{name} ({unread})")).bold(),
            }
        });
        let rooms = rooms.skip((app.current + 1).saturating_sub(rows));
        let block = Block::new().borders(Borders::LEFT).title("Rooms");
        Paragraph::new(rooms.collect::<Vec<_>>()).block(block)
    }

    fn people(app: &App) -> Paragraph<'static> {
        let room = app.room();
        let people = room
            .into_iter()
            .flat_map(|room| app.session.view().people(room));
        let people: Vec<_> = people
            .map(|person| app.display_name(person))
            .map(|name| Line::from(name.clone()).fg(colour(&name)))
            .collect();
        let title = format!("{} here", people.len());
        Paragraph::new(people).block(Block::new().borders(Borders::LEFT).title(title))
    }

    fn draw_text(&self, frame: &mut Frame<'_>, app: &App, area: Rect) {
        let of_room = |entry: &&Entry| entry.room.is_none() || entry.room.as_ref() == app.room();
        let entries = app.entries.iter().rev().filter(of_room).skip(self.above);
        let mut lines: Vec<_> = entries.take(PAGE).map(|entry| line(app, entry)).collect();
        lines.reverse();
        let text = Paragraph::new(lines).wrap(Wrap { trim: false });
        let height = text.line_count(area.width);
        let over = height.saturating_sub(area.height.into());
        let over = u16::try_from(over).unwrap_or(u16::MAX);
        frame.render_widget(text.scroll((over, 0)), area);
    }

    fn status(&self, app: &App) -> Line<'static> {
        if self.has_asked {
            let count = Text::typed(self.input.value()).len();
            let question =
                format!(" Send these {count} lines? Enter sends them, Ctrl-U removes them");
            return Line::from(question).style(Style::new().reversed().bold());
        }
        let room = app.room().map_or(String::new(), ToString::to_string);
        let mut status = format!(" {} in {room}, {}", app.name, app.status);
        match app.session.undelivered() {
            0 => {}
            count => status += &format!(", {count} undelivered"),
        }
        let unread: usize = (0..app.open_rooms.len())
            .map(|index| app.unread(index))
            .sum();
        if unread > 0 {
            status += &format!(", {unread} unread elsewhere (Tab)");
        }
        if self.above > 0 {
            status += ", scrolled back (PageDown)";
        }
        Line::from(status).style(Style::new().reversed())
    }

    fn draw_input(&self, frame: &mut Frame<'_>, app: &App, area: Rect) {
        let prompt = format!("{}> ", app.name);
        let begin = u16::try_from(prompt.len()).unwrap_or(0).min(area.width);
        let width = area.width.saturating_sub(begin + 1).max(1);
        let scroll = self.input.visual_scroll(width.into());
        let [left, right] =
            Layout::horizontal([Constraint::Length(begin), Constraint::Min(0)]).areas(area);
        frame.render_widget(Line::from(prompt).bold(), left);
        let scrolled = u16::try_from(scroll).unwrap_or(0);
        frame.render_widget(
            Paragraph::new(self.input.value().replace('\n', "⏎")).scroll((0, scrolled)),
            right,
        );
        let cursor = self.input.visual_cursor().saturating_sub(scroll);
        let cursor = u16::try_from(cursor).unwrap_or(0).min(width);
        frame.set_cursor_position(Position::new(right.x + cursor, right.y));
    }
}

fn line(app: &App, entry: &Entry) -> Line<'static> {
    let clock = Span::from(format!("{} ", app.clock(entry.time))).dim();
    match &entry.who {
        Some(who) => Line::from(vec![
            clock,
            Span::from(who.clone()).fg(colour(who)).bold(),
            Span::from(format!(" {}", entry.text)),
        ]),
        None => Line::from(vec![clock, Span::from(entry.text.clone()).italic().dim()]),
    }
}

/// Returns the colour of a name, which is the same in the web UI and does not depend on the server.
/// Each colour is readable on black and on white.
fn colour(name: &str) -> Color {
    const COLOURS: [Color; 5] = [
        Color::Blue,
        Color::Cyan,
        Color::Green,
        Color::Magenta,
        Color::Red,
    ];
    let name = name.bytes().take_while(|byte| *byte != b'|');
    let index = name.fold(0, |sum, byte| {
        (7 * sum + usize::from(byte.to_ascii_lowercase())) % COLOURS.len()
    });
    COLOURS[index]
}

#[cfg(test)]
mod tests {
    use super::*;
    use chatroom_rooms::Name;
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;
    use time::UtcOffset;

    /// Types keys, of which `\r` is Enter and `↑` and `↓` are arrows. Returns the texts that were sent.
    fn type_keys(screen: &mut Screen, app: &mut App, keys: &str) -> Vec<String> {
        app.session.output().clear();
        for key in keys.chars() {
            let code = match key {
                '\r' => KeyCode::Enter,
                '↑' => KeyCode::Up,
                '↓' => KeyCode::Down,
                _ => KeyCode::Char(key),
            };
            let key = event::KeyEvent::new(code, KeyModifiers::NONE);
            screen.handle(&event::Event::Key(key), app);
        }
        let sent = String::from_utf8(app.session.output().clone()).expect("it is text");
        let texts = sent.lines().filter_map(|line| line.split_once(" #lobby "));
        texts.map(|(_, text)| text.to_owned()).collect()
    }

    #[test]
    fn pasted_lines_are_sent_after_a_question() {
        let mut app = App::new(Name::new("ann").expect("it is one"), UtcOffset::UTC);
        app.session.handle_connected(now());
        app.session.handle_line(now(), "alive 0");
        let mut screen = Screen::default();
        let none = [""; 0];
        let paste = |text: &str| event::Event::Paste(text.to_owned());
        screen.handle(&paste("a\t\x1b[31mline\r"), &mut app);
        assert_eq!(type_keys(&mut screen, &mut app, "!\r"), ["a [31mline!"]);
        assert_eq!(type_keys(&mut screen, &mut app, "so: "), none);
        screen.handle(&paste("/one\r\ntwo\n"), &mut app);
        assert_eq!(type_keys(&mut screen, &mut app, "\r"), none);
        // Another key answers no.
        assert_eq!(type_keys(&mut screen, &mut app, "!\r"), none);
        assert_eq!(type_keys(&mut screen, &mut app, "\r"), ["so: /one", "two!"]);
        // What can't be sent at once stays.
        let lines = "x\n".repeat(MAX_UNDELIVERED);
        screen.handle(&paste(&lines), &mut app);
        assert_eq!(type_keys(&mut screen, &mut app, "\r\r"), none);
        assert_eq!(screen.input.value(), lines.trim_end());
    }

    #[test]
    fn long_input_is_typed_at_the_cursor() {
        let mut app = App::new(Name::new("ann").expect("it is one"), UtcOffset::UTC);
        let mut screen = Screen::default();
        type_keys(&mut screen, &mut app, "é!");
        let left = event::KeyEvent::new(KeyCode::Left, KeyModifiers::NONE);
        screen.handle(&event::Event::Key(left), &mut app);
        type_keys(&mut screen, &mut app, &"x".repeat(1_000_000));
        screen.insert_typed();
        let value = screen.input.value();
        assert!(value.starts_with("éx") && value.ends_with("x!"));
        assert_eq!(screen.input.cursor(), 1_000_001);
    }

    #[test]
    fn arrow_keys_recall_earlier_input() {
        let mut app = App::new(Name::new("ann").expect("it is one"), UtcOffset::UTC);
        app.session.handle_connected(now());
        app.session.handle_line(now(), "alive 0");
        let keys = "one\rtwo\r↑↑!\r↑\rdraft↑↑↓↓↓\r";
        let sent = type_keys(&mut Screen::default(), &mut app, keys);
        assert_eq!(sent, ["one", "two", "one!", "one!", "draft"]);
    }

    #[test]
    fn names_keep_their_colours() {
        assert_eq!(colour("ann"), colour("Ann|12"));
        assert_eq!(
            (colour("ann"), colour("bob")),
            (Color::Magenta, Color::Green)
        );
    }

    #[test]
    fn untrusted_texts_stay_in_their_area() {
        let ann = Name::new("ann").expect("it is one");
        let mut app = App::new(ann, UtcOffset::UTC);
        app.session.handle_connected(now());
        for line in [
            "delivered 1 2026-12-18T15:32:30.123Z bob tells #lobby \u{202e}<b>hi</b>".to_owned(),
            format!("delivered 1 {} bob joins #lobby", now()),
            "alive 0,1".to_owned(),
        ] {
            app.session.handle_line(now(), &line);
            app.handle_session_events();
        }
        let mut terminal = Terminal::new(TestBackend::new(80, 8)).expect("it has a size");
        let screen = Screen::default();
        let drawn = terminal
            .draw(|frame| screen.draw(frame, &app))
            .expect("it can be drawn");
        let cells = drawn.buffer.content().chunks(80);
        let rows: Vec<String> = cells
            .map(|row| row.iter().map(ratatui::buffer::Cell::symbol).collect())
            .collect();
        let text = "15:32 bob \\u{202e}<b>hi</b>";
        assert_eq!(rows[0].trim_end(), format!("{text:<62}│Rooms"));
        let sidebar: Vec<_> = rows[1..5].iter().map(|row| row.trim()).collect();
        assert_eq!(sidebar, ["│#lobby", "│", "│1 here", "│bob"]);
        assert!(rows[6].starts_with(" ann in #lobby, connecting"));
        assert_eq!(rows[7].trim_end(), "ann>");
    }
}
