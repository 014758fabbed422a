//! Plans as text, one item per line:
//!
//! ```text
//! chatroom-plan 1
//! # times and durations are in microseconds, shares in parts of 1000
//! seed 7
//! hosts 3
//! end 5000000
//! note profile crash
//! at 0 start 0
//! at 1500 open 0/0 1
//! at 2000 say 0/0 "broadcast hello\n"
//! at 3000 cut 0>1
//! at 3500 mend 0>1
//! at 4000 kill 1 rst
//! ```
//!
//! The lines before the changes may come in any order; only `seed`, `hosts` and `end` are required.
//! A direction is written `FROM>TO`, or `ONE=OTHER` for both directions. A client is written
//! `HOST/NUMBER`. `NUMBER` is the client's number at its host, and the other placeholders are the
//! numbers of hosts. Bytes are quoted, with the escapes `\n`, `\r`, `\t`, `\"`, `\'`, `\\` and
//! `\xHH`.

use super::limits::fault;
use super::line::{Line, wrong};
use super::stored_drafts::{expand_power_cuts, refuse_trial_run};
use super::{
    Change, Connects, CrashMode, Direction, MAX_EVENTS, MAX_TEXT, Net, Phases, Plan, PlanError,
    ScheduledChange,
};
use chatroom_machine::{Duration, Instant};
use std::collections::BTreeMap;
use std::fmt;

const HEAD: &str = "chatroom-plan 1";

/// [`Plan::parse`] reads the text back as the same plan, with its changes in chronological order.
impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Phases {
            warm_up,
            trouble,
            heal,
            end,
        } = self.phases;
        let net = &self.net;
        writeln!(f, "{HEAD}\nseed {}\nhosts {}", self.seed, self.hosts)?;
        for (name, moment) in [
            ("warm-up", warm_up),
            ("trouble", trouble),
            ("heal", heal),
            ("end", end),
        ] {
            writeln!(f, "{name} {}", moment.as_micros())?;
        }
        for (name, span) in [
            ("latency", net.latency),
            ("jitter", net.jitter),
            ("client-latency", net.client_latency),
            ("client-jitter", net.client_jitter),
            ("resend", net.resend),
            ("timer-late", net.timer_late),
        ] {
            writeln!(f, "{name} {}", span.as_micros())?;
        }
        for (name, number) in [
            ("split", net.split),
            ("short-write", net.short_write),
            ("buffer", net.buffer),
            ("read", net.read),
            ("backlog", net.backlog),
        ] {
            writeln!(f, "{name} {number}")?;
        }
        for (key, value) in &self.notes {
            writeln!(f, "{}", format!("note {key} {value}").trim_end())?;
        }
        let mut events: Vec<&ScheduledChange> = self.events.iter().collect();
        // A stable sort: changes of the same moment keep their order, in which they happen.
        events.sort_by_key(|event| event.at);
        for event in events {
            writeln!(f, "at {} {}", event.at.as_micros(), event.change)?;
        }
        Ok(())
    }
}

/// Formatted as in a plan.
impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Start(host) => write!(f, "start {host}"),
            Self::Kill(host, mode) => write!(f, "kill {host} {}", word_of(CRASH_MODES, mode)),
            Self::Pause(host) => write!(f, "pause {host}"),
            Self::Resume(host) => write!(f, "resume {host}"),
            Self::Stop(host) => write!(f, "stop {host}"),
            Self::Jump(host, by) => write!(f, "jump {host} {}", by.as_micros()),
            Self::Drift(host, ppm) => write!(f, "drift {host} {ppm}"),
            Self::ExhaustDescriptors(host, on) => write!(f, "starve {host} {}", word_of(FLAGS, on)),
            Self::Resize(host, servers) => write!(f, "resize {host} {servers}"),
            Self::Cut(direction) => write!(f, "cut {direction}"),
            Self::Mend(direction) => write!(f, "mend {direction}"),
            Self::Clog(direction) => write!(f, "clog {direction}"),
            Self::Unclog(direction) => write!(f, "unclog {direction}"),
            Self::Lag(direction, by) => write!(f, "lag {direction} {}", by.as_micros()),
            Self::Connects(direction, how) => {
                write!(f, "connects {direction} {}", word_of(CONNECTS, how))
            }
            Self::Reset(direction) => write!(f, "reset {direction}"),
            Self::HalfOpen(direction) => write!(f, "half-open {direction}"),
            Self::Damage(direction, permille) => write!(f, "damage {direction} {permille}"),
            Self::Message(direction, fault) => {
                write!(f, "{} {direction} {}", fault.name(), fault.number())
            }
            Self::Buffer(direction, bytes) => write!(f, "buffer {direction} {bytes}"),
            Self::Disk(host, fault) => fault.write(*host, f),
            Self::Heal => f.write_str("heal"),
            Self::Open(client, listener) => write!(f, "open {client} {}", listener.0),
            Self::Say(client, bytes) => {
                write!(f, "say {client} \"{}\"", bytes.escape_ascii())
            }
            Self::Finish(client) => write!(f, "finish {client}"),
            Self::Leave(client) => write!(f, "leave {client}"),
            Self::StopReading(client, on) => write!(f, "deaf {client} {}", word_of(FLAGS, on)),
        }
    }
}

/// Formatted as `FROM>TO`, or `ONE=OTHER` for both directions.
impl fmt::Display for Direction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = if self.both { '=' } else { '>' };
        write!(f, "{}{sign}{}", self.from, self.to)
    }
}

pub(super) type Words<T> = &'static [(&'static str, T)];
pub(super) const CRASH_MODES: Words<CrashMode> = &[
    ("fin", CrashMode::Fin),
    ("rst", CrashMode::Rst),
    ("silence", CrashMode::Silence),
];
pub(super) const CONNECTS: Words<Connects> = &[
    ("work", Connects::Work),
    ("refused", Connects::Refused),
    ("hang", Connects::Hang),
];
pub(super) const FLAGS: Words<bool> = &[("on", true), ("off", false)];

pub(super) fn word_of<T: PartialEq>(words: Words<T>, value: &T) -> &'static str {
    words
        .iter()
        .find(|(_, each)| each == value)
        .map_or("", |(word, _)| word)
}

impl Plan {
    /// Parses the text of a plan.
    ///
    /// # Errors
    /// The first malformed line, or the first value that is out of bounds. No input causes a panic.
    pub fn parse(text: &[u8]) -> Result<Self, PlanError> {
        if text.len() > MAX_TEXT {
            return fault(0, format!("a plan is at most {MAX_TEXT} bytes long"));
        }
        let text = match std::str::from_utf8(text) {
            Ok(text) => text,
            Err(error) => {
                let good = &text[..error.valid_up_to()];
                let line = 1 + good.iter().filter(|byte| **byte == b'\n').count();
                return fault(line, "a plan is UTF-8 text, and this line is not");
            }
        };
        let mut lines = (1..).zip(text.lines()).filter(|(_, line)| {
            let line = line.trim();
            !line.is_empty() && !line.starts_with('#')
        });
        match lines.next() {
            Some((_, line)) if line.trim() == HEAD => {}
            Some((number, line)) if line.starts_with("chatroom-plan ") => {
                return wrong(number, &format!("{HEAD:?}"), line);
            }
            // The line is not quoted: this is some other file, which may hold secrets.
            Some((number, _)) => {
                return fault(number, format!("expected {HEAD:?}: this is no plan"));
            }
            None => return fault(1, format!("expected {HEAD:?}, found nothing")),
        }
        let mut head = Head::default();
        let mut events = Vec::new();
        let mut lines_of_events = Vec::new();
        for (number, line) in lines {
            let mut line = Line {
                number,
                rest: line.trim(),
            };
            match line.word("a keyword")? {
                "at" => {
                    if events.len() >= MAX_EVENTS {
                        return fault(number, format!("a plan has at most {MAX_EVENTS} events"));
                    }
                    let at = Instant::from_micros(line.number("a moment in microseconds")?);
                    let change = line.change()?;
                    line.end()?;
                    events.push(ScheduledChange { at, change });
                    lines_of_events.push(number);
                }
                word => head.take(word, &mut line)?,
            }
        }
        head.plan(events, &lines_of_events)
    }
}

/// The lines before the changes.
#[derive(Default)]
struct Head {
    seed: Option<u64>,
    hosts: Option<u16>,
    phases: [Option<u64>; 4],
    net: Net,
    notes: BTreeMap<String, String>,
    /// The line of each keyword, and of each note with its name.
    lines: BTreeMap<String, usize>,
}

const PHASES: [&str; 4] = ["warm-up", "trouble", "heal", "end"];

impl Head {
    fn take(&mut self, word: &str, line: &mut Line<'_>) -> Result<(), PlanError> {
        let name = match word {
            "note" => format!("note {}", line.rest.split(' ').next().unwrap_or_default()),
            _ => word.to_owned(),
        };
        if let Some(first) = self.lines.get(&name) {
            let text = format!("expected {name:?} once, found it on line {first} too");
            return fault(line.number, text);
        }
        self.lines.insert(name, line.number);
        let net = &mut self.net;
        let spans = [
            ("latency", &mut net.latency),
            ("jitter", &mut net.jitter),
            ("client-latency", &mut net.client_latency),
            ("client-jitter", &mut net.client_jitter),
            ("resend", &mut net.resend),
            ("timer-late", &mut net.timer_late),
        ];
        let numbers = [
            ("split", &mut net.split),
            ("short-write", &mut net.short_write),
            ("buffer", &mut net.buffer),
            ("read", &mut net.read),
            ("backlog", &mut net.backlog),
        ];
        if let Some((_, span)) = spans.into_iter().find(|(name, _)| *name == word) {
            *span = Duration::from_micros(line.number("a duration in microseconds")?);
        } else if let Some((_, number)) = numbers.into_iter().find(|(name, _)| *name == word) {
            *number = line.number("a number")?;
        } else if let Some(phase) = PHASES.iter().position(|name| *name == word) {
            self.phases[phase] = Some(line.number("a moment in microseconds")?);
        } else {
            match word {
                "seed" => self.seed = Some(line.number("a number")?),
                "hosts" => self.hosts = Some(line.number("a number of hosts")?),
                "note" => {
                    let key = line.word("the note's name")?.to_owned();
                    let value = std::mem::take(&mut line.rest).to_owned();
                    self.notes.insert(key, value);
                }
                _ => {
                    let expected = "\"at\", \"seed\", \"hosts\", \"note\", a phase or a setting";
                    return line.wrong(expected, word);
                }
            }
        }
        line.end()
    }

    /// Builds and validates the plan. `lines` has the line number of each event, for errors.
    fn plan(self, events: Vec<ScheduledChange>, lines: &[usize]) -> Result<Plan, PlanError> {
        let missing = |name: &str| PlanError {
            line: 0,
            text: format!("expected a line \"{name} …\", found none"),
        };
        let [warm_up, trouble, heal, end] = self.phases;
        let end = end.ok_or_else(|| missing("end"))?;
        let or_end = |moment: Option<u64>| Instant::from_micros(moment.unwrap_or(end));
        refuse_trial_run(self.lines.get("note trial-run").copied())?;
        let mut plan = Plan {
            seed: self.seed.ok_or_else(|| missing("seed"))?,
            hosts: self.hosts.ok_or_else(|| missing("hosts"))?,
            phases: Phases {
                warm_up: or_end(warm_up),
                trouble: or_end(trouble),
                heal: or_end(heal),
                end: or_end(None),
            },
            net: self.net,
            notes: self.notes,
            events,
        };
        let on = |line: usize| move |error: PlanError| PlanError { line, ..error };
        plan.check_settings(|name| self.lines.get(name).copied().unwrap_or(0))?;
        for (event, line) in plan.events.iter().zip(lines) {
            plan.check_event(event).map_err(on(*line))?;
        }
        expand_power_cuts(&mut plan);
        Ok(plan)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::names::{Client, Host};
    use crate::random::Choice;
    use proptest::prelude::*;

    /// Returns a plan with most kinds of changes.
    fn full() -> Plan {
        let mut plan = Plan::new(u64::MAX, 4, Instant::from_micros(9_000_000));
        plan.net.split = 77;
        plan.notes.insert("profile".into(), "chaos, mild".into());
        plan.notes.insert("empty".into(), String::new());
        let text = "\
            start 0|kill 1 fin|kill 1 rst|kill 2 silence|pause 1|resume 1|stop 3|jump 1 500|\
            drift 2 -400|starve 0 on|cut 0>1|mend 0=1|clog 2>0|unclog 2=0|lag 0>1 99|\
            connects 1>0 hang|reset 0=3|half-open 3>0|damage 1=2 10|buffer 0>2 16|heal|\
            lose-message 0>1 0|duplicate-message 1=2 65535|delay-message 2>0 3|\
            open 0/1 1|finish 0/1|leave 0/1|deaf 3/0 off";
        for (at, word) in text.split('|').enumerate() {
            let mut line = Line {
                number: 1,
                rest: word,
            };
            let change = line.change().expect(word);
            plan.push(Instant::from_micros(at as u64), change);
        }
        let bytes = (0..=255).chain("é🙂\"\\x\n".bytes()).collect();
        let client = Client {
            host: Host(3),
            number: 255,
        };
        plan.push(Instant::ZERO, Change::Say(client, bytes));
        plan
    }

    #[test]
    fn a_printed_plan_parses_back_sorted_by_time() {
        let mut plan = full();
        let text = plan.to_string();
        assert!(!plan.events.is_sorted_by_key(|event| event.at));
        plan.events.sort_by_key(|event| event.at);
        assert_eq!(plan.to_string(), text);
        assert_eq!(Plan::parse(text.as_bytes()), Ok(plan));
    }

    #[test]
    fn errors_name_the_line_and_what_was_expected() {
        let error = |text: &str| {
            let text = format!("{HEAD}\nseed 1\nhosts 2\nend 9\n{text}");
            Plan::parse(text.as_bytes()).unwrap_err().to_string()
        };
        assert_eq!(
            error("at 1 kill 1 hard"),
            "line 5: expected fin or rst or silence, found \"hard\""
        );
        assert_eq!(
            error("# fine\nat 1 cut 0-1"),
            "line 6: expected a direction such as 0>1 or 0=1, found \"0-1\""
        );
        assert_eq!(
            error("at 1 leave 0"),
            "line 5: expected a client such as 0/1, found \"0\""
        );
        assert_eq!(
            error("at 1 leave 0/256"),
            "line 5: expected a client such as 0/1, found \"0/256\""
        );
        assert_eq!(
            error("at 1 start 0 now"),
            "line 5: expected the end of the line, found \"now\""
        );
        assert_eq!(error("at 1 start 2"), "line 5: host 2 is outside 0 to 1");
        assert_eq!(
            error("at 10000000000001 heal"),
            "line 5: a moment is 10000000000001, expected 0 to 10000000000000"
        );
        assert_eq!(
            error("split 1001"),
            "line 5: split is 1001, expected 0 to 1000"
        );
        assert_eq!(
            error("seed 2"),
            "line 5: expected \"seed\" once, found it on line 2 too"
        );
        assert_eq!(
            error("note a b\nnote c\nnote a"),
            "line 7: expected \"note a\" once, found it on line 5 too"
        );
        assert_eq!(
            error("at 1"),
            "line 5: expected a change, found \"the end of the line\""
        );
        assert_eq!(
            error("at 1 say 0/0 get\n"),
            "line 5: expected bytes in double quotes, found \"get\""
        );
        assert_eq!(
            error("at 1 say 0/0 \"get"),
            r#"line 5: expected bytes in double quotes, found "\"get""#
        );
        assert_eq!(
            error("at 1 say 0/0 \"a\\q\""),
            r#"line 5: expected an escape after \, found "\"a\\q\"""#
        );
        assert_eq!(
            error("at 1 say 0/0 \"a\" \"b\""),
            r#"line 5: expected the end of the line after the quotes, found "\"a\" \"b\"""#
        );
        assert_eq!(
            error("at 1 say 0/0 \"\\xg0\""),
            r#"line 5: expected two hexadecimal digits after \x, found "\"\\xg0\"""#
        );
        assert_eq!(
            Plan::parse(b"chatroom-plan 1\nseed 1\n# caf\xe9\n")
                .unwrap_err()
                .to_string(),
            "line 3: a plan is UTF-8 text, and this line is not"
        );
        assert_eq!(
            Plan::parse(b"chatroom-plan 2").unwrap_err().to_string(),
            "line 1: expected \"chatroom-plan 1\", found \"chatroom-plan 2\""
        );
    }

    #[test]
    fn missing_lines_and_excess_sizes_are_errors() {
        let error = |text: &[u8]| Plan::parse(text).unwrap_err().to_string();
        let lines = ["seed 1", "hosts 2", "end 9"];
        for missing in lines {
            let others: Vec<_> = lines.into_iter().filter(|line| *line != missing).collect();
            let (name, _) = missing.split_once(' ').unwrap();
            assert_eq!(
                error(format!("{HEAD}\n{}", others.join("\n")).as_bytes()),
                format!("expected a line \"{name} …\", found none")
            );
        }
        assert_eq!(
            error(&vec![b'#'; MAX_TEXT]),
            "line 1: expected \"chatroom-plan 1\", found nothing"
        );
        assert_eq!(
            error(&vec![b'\n'; MAX_TEXT + 1]),
            "a plan is at most 67108864 bytes long"
        );
        let most = format!(
            "{HEAD}\nseed 1\nhosts 1\nend 9\n{}",
            "at 0 heal\n".repeat(MAX_EVENTS)
        );
        assert!(Plan::parse(most.as_bytes()).is_ok());
        assert_eq!(
            error((most + "at 0 heal").as_bytes()),
            "line 200005: a plan has at most 200000 events"
        );
    }

    proptest! {
        #[test]
        fn no_text_panics(text in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = Plan::parse(&text);
        }

        #[test]
        fn a_damaged_plan_is_rejected_or_round_trips(
            seed in any::<u64>(), hits in 1_usize..6
        ) {
            let mut text = full().to_string().into_bytes();
            for hit in 0..hits {
                let choice = Choice::seed(seed).at(hit as u64);
                let at = usize::try_from(choice.below(text.len() as u64)).unwrap_or(0);
                text[at] = choice.at(1).bits().to_le_bytes()[0];
            }
            if let Ok(mut plan) = Plan::parse(&text) {
                let text = plan.to_string();
                plan.events.sort_by_key(|event| event.at);
                prop_assert_eq!(Plan::parse(text.as_bytes()), Ok(plan));
            }
        }
    }
}
