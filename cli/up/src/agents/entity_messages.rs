//! Rewrites the tab-separated messages of entities, as servers trace them, for people to read.

/// Returns the readable form of a message to an entity type, such as `ann.deposit({"amount":5})`.
///
/// Returns `None` for what would bury the calls: subscribers' long polls, the web UI's own
/// inspections, and the timer that all keys of a bucket share.
pub(super) fn readable(message: &[u8]) -> Option<String> {
    let message = String::from_utf8_lossy(message);
    let fields: Vec<&str> = message.split('\t').collect();
    Some(match fields[..] {
        ["events" | "show" | "alarm", ..] => return None,
        ["call" | "send", key, handler, arguments, ..] => call(key, handler, arguments),
        ["done", key, _epoch, _ticket, ref effects @ ..] => {
            format!("{key} finished: {}", readable_effects(effects))
        }
        ["again", key, _epoch, _ticket, reason] => format!("{key} will retry: {reason}"),
        ["crashed", key, _epoch, _ticket, reason] => format!("{key} crashed: {reason}"),
        _ => fields.join(" "),
    })
}

fn call(key: &str, handler: &str, arguments: &str) -> String {
    let arguments = if arguments == "{}" { "" } else { arguments };
    format!("{key}.{handler}({arguments})")
}

/// Separates the effects of a handler, each of which is a name and a fixed number of fields.
fn readable_effects(mut fields: &[&str]) -> String {
    let mut effects = Vec::new();
    while let Some(&name) = fields.first() {
        let field_count = match name {
            "defer" | "delete" => 0,
            "state" | "cancel" | "event" => 1,
            "return" => 2,
            "reply" => 3,
            "ask" | "timer" => 4,
            "send" => 6,
            _ => fields.len(),
        };
        let (effect, rest) = fields.split_at(fields.len().min(1 + field_count));
        effects.push(match effect {
            ["send", route, key, handler, arguments, ..] => {
                format!("send {route} {}", call(key, handler, arguments))
            }
            _ => effect.join(" "),
        });
        fields = rest;
    }
    effects.join("; ")
}

/// Returns the readable form of an entity's reply, and whether it is an error.
pub(super) fn readable_reply(reply: &str) -> (String, bool) {
    match reply.split_once('\t') {
        Some(("ok", value)) => (value.into(), false),
        Some((code, reason)) => (format!("{code}: {reason}"), true),
        None => (reply.into(), false),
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
        ] {
            assert_eq!(readable(message.as_bytes()).as_deref(), shown);
        }
    }
}
