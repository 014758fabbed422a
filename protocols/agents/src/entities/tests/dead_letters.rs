//! Failures that nobody receives, and the operator's remedies.

use super::{HOUR, ask, report};
use crate::entities::Entities;
use crate::entities::extension::BucketExtension;
use crate::harness::Alone;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

/// Puts the calls of `count` timers into the mailbox of `key`.
fn ring(host: &mut Alone<Entities>, key: &str, count: usize) {
    ask(host, &format!("call|{key}|h|{{}}|{key}|0|0"));
    let timers: String = (0..count)
        .map(|name| format!("|timer|{name}|1|ring|[{name}]"))
        .collect();
    report(host, "done", &format!("return|ok|0{timers}"));
    host.wait(HOUR.times(30));
}

fn next_call_id(host: &Alone<Entities>) -> String {
    host.agent.task("Account", "ann").unwrap().id.into()
}

#[test]
fn a_failed_timer_is_kept_without_blocking_its_key_and_runs_again_with_its_id() {
    let host = &mut Alone::default();
    ring(host, "ann", 2);
    let id = next_call_id(host);
    report(host, "done", "return|failed|no network");
    report(host, "done", "return|ok|0|timer|0|9999999|later|{}");
    host.wait(HOUR);
    assert_eq!(ask(host, "show|ann"), "ok||idle|0|1|0|0||||1");
    let letter = ask(host, "dead|ann|0");
    assert!(letter.ends_with("|3600000|timer|ring|[0]|failed|no network"));

    let reply = ask(host, "redrive|ann|0");
    let last = reply.strip_prefix("ok|1|").unwrap();
    assert_eq!(next_call_id(host), id);
    report(host, "done", "return|refused|still none");
    // The same request does not run the new letter, and the timer of the same name is still set.
    assert_eq!(
        ask(host, &format!("redrive|ann|0|{last}")),
        format!("ok|0|{last}")
    );
    assert_eq!(ask(host, "show|ann"), "ok||idle|0|1|0|0||||1");
    assert!(ask(host, "drop|ann|0").starts_with("ok|1|"));
    assert_eq!(ask(host, "dead|ann|0"), "ok");
}

#[test]
fn a_client_gets_its_error_and_leaves_no_dead_letter() {
    let host = &mut Alone::default();
    ask(host, "call|ann|h|{}|c|1|1");
    assert_eq!(report(host, "done", "return|refused|no"), "refused|no ok");
    assert_eq!(host.agent.count_dead_letters(), 0);
}

#[test]
fn a_purge_tells_clients_and_keeps_the_other_calls_as_dead_letters() {
    let host = &mut Alone::default();
    ring(host, "ann", 300);
    ask(host, "call|ann|h|{}|c|1|1");
    let reply = ask(host, "purge|ann|0");
    let last = reply.strip_prefix("ok|256|").unwrap();
    ask(host, "call|ann|later|{}|c|2|1");
    assert_eq!(
        ask(host, &format!("purge|ann|0|{last}")),
        format!("failed|an operator purged the mailbox ok|45|{last}")
    );
    assert_eq!(ask(host, "show|ann"), "ok||busy|1|0|0|0|later|{}||300");
    report(host, "done", "return|ok|0");
    ask(host, "drop|ann|0");
    ask(host, "drop|ann|0");
    host.wait(HOUR.times(30));
    assert_eq!(host.agent.used(), 0);
}

#[test]
fn dead_letters_leave_half_of_the_quota_and_a_key_evicts_its_own() {
    let host = &mut Alone::default();
    ring(host, "quiet", 1);
    report(host, "done", "return|failed|once");
    host.attributes.insert("quota".into(), "256KiB".into());
    for _ in 0..4 {
        ring(host, "noisy", 100);
        for _ in 0..100 {
            report(host, "done", &format!("return|refused|{:900}", "always"));
        }
    }
    assert!(host.agent.used() < 132 << 10);
    let [kept, evicted] = [host.agent.count_dead_letters(), host.agent.count_evicted()];
    assert!(kept > 100 && kept + evicted == 401, "{kept} and {evicted}");
    assert!(ask(host, "dead|quiet|0").ends_with("|failed|once"));
}

#[test]
fn a_callback_gets_one_result_although_a_restored_receiver_replies_again() {
    let host = &mut Alone::<Entities>::default();
    ask(host, "call|ann|h|{}|c|1|1");
    report(host, "done", "return|ok|0|send|Mail|m|go|{}|mailed|{}");
    assert_eq!(
        BucketExtension::of(&host.agent)
            .unwrap()
            .awaited_routes()
            .collect::<Vec<_>>(),
        ["Mail"]
    );
    let (port, _) = host.sent.remove(0);
    for _ in 0..2 {
        host.tell(&port, "ok\t1");
    }
    assert_eq!(host.agent.count_calls(), 1);
    assert_eq!(
        BucketExtension::of(&host.agent)
            .unwrap()
            .awaited_routes()
            .count(),
        0
    );
}

#[test]
fn a_deferred_timer_that_is_refused_later_or_deleted_is_kept() {
    let host = &mut Alone::default();
    ring(host, "ann", 4);
    let ids = [(); 3].map(|()| {
        let id = next_call_id(host);
        report(host, "done", "defer");
        id
    });
    let [answered, refused, _] = ids;
    let effects = format!("return|ok|0|reply|{answered}|ok|1|reply|{refused}|refused|late|delete");
    report(host, "done", &effects);
    let letters = ask(host, "dead|ann|0");
    assert_eq!(host.agent.count_dead_letters(), 2);
    assert!(letters.contains("|[1]|refused|late|") && letters.contains("|[2]|failed|"));
}

#[test]
fn a_purge_or_a_redrive_that_fails_again_evicts_nothing() {
    let host = &mut Alone::default();
    ring(host, "ann", 100);
    host.attributes.insert("quota".into(), "1KiB".into());
    ask(host, "purge|ann|0");
    ask(host, "redrive|ann|0");
    for _ in 0..100 {
        report(host, "done", "return|failed|still broken");
    }
    assert_eq!(host.agent.count_dead_letters(), 100);
}
