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
        ["call" | "send", key, handler, "{}", ..] => format!("{key}.{handler}()"),
        ["call" | "send", key, handler, arguments, ..] => format!("{key}.{handler}({arguments})"),
        ["done", key, _epoch, _ticket, ref effects @ ..] => {
            format!("worker finished {key}: {}", effects.join(" "))
        }
        ["again", key, _epoch, _ticket, reason] => format!("worker postponed {key}: {reason}"),
        ["crashed", key, _epoch, _ticket, reason] => format!("worker crashed at {key}: {reason}"),
        _ => fields.join(" "),
    })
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
                "done\tann\t1\t7\treturn\tok\t5",
                Some("worker finished ann: return ok 5"),
            ),
            (
                "crashed\tann\t1\t7\tSIGSEGV",
                Some("worker crashed at ann: SIGSEGV"),
            ),
            ("skip\tann", Some("skip ann")),
            ("events\tann\t3", None),
        ] {
            assert_eq!(readable(message.as_bytes()).as_deref(), shown);
        }
    }
}
