//! The note `reaches` of a saved plan: events that its trace must contain, in this order.
//!
//! Steps are separated by ` | `. Each is the start of an event written as `LANE KIND: TEXT`, with
//! `*` for any text, and `$` for the end of the event. `not STEP` forbids an event between the
//! steps around it. So server 1 dies after it has copied a playlist, but before it is a member:
//!
//! ```text
//! server1 event: copied a playlist | not server1 event: members are | server1 killed
//! ```

fn matches(step: &str, event: &str) -> bool {
    let Some((start, rest)) = step.split_once('*') else {
        return match step.strip_suffix('$') {
            Some(whole) => event == whole,
            None => event.starts_with(step),
        };
    };
    event.strip_prefix(start).is_some_and(|event| {
        let starts = event.char_indices().map(|(at, _)| at);
        starts
            .chain([event.len()])
            .any(|at| matches(rest, &event[at..]))
    })
}

/// Returns the first step of `situation` that `events` don't reach.
pub(super) fn missing_step<'a>(situation: &'a str, events: &[String]) -> Option<&'a str> {
    // For each position among the events, whether the steps so far can end just before it.
    let mut ends = vec![false; events.len() + 1];
    ends[0] = true;
    let mut forbidden = None;
    for step in situation.split(" | ") {
        if let Some(step) = step.strip_prefix("not ") {
            assert_eq!(forbidden.replace(step), None, "two `not` steps in a row");
            continue;
        }
        let forbidden = forbidden.take();
        let mut next = vec![false];
        let mut is_due = false;
        for (event, has_ended) in events.iter().zip(&ends) {
            is_due |= has_ended;
            next.push(is_due && matches(step, event));
            is_due &= !forbidden.is_some_and(|step| matches(step, event));
        }
        if !next.contains(&true) {
            return Some(step);
        }
        ends = next;
    }
    assert_eq!(forbidden, None, "a `not` step needs a step after it");
    None
}

#[test]
fn steps_are_reached_in_order_and_without_forbidden_events() {
    let events = ["led 1", "joined", "led 12", "killed"].map(String::from);
    for (situation, missing) in [
        ("led | killed", None),
        ("killed | led", Some("led")),
        ("killed | killed", Some("killed")),
        ("l*2 | *ed$", None),
        ("ed", Some("ed")),
        ("led 1 | not joined | killed", None),
        ("led 1$ | not joined | killed", Some("killed")),
        ("not joined | led 12", Some("led 12")),
    ] {
        assert_eq!(missing_step(situation, &events), missing, "{situation}");
    }
}
