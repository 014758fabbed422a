//! Parses messages that are put together from valid and invalid fields. Whatever a parser accepts
//! must come out the same after it is encoded and parsed again, and nothing may panic.

use chatroom_entity_protocol::{
    Command, Effect, EffectKind, Fields, Inbound, OperationKind, OriginKind, ReportKind, Syntax,
    Task, is_name,
};
use proptest::prelude::*;
use proptest::sample::select;

/// Mostly numbers, which almost any field accepts.
fn field() -> impl Strategy<Value = String> {
    let words = &[
        "", "0", "+1", "ok", "failed", "now", "now@", "3@1f", "all", "\n", "asc", "eq", "plain",
    ];
    prop_oneof![
        6 => any::<u64>().prop_map(|number| number.to_string()),
        3 => select(words).prop_map(String::from),
        1 => any::<String>(),
    ]
}

fn fields(count: std::ops::Range<usize>) -> impl Strategy<Value = String> {
    prop::collection::vec(field(), count).prop_map(|fields| fields.join("\t"))
}

fn operation() -> impl Strategy<Value = &'static str> {
    select(OperationKind::ALL).prop_map(OperationKind::name)
}

/// Returns the text of an effect that does not end its call, with the fewest fields that it needs.
fn effect() -> impl Strategy<Value = String> {
    (select(EffectKind::ALL), fields(11..12)).prop_filter_map("invalid", |(kind, fields)| {
        let text = format!("{kind}\t{fields}");
        let mut beginnings = text.match_indices('\t').map(|(at, _)| &text[..at]);
        let is_whole = |text: &&str| {
            let ended = format!("{text}\tdefer");
            Effect::parse_all(&ended).is_ok_and(|effects| effects.len() == 2)
        };
        beginnings.find(is_whole).map(String::from)
    })
}

proptest! {
    #[test]
    fn fields_end_at_tabs_and_names_have_no_control_characters(
        text in "([a ~é\u{249}]{0,12}[\t\t\u{8}\u{7f}\u{89}]?){0,6}",
    ) {
        let mut fields = Fields::new(&text);
        for field in text.split('\t') {
            prop_assert_eq!(fields.text(), field);
            prop_assert_eq!(is_name(field), !field.is_empty() && !field.contains(char::is_control));
        }
        prop_assert!(fields.is_empty());
    }

    #[test]
    fn requests(
        verb in prop_oneof![3 => operation(), 1 => select(&["types", "keys", "ping", "bye", "work", "find", "recent", "declare", "next"])],
        fields in fields(0..9),
    ) {
        let parse = |message| match Inbound::parse(message).unwrap() {
            Inbound::Request { request, .. } => request?.parse(Syntax::V3),
            Inbound::Report { .. } | Inbound::Read { .. } => panic!("it is a request"),
        };
        let message = format!("{verb}\tt\t{fields}");
        let encoded;
        if let Ok(request) = parse(message.as_bytes()) {
            encoded = request.encode("t");
            prop_assert_eq!(parse(encoded.as_bytes()), Ok(request));
        }
    }

    #[test]
    fn commands(
        word in prop_oneof![
            operation(),
            select(ReportKind::ALL).prop_map(ReportKind::name),
            select(&["full", "forget"]),
        ],
        fields in fields(0..8),
        syntax in select(&[Syntax::V2, Syntax::V3]),
    ) {
        let message = format!("{word}\t{fields}");
        if let Ok(command) = Command::parse(message.as_bytes(), syntax) {
            let encoded = command.to_string();
            prop_assert_eq!(Command::parse(encoded.as_bytes(), syntax), Ok(command));
        }
    }

    #[test]
    fn effects(effects in prop::collection::vec(effect(), 1..5)) {
        let text = effects.join("\t") + "\treturn\tok\t1";
        let effects = Effect::parse_all(&text).unwrap();
        let encoded = crate::encode_all(&effects);
        prop_assert_eq!(Effect::parse_all(&encoded), Ok(effects));
    }

    #[test]
    fn tasks(before in fields(5..6), origin in select(OriginKind::ALL), after in fields(0..15)) {
        if let Ok(task) = Task::parse(&format!("{before}\t{origin}\t{after}")) {
            let encoded = task.to_string();
            prop_assert_eq!(Task::parse(&encoded), Ok(task));
        }
    }
}
