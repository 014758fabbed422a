//! Rewrites the tab-separated messages of entities, as servers trace them, for people to read.

use chatroom_entity_protocol::{
    AgentCall, Command, Effect, Fields, Invocation, Operation, Outcome, Report, Syntax, THEN,
    UnknownCode, Wakeup,
};

/// Returns the readable form of a message to an entity type, such as `ann.deposit({"amount":5})`.
///
/// Returns `None` for what would bury the calls: subscribers' long polls, the web UI's own
/// inspections, the leases on tasks, and the timer and the indexes that all keys of a bucket share.
pub(super) fn readable(message: &[u8]) -> Option<String> {
    let message = String::from_utf8_lossy(message);
    // A client's call begins like an agent's, and the rest is bookkeeping.
    if let Ok(sent) = AgentCall::parse(message.as_bytes()) {
        return Some(call(sent.key, sent.invocation));
    }
    Some(match Command::parse(message.as_bytes(), Syntax::V3) {
        Ok(Command::Client {
            operation:
                Operation::Events(_)
                | Operation::Show
                | Operation::Dead { .. }
                | Operation::Pending { .. }
                | Operation::Hold(_),
            ..
        }) => return None,
        Ok(Command::Report { key, report, .. }) => match report {
            Report::Done { effects } => format!("{key} finished: {}", readable_effects(effects)),
            Report::Again { reason } => format!("{key} will retry: {reason}"),
            Report::Crashed { reason } => format!("{key} crashed: {reason}"),
        },
        Ok(Command::Early { key, run }) => {
            format!("{key} finished: {}", readable_effects(run.effects))
        }
        Ok(Command::Index(_) | Command::Unindex { .. }) => return None,
        Ok(Command::Date { .. } | Command::Plan { .. }) => return None,
        Err(_) if message == Wakeup::Alarm.to_string() => return None,
        Ok(Command::Client { .. } | Command::NoRoom { .. } | Command::Forget { .. }) | Err(_) => {
            spaced(&message)
        }
    })
}

fn spaced(fields: &str) -> String {
    fields.replace('\t', " ")
}

fn call(key: &str, Invocation { handler, arguments }: Invocation<'_>) -> String {
    let arguments = if arguments == "{}" { "" } else { arguments };
    format!("{key}.{handler}({arguments})")
}

/// Separates the effects of a handler. From one that can't be parsed on, they stay as they are.
fn readable_effects(effects: &str) -> String {
    let mut fields = Fields::new(effects);
    let mut shown = Vec::new();
    while !fields.is_empty() {
        let rest = fields.rest();
        if Fields::new(rest).text() == THEN {
            shown.push(format!("{} {}", fields.text(), fields.text()));
            continue;
        }
        match Effect::parse(&mut fields) {
            Ok(Effect::Send {
                route,
                key,
                invocation,
                ..
            }) => shown.push(format!("send {route} {}", call(key, invocation))),
            Ok(effect) => shown.push(spaced(&effect.to_string())),
            Err(_) => {
                shown.push(spaced(rest));
                break;
            }
        }
    }
    shown.join("; ")
}

/// Returns the readable form of an entity's reply, and whether it is an error.
pub(super) fn readable_reply(reply: &str) -> (String, bool) {
    match Outcome::parse(reply) {
        Ok(Outcome::Ok("")) | Err(UnknownCode { reason: "", .. }) => (reply.into(), false),
        Ok(Outcome::Ok(value)) => (value.into(), false),
        Ok(Outcome::Error(code, reason)) => (format!("{code}: {reason}"), true),
        Err(UnknownCode { code, reason }) => (format!("{code}: {reason}"), true),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bookkeeping_is_left_out() {
        for (message, shown) in [
            (
                "call\tann\tadd\t{\"n\":5}\tclient\t1\t1",
                Some("ann.add({\"n\":5})"),
            ),
            ("send\tann\tclose\t{}", Some("ann.close()")),
            (
                "done\tann\t1\t7\treturn\tok\t5\tsend\tBank\tb\tpay\t{}\t\t{}\tdelete",
                Some("ann finished: return ok 5; send Bank b.pay(); delete"),
            ),
            ("crashed\tann\t1\t7\tSIGSEGV", Some("ann crashed: SIGSEGV")),
            ("skip\tann", Some("skip ann")),
            ("events\tann\t3", None),
            ("alarm", None),
            (
                "done\tann\t1\t7\tdefer\ttimer\tt",
                Some("ann finished: defer; timer t"),
            ),
        ] {
            assert_eq!(readable(message.as_bytes()).as_deref(), shown);
        }
    }
}
