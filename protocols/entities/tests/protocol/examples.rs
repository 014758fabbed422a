//! The messages of the specification, and the errors that logs hold, with `|` in place of tabs.

use chatroom_entity_protocol::activity::{Pending, Recent};
use chatroom_entity_protocol::dates::When;
use chatroom_entity_protocol::find::Found;
use chatroom_entity_protocol::job::Held;
use chatroom_entity_protocol::job_messages::{JobRequest, News};
use chatroom_entity_protocol::read::{History, Items, Read};
use chatroom_entity_protocol::reply::{self, Batch, DeadLetter, Events, Summary};
use chatroom_entity_protocol::testing::{Answer, Question};
use chatroom_entity_protocol::{
    AgentCall, Assignment, CallEffects, Code, Command, Effect, EffectKind, Failure, FromWorker,
    Hello, Inbound, OperationKind, Origin, Outcome, Report, Syntax, Task, TaskId, ToWorker, Wakeup,
};

fn tabs(text: &str) -> String {
    text.replace('|', "\t")
}

fn shown(failure: &Failure) -> String {
    failure.to_result().replace('\t', "|")
}

/// Parses a request as a server does, and encodes it again.
fn request(text: &str) -> Result<String, Failure> {
    let message = tabs(text);
    let Inbound::Request { tag, request } = Inbound::parse(message.as_bytes())? else {
        panic!("{text} is a report");
    };
    Ok(request?.parse(Syntax::V3)?.encode(tag).replace('\t', "|"))
}

#[test]
fn the_specification_has_a_row_for_each_effect_and_operation() {
    let page = include_str!("../../PROTOCOL.md");
    let rows = page.lines().filter_map(|line| line.strip_prefix("| `"));
    let words: Vec<_> = rows
        .filter_map(|row| row.split([' ', '`']).next())
        .collect();
    let effects = EffectKind::ALL.iter().map(|kind| kind.name());
    for word in effects.chain(OperationKind::ALL.iter().map(|kind| kind.name())) {
        assert!(words.contains(&word), "the specification lacks `{word}`");
    }
}

#[test]
fn each_request_keeps_its_text() {
    let requests = [
        "call|t|Account|ann|deposit|{\"amount\":5}|c|7|3",
        "call|t|Account|ann|deposit|{}|order-17|0|0",
        "events|t|Account|ann|now",
        "events|t|Account|ann|now@",
        "events|t|Account|ann|4@1f.2",
        "show|t|Account|ann",
        "dead|t|Account|ann|0",
        "retry|t|Account|ann",
        "skip|t|Account|ann",
        "redrive|t|Account|ann|0",
        "drop|t|Account|ann|3|9",
        "purge|t|Account|ann|0|9",
        "call|t|Account|ann|deposit|{}|c|7|3|bob|",
        "submit|t|Account|ann|deposit|{}|order-17|0|0||00-1-2-01",
        "result|t|Account|ann|order-17|1|bob",
        "pending|t|Account|ann|",
        "hold|t|task-charge|charge|h|1|7 9",
        "hold|t|task-charge|charge|h|1|7 9|5|600000|1000|100",
        "emit|t|task-charge|charge|h|1|7|0|\"a\"|\"b\"",
        "end|t|task-charge|charge|h|1|7|timeout|why",
        "end|t|task-charge|charge|h|1|7|again|why",
        "find|t|Order|placed|desc|50||owner|eq|\"ann\"|total|ge|5",
        "recent|t|Order|o1|",
        "declare|t|Order|get list|0|owner|plain|\"\"|placed|instant|null",
        "next|t|4|1900000000000",
        "ping|t|1900000000000",
        "types|t",
        "keys|t|Account|all",
        "keys|t|Account|stuck|ann",
        "bye|t",
        "ping|t",
        "work|t|4096|Account|Bank",
    ];
    for text in requests {
        assert_eq!(request(text).as_deref(), Ok(text));
    }
    for kind in OperationKind::ALL {
        let has_example = requests.iter().any(|text| text.starts_with(kind.name()));
        assert!(has_example, "{kind} needs an example");
    }
}

#[test]
fn a_wrong_request_is_told_the_field_and_what_was_expected() {
    for (text, error) in [
        (
            "get|t",
            "invalid|request \"get\": expected call, events, types, keys, show, dead, retry, skip, redrive, drop, purge, submit, result, pending, hold, emit, end, find, recent, ping, bye, work, declare or next",
        ),
        (
            "ping",
            "invalid|tag \"\": expected 1 to 256 bytes without control characters",
        ),
        (
            "show|t|A|a\nb",
            "invalid|message \"A\\ta\\nb\": expected one line of UTF-8",
        ),
        (
            "keys|t|A|any",
            "invalid|filter \"any\": expected all, busy, stuck or dead",
        ),
        (
            "work|t|4097",
            "invalid|window \"4097\": expected at most 4096",
        ),
        (
            "call|t|A|k|h|{}|c|1",
            "invalid|oldest number \"\": expected a number",
        ),
        (
            &format!("call|t|A|k|h|{}|c|1|1", "x".repeat(262_145)),
            "too-long|arguments of 262145 bytes: expected at most 262144",
        ),
    ] {
        assert_eq!(shown(&request(text).unwrap_err()), error);
    }
}

#[test]
fn a_request_is_logged_as_it_was_spelt() {
    let Ok(Inbound::Request {
        request: Ok(request),
        ..
    }) = Inbound::parse(b"events\tt\tAccount\tann\t+04\tmore")
    else {
        panic!("it is a request");
    };
    assert_eq!(request.entity_type(), Some("Account"));
    assert_eq!(request.to_command(), tabs("events|ann|+04|more"));
}

#[test]
fn each_command_keeps_its_text_and_needs_its_syntax() {
    let unknown = |word| format!("invalid|request \"{word}\": expected one for entities");
    for (text, error_before_v3) in [
        ("call|ann|add|{}|c|1|1", None),
        ("done|ann|1|7|return|ok|5|delete", None),
        ("again|ann|1|7|why", None),
        ("crashed|ann|1|7|why", None),
        ("full|ann|1|7|why", Some(unknown("full"))),
        ("early|ann|12|e1|5|return|ok|5", Some(unknown("early"))),
        ("forget|c", Some(unknown("forget"))),
        ("index|owner|plain|null", Some(unknown("index"))),
        ("unindex|owner", Some(unknown("unindex"))),
        ("purge|ann|0", Some(unknown("purge"))),
        (
            "events|ann|3@1",
            Some("invalid|event \"3@1\": expected a number".into()),
        ),
    ] {
        let message = tabs(text);
        let parse = |syntax| Command::parse(message.as_bytes(), syntax);
        assert_eq!(parse(Syntax::V3).unwrap().to_string(), message);
        assert_eq!(parse(Syntax::V2).err().as_ref().map(shown), error_before_v3);
    }
    let declined = Command::parse(b"again\tann\t1\t7\twhy\tfull", Syntax::V2).unwrap();
    assert_eq!(declined.to_string(), tabs("again|ann|1|7|why"));
    for text in ["alarm", "retention", "abandon|Bank|9|why"].map(tabs) {
        assert_eq!(Wakeup::parse(text.as_bytes()).unwrap().to_string(), text);
    }
    for text in [
        "date|5",
        "plan|ann|1|7|report|5|9",
        "plan|ann|1|7|report|5|",
    ]
    .map(tabs)
    {
        let parse = |syntax| Command::parse(text.as_bytes(), syntax);
        assert_eq!(parse(Syntax::V3).unwrap().to_string(), text);
        assert!(parse(Syntax::V2).is_err());
    }
    for text in [
        "start|f|7.1|ann|5|600|1|3|{}|bob|",
        "cancel|f|7.1",
        "check|f|7.1",
    ]
    .map(tabs)
    {
        let request = JobRequest::parse(text.as_bytes()).unwrap();
        assert_eq!(request.unwrap().to_string(), text);
        assert_eq!(Command::routing_key(text.as_bytes()), b"f");
    }
    for text in ["ended|timeout|why", "events|1|2", "setback|why", "lost"].map(tabs) {
        assert_eq!(News::parse(text.as_bytes()).unwrap().to_string(), text);
    }
    for text in ["call|ann|add|{}", "send|ann|add|{}", "send|ann|add|{}|bob|"].map(tabs) {
        assert_eq!(AgentCall::parse(text.as_bytes()).unwrap().to_string(), text);
        assert_eq!(Command::routing_key(text.as_bytes()), b"ann");
    }
}

#[test]
fn each_effect_keeps_its_text() {
    let mut kinds = Vec::new();
    for text in [
        "return|refused|no money",
        "defer|reply|1-1-0-4|ok|5|state|{\"n\":1}|delete",
        "send|Bank|b|pay|{}|||send|Bank|b|pay|{}|paid|{\"n\":1}|return|ok|null",
        "return|ok|1|ask|store|get k|got|{}|timer|t|500|ring|{}|cancel|u|event|7",
        "defer|at|t|1900000000000|ring|{}|every|u|0 9 * * *|Europe/Berlin|1900000000000|ring|{}",
        "post|p|0||Bank|b|pay|{}|||post||50|900|Bank|b|pay|{}|paid|{}|defer",
        "start|payment|0|5|600000|1000|3|charge|{}|paid|{}|trace|00-1-2-01|defer",
        "defer|clear|notes|put|notes|a|1|remove|notes|b",
    ] {
        let text = tabs(text);
        let effects = Effect::parse_all(&text).unwrap();
        assert_eq!(crate::encode_all(&effects), text);
        kinds.extend(effects.iter().map(Effect::kind));
    }
    for kind in EffectKind::ALL {
        assert!(kinds.contains(kind), "{kind} needs an example");
    }
}

#[test]
fn effects_end_their_call_once() {
    for (text, error) in [
        ("", "effects \"\": expected one return or defer"),
        (
            "defer|defer",
            "effects \"defer\\tdefer\": expected one return or defer",
        ),
        (
            "return|failed|x|delete",
            "effects \"return\\tfailed\\tx\\tdelete\": expected none beside an error",
        ),
        (
            "return|full|x",
            "code \"full\": expected ok, refused, failed, invalid, not-found",
        ),
        (
            "jump",
            "effect \"jump\": expected return, defer, reply, state, delete, send, ask, timer, cancel, event, at, every, post, start, put, remove, clear or trace",
        ),
    ] {
        assert_eq!(Effect::parse_all(&tabs(text)).unwrap_err().reason, error);
    }
}

#[test]
fn a_task_keeps_its_text_and_tolerates_a_later_server() {
    for text in [
        "task|9|Account|ann|1-1-0-4|1500|0|client|deposit|{}|||",
        "task|9|Account|ann|1-1-0-4|1500|2|callback|paid|{}|{\"n\":1}|refused|no money",
        "task|9|Account|ann|1-1-0-4|1500|0|query|get|{}||||bob|00-1-2-01",
        "task|9|Account|ann|1-1-0-4|1500|0|timer|ring|{}||||||1900000000000",
        "task|9|task-f|f|1-1-0-4.1|1500|0|task|f|{}||||bob|||1|7|2|600000|ann",
    ] {
        let message = tabs(text);
        let Some(ToWorker::Task(Assignment { id, task })) = ToWorker::parse(&message) else {
            panic!("{text} is a task");
        };
        let task = Task::parse(task).unwrap();
        assert_eq!(Assignment { id, task }.to_string(), message);
    }
    let origin = |text| Task::parse(text).unwrap().origin;
    assert_eq!(origin("A\tk\ti\t1\t0\tcron\th"), Origin::Unknown);
    assert_eq!(
        origin("A\tk\ti\t1\t0\tcallback\th\t{}\t\tlate\twhy\tmore"),
        Origin::Callback(Outcome::Error(Code::Failed, "why"))
    );
}

#[test]
fn a_workers_messages_keep_their_text() {
    let task = TaskId(9);
    let reason = "why";
    let effects = "defer\tdelete";
    for (text, message) in [
        ("done|9|defer|delete", FromWorker::Done { task, effects }),
        ("again|9|why", FromWorker::Again { task, reason }),
        ("again|9|why|full", FromWorker::Declined { task, reason }),
        ("pong", FromWorker::Pong),
        ("emit|9|7", FromWorker::Emit { task, event: "7" }),
        (
            "read|9|events|0|5",
            FromWorker::Read {
                task,
                read: "events\t0\t5",
            },
        ),
    ] {
        assert_eq!(FromWorker::parse(&tabs(text)), Some(message));
        assert_eq!(message.to_string(), tabs(text));
    }
    let crashed = Report::Crashed { reason }.encode(task);
    assert_eq!(crashed, tabs("crashed|9|why"));
    assert_eq!(FromWorker::parse(&crashed), None);
    let hello = tabs("hello|1|Account|Bank");
    assert_eq!(Hello::parse(&hello).unwrap().to_string(), hello);
    for wrong in ["hello|2|A", "hello|1", "hello|1|A.B"] {
        assert!(Hello::parse(&tabs(wrong)).is_err(), "{wrong}");
    }
    let seed = "7";
    let count = 20;
    assert_eq!(
        Question::parse("workload\t7\t20"),
        Some(Question::Workload { seed, count })
    );
    let violated = Answer::Violated { name: "n", reason };
    assert_eq!(violated.to_string(), tabs("violated|n|why"));
}

#[test]
fn each_result_keeps_its_text() {
    type Recode = fn(&str) -> String;
    let events: Recode = |fields| Events::parse(fields).unwrap().encode();
    let summary: Recode = |fields| Summary::parse(fields).unwrap().encode();
    let types: Recode = |fields| reply::encode_types(reply::parse_types(fields));
    let keys: Recode = |fields| {
        let page = reply::parse_keys(fields).map(|(key, detail)| (key.as_ref(), detail.as_ref()));
        String::from_utf8(reply::encode_keys(page)).unwrap()
    };
    let dead: Recode =
        |fields| DeadLetter::encode_page(DeadLetter::parse_page(fields).unwrap(), 1_000);
    let batch: Recode = |fields| Batch::parse(fields).unwrap().encode();
    for (text, recode) in [
        ("ok|7", events),
        ("ok|7@1f|\"x@y\"|2", events),
        ("ok||idle|0|0|0|0|||", summary),
        ("ok|{}|parked|2|1|0|5|boom|{}|why|3", summary),
        ("ok|{}|idle|0|0|0|0||||0|notes|7|tags|1", summary),
        ("ok", types),
        ("ok|Account|Bank", types),
        ("ok", keys),
        ("ok|ann|{}|bob|{}", keys),
        ("ok", dead),
        (
            "ok|4|90|timer|ring|{}|failed||6|0|ask|s|get|refused|no",
            dead,
        ),
        ("ok|256|900", batch),
        ("ok|7 9|", |fields| Held::parse(fields).unwrap().encode()),
        ("ok|5|a|1|b|2", |fields| {
            Items::parse(fields).unwrap().encode()
        }),
        ("ok|9|4|1|2", |fields| {
            History::parse(fields).unwrap().encode()
        }),
        ("ok|6f31|o1", |fields| Found::parse(fields).encode()),
        ("ok|", |fields| Found::parse(fields).encode()),
        (
            "ok|5|2|Order|o1|client|place|ok||ann|00-1-2-01|3",
            |fields| {
                let mut result = String::from(reply::OK);
                for run in Recent::parse_page(fields).unwrap() {
                    run.append_to(&mut result);
                }
                result
            },
        ),
        (
            "ok|c|task|payment|charge|-5|||d|date|expiry|cancel||9|",
            |fields| {
                let mut result = String::from(reply::OK);
                for entry in Pending::parse_page(fields) {
                    entry.append_to(&mut result);
                }
                result
            },
        ),
    ] {
        let result = tabs(text);
        let Ok(Outcome::Ok(fields)) = Outcome::parse(&result) else {
            panic!("{text} is no error");
        };
        assert_eq!(recode(fields), result);
    }
    for text in [
        "items|notes|[a|(b|desc|9",
        "items|notes|||asc|0",
        "events|4|9",
    ]
    .map(tabs)
    {
        assert_eq!(Read::parse(&text).unwrap().to_string(), text);
    }
    let when = tabs("when|4|0 9 * * *|UTC|1|2");
    assert_eq!(When::parse(&when).unwrap().to_string(), when);
    let numbered: Vec<_> = Events::parse("7\ta\tb").unwrap().numbered().collect();
    assert_eq!(numbered, [(6, "a"), (7, "b")]);
    assert!(Events::parse("1\ta\tb").is_err());
}

#[test]
fn a_batch_has_further_calls_and_its_done_has_their_effects() {
    let first = "A|ann|1|5|0|client|add|{}|{\"n\":1}||";
    let further = "then|2|6|callback|paid|{}|refused|no|bob||9|then|3|7|timer|ring|{}|||||";
    for (rest, is_early, ids) in [
        ("".into(), false, ""),
        ("||||early".into(), true, ""),
        (format!("||||{further}"), false, "23"),
    ] {
        let text = tabs(&format!("{first}{rest}"));
        let batch = chatroom_entity_protocol::Batch::parse(&text).unwrap();
        assert_eq!(batch.to_string(), text);
        assert_eq!(batch.first, Task::parse(&text).unwrap());
        assert_eq!(batch.is_early, is_early);
        assert_eq!(
            batch.further.iter().map(|call| call.id).collect::<String>(),
            ids
        );
    }
    // A value may look like the word between two calls.
    let done =
        tabs("return|refused|then|then|2|defer|send|B|k|h|{}|||then|3|defer|defer|then|4|defer");
    let mut calls = CallEffects::parse_each(&done);
    for (id, so_far) in [
        ("", "return|refused|then"),
        ("2", "return|refused|then|then|2|defer|send|B|k|h|{}||"),
    ] {
        let call = calls.next().unwrap().unwrap();
        assert_eq!((call.id, call.so_far), (id, &*tabs(so_far)));
    }
    assert!(calls.next().unwrap().is_err() && calls.next().is_none());
}
