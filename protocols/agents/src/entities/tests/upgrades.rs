//! Upgrades of old states, and searches while they last.

use super::find::find_in;
use super::{HOUR, ask, report};
use crate::entities::Entities;
use crate::harness::Alone;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use chatroom_entity_protocol::Code;
use chatroom_entity_protocol::limits::{MAX_BACKOFF, MAX_CRASHES, MAX_MAILBOX};
use chatroom_machine::Duration;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

type Bucket = Alone<Entities>;

fn call(host: &mut Bucket, key: &str, handler: &str) {
    let number = host.agent.last_number + 1;
    assert_eq!(
        ask(host, &format!("call|{key}|{handler}|{{}}|c|{number}|1")),
        ""
    );
}

fn end(host: &mut Bucket, key: &str, (verb, rest): (&str, &str)) {
    let ticket = host.agent.ticket_of(key).unwrap();
    ask(host, &format!("{verb}|{key}|1|{ticket}|{rest}"));
}

fn keep_failing(host: &mut Bucket, key: &str, failure: (&str, &str)) {
    for _ in 0..MAX_CRASHES {
        end(host, key, failure);
        host.wait(Duration::from_millis(MAX_BACKOFF.as_millis() as u64));
    }
}

const AGAIN: (&str, &str) = ("again", "later");
const CRASHED: (&str, &str) = ("crashed", "boom");
const FAILED: (&str, &str) = ("done", "return|failed|too long");

#[derive(Clone, Debug)]
struct Invoice {
    is_paid: bool,
    stuck_call: Option<(&'static str, &'static str)>,
    failed_upgrade: Option<(&'static str, &'static str)>,
}

prop_compose! {
    fn invoice()(
        is_paid in any::<bool>(),
        stuck_call in select(&[None, Some(AGAIN), Some(CRASHED)]),
        failed_upgrade in proptest::option::of(select(&[AGAIN, CRASHED, FAILED])),
    ) -> Invoice {
        Invoice { is_paid, stuck_call, failed_upgrade }
    }
}

proptest! {
    #[test]
    fn find_has_all_states_or_fails(invoices in vec(invoice(), 1..7)) {
        let mut shards = [Bucket::default(), Bucket::default()];
        let find = |shards: &[Bucket], request: &str| {
            find_in(&[&shards[..1], &shards[1..]], request).map_err(|failure| failure.code)
        };
        for (at, invoice) in invoices.iter().enumerate() {
            let host = &mut shards[at % 2];
            let key = &at.to_string();
            host.agent.set_state(key, &format!(r#"{{"paid":{}}}"#, invoice.is_paid));
            if let Some(failure) = invoice.stuck_call {
                call(host, key, "pay");
                keep_failing(host, key, failure);
            }
        }
        for host in &mut shards {
            ask(host, "index|paid|plain|false");
            ask(host, "index|settled|plain|false|settled|2|");
            ask(host, "index|$version|plain|1|$version|2|");
            host.wait(HOUR);
        }
        let mut unpaid = Vec::<String>::new();
        for (at, invoice) in invoices.iter().enumerate() {
            let key = &at.to_string();
            call(&mut shards[at % 2], key, "$upgrade");
            prop_assert_eq!(find(&shards, "settled|asc|2"), Err(Code::Unavailable));
            prop_assert!(find(&shards, "|asc|2||$version|lt|2").unwrap().contains(key));
            let host = &mut shards[at % 2];
            if let Some(failure) = invoice.failed_upgrade {
                keep_failing(host, key, failure);
                continue;
            }
            let effects = format!(r#"return|ok|0|state|{{"$version":2,"settled":{}}}"#, invoice.is_paid);
            end(host, key, ("done", &effects));
            prop_assert_eq!(find(&shards, "|asc|2||paid|eq|false"), Err(Code::Unavailable));
            if !invoice.is_paid {
                unpaid.push(key.clone());
            }
        }
        let has_failed = invoices.iter().any(|each| each.failed_upgrade.is_some());
        let expected = if has_failed { Err(Code::Unavailable) } else { Ok(unpaid) };
        prop_assert_eq!(find(&shards, "|asc|2||settled|eq|false"), expected);
        prop_assert!(!shards.iter().any(|host| host.agent.awaits_upgrade(2)));
        let stuck = invoices.iter().filter_map(|each| each.stuck_call.or(each.failed_upgrade));
        let shown: usize = shards.iter().map(|host| host.agent.count_stuck()).sum();
        prop_assert_eq!(shown, stuck.count());
    }
}

#[test]
fn an_upgrade_overtakes_a_full_mailbox_and_leaves_its_call_parked() {
    let host = &mut Bucket::default();
    for _ in 0..MAX_MAILBOX {
        call(host, "ann", "pay");
    }
    keep_failing(host, "ann", CRASHED);
    let before = ask(host, "show|ann");
    call(host, "ann", "$upgrade");
    end(host, "ann", AGAIN);
    assert!(
        !host.agent.has_failed_upgrade("ann"),
        "one setback is no verdict"
    );
    ask(host, "retry|ann");
    assert_eq!(host.agent.further_tasks("A", "ann").count(), 0);
    report(host, "done", "return|ok|null");
    host.wait(HOUR);
    assert_eq!(ask(host, "show|ann"), before);
    assert_eq!(host.agent.tickets().count(), 0);
}
