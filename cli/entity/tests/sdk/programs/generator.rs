//! Makes up programs. They use few names and keys, so that their lines affect each other.

use super::Line;
use crate::server::FIRST_DATE;
use chatroom_entity::json;
use chatroom_entity_protocol::limits::{MAX_MAILBOX, MAX_PENDING};
use proptest::prelude::Rng;
use proptest::test_runner::{RngAlgorithm, TestRng};

const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;
/// The programs whose seeds leave the remainders from 0 to 9 begin with what chance seldom brings about.
const OPENINGS_EVERY: u64 = 1_001;

/// What a program does more often than other things.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Topic {
    Timers,
    Schedules,
    Sends,
    Tasks,
    Replies,
    Data,
    Deletion,
}

const TOPICS: [Topic; 7] = [
    Topic::Timers,
    Topic::Schedules,
    Topic::Sends,
    Topic::Tasks,
    Topic::Replies,
    Topic::Data,
    Topic::Deletion,
];

struct Generator {
    random: TestRng,
    topic: Topic,
    lines: Vec<Line>,
    time: u64,
    labels: u64,
    /// Whether the program may use what only Python's harness has.
    is_for_python: bool,
}

pub(super) fn program(seed: u64) -> Vec<Line> {
    let mut bytes = [0; 32];
    bytes[..8].copy_from_slice(&seed.to_le_bytes());
    let mut generator = Generator {
        random: TestRng::from_seed(RngAlgorithm::ChaCha, &bytes),
        topic: TOPICS[(seed % 7) as usize],
        lines: Vec::new(),
        time: 0,
        labels: 0,
        is_for_python: seed % 5 < 2,
    };
    let first = 1 + generator.below(MINUTE);
    generator.wait(first);
    generator.add_opening(seed % OPENINGS_EVERY);
    for _ in 0..14 {
        generator.add_line();
    }
    generator.finish()
}

/// Makes steps one argument of another step.
fn nested(steps: &str) -> String {
    steps.replace('<', "<U+3C>").replace(';', "<U+3B>")
}

impl Generator {
    fn below(&mut self, limit: u64) -> u64 {
        self.random.next_u64() % limit
    }

    fn one_in(&mut self, count: u64) -> bool {
        self.below(count) == 0
    }

    fn choose<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len() as u64) as usize]
    }

    fn label(&mut self) -> u64 {
        self.labels += 1;
        self.labels
    }

    fn delay(&mut self) -> u64 {
        let limit = self.choose(&[1, 50, 3_000, 3_000, 20_000]);
        self.below(limit)
    }

    fn wait(&mut self, time: u64) {
        self.time += time;
        self.lines.push(Line::Wait(time));
    }

    fn call(&mut self, times: usize, steps: &str) {
        let arguments = json!({ "steps": steps }).to_string();
        self.lines.push(Line::Call {
            times,
            key: "",
            arguments,
        });
    }

    /// Brings the entity to a limit or another rare state, for the further lines to go on from.
    fn add_opening(&mut self, opening: u64) {
        let count = MAX_PENDING - self.below(2) as usize;
        match opening {
            0 => {
                for (name, count) in [("x", 400), ("y", 400), ("z", count - 800)] {
                    self.call(
                        1,
                        &format!(
                            "repeat {count} timer {name}# {} return 0",
                            999 * HOUR + self.lines.len() as u64
                        ),
                    );
                }
                for steps in [
                    "timer a 7 after 900 tick a",
                    "at b 2000000000000 get",
                    "cancel x0; timer c 70 get",
                    "start y0 - emit 0; timer y 500 get",
                    "timer z0 5000 get",
                ] {
                    self.call(1, &format!("{steps}; return 0"));
                }
                self.wait(10);
            }
            1 => {
                self.call(count - 1, "defer");
                for steps in ["park p", "park q", "defer", "unpark p 1; defer"] {
                    self.call(1, steps);
                }
            }
            2 => {
                for _ in 0..3 {
                    self.call(1, "repeat 342 timer x# 5 defer");
                    self.wait(6);
                }
                self.call(1, "park p");
                self.call(1, "delete");
            }
            3 | 4 | 6 => {
                // With 32 bytes for each event, these fill the history or exceed it by one byte.
                self.call(1, "publish 1");
                for less in [8, 8, 8, 8 + u64::from(opening == 3)] {
                    self.call(1, &format!("publish \"<{}*x>\"", (256 << 10) - 34 - less));
                }
                self.call(1, "events 0 1");
                if opening == 6 {
                    self.lines.extend([0, 1].map(Line::Subscribe));
                    self.call(1, "publish \"<50*x>\"");
                    self.lines.extend([0, 1, 2].map(Line::Subscribe));
                }
                self.call(1, "repeat 30 publish #; delete");
                self.wait(HOUR + MINUTE);
                if opening == 6 {
                    self.lines.push(Line::Subscribe(20));
                }
            }
            5 => {
                self.lines.push(Line::Outage(true));
                self.call(1, "reach");
                self.call(MAX_MAILBOX, "return 0");
                self.lines.push(Line::Outage(false));
                self.wait(200);
            }
            7 => {
                self.lines.push(Line::Hold(true));
                self.call(1, "repeat 5 start j# 0 identify then tick t#");
                self.call(1, "cancel j4");
                self.wait(MINUTE + 1_500);
                self.lines.push(Line::Hold(false));
            }
            8 => {
                self.call(1, "publish 1; start - 100000 emit 2; delete");
                for time in [HOUR + MINUTE, 2 * MINUTE] {
                    self.wait(time);
                    self.call(1, "events 0 -");
                }
            }
            9 => {
                self.call(
                    1,
                    "post a 9000 - bob m then tick a; start b 0 fail then tick b",
                );
                self.call(1, "timer c 0 tick c; cancel b; cancel a");
                self.call(1, "at a 20 tick a; at b 10 tick b");
                for _ in 0..2 {
                    self.call(1, "every c 1500 UTC tick c");
                    self.wait(1_000);
                }
                self.call(1, "cancel c");
            }
            _ => {}
        }
    }

    fn add_line(&mut self) {
        match self.below(20) {
            0..=3 => {
                let time = self.delay() + self.choose(&[0, 0, 0, 0, 1_000, MINUTE]);
                self.wait(time);
            }
            4 if self.topic == Topic::Deletion => {
                if self.one_in(2) {
                    self.call(1, "start - 700 emit 3; delete");
                }
                let time = self.choose(&[HOUR - MINUTE, HOUR]) + self.below(MINUTE);
                self.wait(time);
                self.call(1, "events 0 -");
            }
            4 | 5 if self.topic == Topic::Tasks => {
                let hold = !self.one_in(3);
                self.lines.push(Line::Hold(hold));
            }
            4..=6 => {
                let line = Line::Answer {
                    message: self.below(4) as usize,
                    refuses: self.one_in(3),
                };
                self.lines.push(line);
            }
            7 => {
                let steps = if self.one_in(5) {
                    self.step(0)
                } else {
                    self.read()
                };
                self.lines.push(Line::Query(steps));
            }
            8 => {
                let caller = self.choose(&["", "eve", "bob"]);
                self.lines.push(Line::Caller(caller));
            }
            // It has the name of its handler, `run`.
            12 | 13
                if self.is_for_python
                    && matches!(self.topic, Topic::Schedules | Topic::Sends | Topic::Tasks) =>
            {
                self.call(1, "every - 4000 UTC tick unnamed");
            }
            9..=11 if self.is_for_python => self.add_python_lines(),
            _ => {
                let steps = self.steps(0);
                self.call(1, &steps);
            }
        }
    }

    fn add_python_lines(&mut self) {
        match self.below(8) {
            0..=2 => {
                self.lines.push(Line::Outage(true));
                if self.one_in(3) {
                    self.call(1, &format!("every b 1100 UTC {}", nested("reach; confess")));
                } else if self.one_in(2) {
                    self.call(1, "reach; tick reached");
                }
                for _ in 0..self.below(3) {
                    let steps = self.steps(0);
                    self.call(1, &steps);
                }
                let time = self.below(9_000);
                self.wait(time);
                self.lines.push(Line::Outage(false));
                self.wait(6_500);
                self.call(1, "cancel b; last 9");
            }
            3 => {
                let after = self.below(4);
                self.lines.push(Line::Subscribe(after));
            }
            _ => {
                let key = self.choose(&["k", "k", "l"]);
                // A call with a further argument is invalid, but its key tells it from others.
                let choices = self.choose(&[
                    [
                        r#"{"steps":"tick once; get"}"#,
                        r#"{"steps":"tick once; get"}"#,
                        r#"{"steps":"refuse no"}"#,
                    ],
                    [
                        r#"{"steps":"park p"}"#,
                        r#"{"steps":"park p"}"#,
                        r#"{"steps":"tick once; get"}"#,
                    ],
                    [
                        r#"{"steps":"","n":[1,20]}"#,
                        r#"{"n":[1.0,2e1],"steps":""}"#,
                        r#"{"steps":"","n":[true,20]}"#,
                    ],
                ]);
                for _ in 0..3 {
                    let arguments = self.choose(&choices).to_owned();
                    self.lines.push(Line::Call {
                        times: 1,
                        key,
                        arguments,
                    });
                    // Servers keep a result for 24 to 27 hours.
                    if self.topic == Topic::Data {
                        let times = self.below(3);
                        self.wait(times * 15 * HOUR);
                    }
                }
            }
        }
    }

    fn finish(mut self) -> Vec<Line> {
        if self.topic == Topic::Tasks {
            self.wait(MINUTE + 2_000);
            self.lines.push(Line::Hold(false));
        }
        self.wait(5_000);
        if self.topic == Topic::Deletion {
            self.wait(HOUR + MINUTE);
        }
        self.lines.push(Line::Query("last 40".to_owned()));
        self.lines
    }

    /// Returns the steps of a client's call or, at a greater depth, of what it sets off.
    fn steps(&mut self, depth: u32) -> String {
        let mut steps = Vec::new();
        if depth > 0 {
            if self.is_for_python && self.one_in(2) {
                steps.push("reach".to_owned());
            }
            steps.push(format!("tick t{}", self.label()));
        }
        let count = match depth {
            0 => 1 + self.below(3),
            1 => self.below(3).saturating_sub(self.below(2)),
            _ => 0,
        };
        for _ in 0..count {
            steps.push(self.step(depth));
        }
        let deletes = self.one_in(if self.topic == Topic::Deletion { 4 } else { 25 });
        steps.push(match self.below(12) {
            _ if deletes => "delete".to_owned(),
            0 => "refuse no".to_owned(),
            1 => "fail".to_owned(),
            2..=6 if depth == 0 && self.topic == Topic::Replies => {
                format!("park {}", self.choose(&["p", "q"]))
            }
            // The date and the caller are visible only in the reason of a dead letter.
            2..=5 if depth > 0 => "confess".to_owned(),
            _ => self.read(),
        });
        steps.join("; ")
    }

    fn read(&mut self) -> String {
        let reads = [
            "get",
            "date",
            "caller",
            "count",
            "item b",
            "items - - asc -",
            "items b - desc 2",
            "items a c asc -",
            "events 0 -",
            "events 2 2",
            "last 3",
        ];
        self.choose(&reads).to_owned()
    }

    fn step(&mut self, depth: u32) -> String {
        let topic = if self.one_in(2) {
            self.topic
        } else {
            self.choose(&TOPICS)
        };
        let name = self.choose(&["a", "b", "run"]);
        let optional_name = self.choose(&[name, name, "-"]);
        let label = self.label();
        let delay = self.delay();
        let later = nested(&self.steps(depth + 1));
        let then = if self.one_in(4) {
            String::new()
        } else {
            format!(" then {later}")
        };
        match (topic, self.below(6)) {
            (Topic::Timers | Topic::Schedules | Topic::Sends | Topic::Tasks, 0) => {
                format!("cancel {name}")
            }
            (Topic::Timers, 1) => format!("after {delay} {later}"),
            (Topic::Timers, 2) => {
                format!("timer {name} {delay} {later}; timer b {delay} tick u{label}")
            }
            (Topic::Timers, 3) => format!("timer {name} 0 {later}; cancel a; cancel b"),
            (Topic::Timers, _) => format!("timer {name} {delay} {later}"),
            (Topic::Schedules, 1) => {
                format!("at {name} {} {later}", FIRST_DATE + self.time + delay)
            }
            (Topic::Schedules, 2) => {
                let past = [delay, self.delay()].map(|delay| FIRST_DATE + self.time - delay);
                format!(
                    "at {name} {} {later}; at d {} tick u{label}",
                    past[0], past[1]
                )
            }
            (Topic::Schedules, 3) => format!("every {name} {} UTC {later}", 1_000 + delay),
            (Topic::Schedules, _) => {
                let rule = self.choose(&[
                    "1500 UTC",
                    "1500 UTC",
                    "4000 UTC",
                    "*_*_*_*_* Europe/Berlin",
                ]);
                let steps = if self.is_for_python {
                    "reach; confess"
                } else {
                    "confess"
                };
                format!("every {name} {rule} {}", nested(steps))
            }
            (Topic::Sends, 1) => format!("send bob m{label}{then}"),
            (Topic::Sends, 2) => format!("ask kv m{label} then {later}"),
            (Topic::Sends, _) => {
                let timeout = if then.is_empty() || self.one_in(3) {
                    "-".to_owned()
                } else {
                    (1 + self.delay()).to_string()
                };
                let delay = self.choose(&[0, delay]);
                format!("post {optional_name} {delay} {timeout} bob m{label}{then}")
            }
            (Topic::Tasks | Topic::Deletion, 1..=3) | (Topic::Tasks, _) => {
                let work = self.choose(&[
                    "identify",
                    "emit 1; identify",
                    "flaky; identify",
                    "emit 2; fail",
                    "refuse no",
                ]);
                let delay = self.choose(&[0, delay]);
                let start = format!("start {optional_name} {delay} {}{then}", nested(work));
                let crowd = if self.one_in(4) {
                    "repeat 3 start j# 0 identify; "
                } else {
                    ""
                };
                format!("{crowd}{start}")
            }
            (Topic::Replies, 0) => format!("timer {name} {delay} park u"),
            (Topic::Replies, 1 | 2) => {
                format!("dismiss {} no{label}", self.choose(&["p", "q", "u"]))
            }
            (Topic::Replies, _) => format!("unpark {} {label}", self.choose(&["p", "q"])),
            (Topic::Data, 0) => {
                // Without a change, only one SDK would store a state.
                let step = self.choose(&["clear", "remove a", "remove b"]);
                format!("set {label}; {step}")
            }
            (Topic::Data, 1 | 2) => format!("put {name} {label}"),
            (Topic::Data, 3) | (Topic::Deletion, 0) => format!("set {label}"),
            (Topic::Data | Topic::Deletion, _) => format!("publish {label}"),
        }
    }
}
