use super::*;
use std::sync::mpsc::{Receiver, Sender, channel};

/// A session under a virtual clock. Messages have spaces in place of tabs.
struct Script {
    session: Session<Sender<Outcome>>,
    now: Instant,
    /// The index of the server of the last action, from which replies come.
    server: usize,
}

impl Script {
    /// Returns a session that has sent `request` with tag 1 to the first of `servers`.
    fn sent(servers: u16, request: Request) -> (Self, Receiver<Outcome>, String) {
        let mut script = Self::new(servers);
        let outcome = script.submit(request);
        script.accept(1);
        let frame = script.next();
        (script, outcome, frame)
    }

    fn new(servers: u16) -> Self {
        let deliver = |waiter: Sender<_>, outcome| drop(waiter.send(outcome));
        Self {
            session: Session::new(Config::new(1..=servers).unwrap(), deliver),
            now: Instant::now(),
            server: 0,
        }
    }

    fn submit(&mut self, request: Request) -> Receiver<Outcome> {
        let (waiter, outcome) = channel();
        self.session.submit(request, waiter).unwrap();
        outcome
    }

    /// Advances the clock to the session's next action, and describes it.
    fn next(&mut self) -> String {
        loop {
            let mut timers = Vec::new();
            for server in 0..self.session.servers() {
                let action = match self.session.poll(server, self.now) {
                    Step::Close => return self.next(),
                    Step::Dial(dial) => dial.address,
                    Step::Write(bytes) => String::from_utf8(bytes).unwrap().replace('\t', " "),
                    Step::Wait(until) => {
                        assert!(!self.session.wants_poll(server));
                        timers.extend(until);
                        continue;
                    }
                };
                self.server = server;
                return action;
            }
            let Some(until) = timers.into_iter().min() else {
                return "idle".into();
            };
            assert!(until > self.now);
            self.now = until;
        }
    }

    fn expect_greeting(&mut self, server: u16) {
        assert_eq!(self.next(), format!("127.0.0.1:{server}"));
        assert_eq!(self.next().as_bytes(), GREETING_FRAMES);
    }

    fn accept(&mut self, server: u16) {
        self.expect_greeting(server);
        self.reply("codes");
        self.report_version("0.1.6");
        self.reply("entities");
    }

    fn report_version(&mut self, version: &str) {
        let mut frame = Vec::new();
        push_frame(&mut frame, &format!("status id=0 version={version} up=[0]"));
        self.session.receive(self.server, self.now, Ok(&frame));
    }

    fn reply(&mut self, text: &str) {
        for byte in format!("{}-{}", text.len(), text.replace(' ', "\t")).bytes() {
            self.session.receive(self.server, self.now, Ok(&[byte]));
        }
    }

    fn hang_up(&mut self) {
        assert!(!self.session.receive(self.server, self.now, Ok(&[])));
    }
}

fn call() -> Request {
    Request::call("A", "k", "add", "{}", None).unwrap()
}

fn code(outcome: &Receiver<Outcome>) -> Code {
    outcome.try_recv().unwrap().unwrap_err().code
}

#[test]
fn replies_come_in_any_order() {
    let (mut script, first, _) = Script::sent(1, call());
    let second = script.submit(Request::call("A", "k", "add", "{}", Some("x")).unwrap());
    let third = script.submit(Request::types());
    assert_eq!(script.next(), "23-call 2 A k add {} x 0 07-types 3");
    script.reply("3 ok");
    script.reply("2 refused no");
    script.reply("1 ok 5");
    assert_eq!(first.try_recv(), Ok(Ok("5".into())));
    assert_eq!(code(&second), Code::Refused);
    assert_eq!(third.try_recv(), Ok(Ok(String::new())));
    assert_eq!(script.next(), "idle");
}

#[test]
fn a_retried_call_ends_as_unavailable_only_if_the_server_drops_it() {
    for (reason, is_query, expected) in [
        ("later [query-retried]", true, Code::Unavailable),
        ("later [query-retried]", false, Code::Uncertain),
        // As a server of 0.1.6 says it.
        ("the query is retried: later", true, Code::Unavailable),
    ] {
        let (mut script, outcome, frame) = Script::sent(1, call());
        let pending = format!("1\tpending\t{reason}");
        script
            .session
            .handle_reply(0, script.now, &pending)
            .unwrap();
        assert_eq!(script.next(), frame);
        script.session.stop_retries(1);
        assert_eq!(script.next(), "10-cancel 0 1");
        script.reply("0 ok");
        if is_query {
            script.reply("1 unavailable cancelled");
            assert_eq!(script.next(), "idle");
        }
        script.session.abandon(1, BACKOFF);
        assert_eq!(code(&outcome), expected);
    }
}

#[test]
fn a_slow_call_stays_and_a_paused_server_is_left() {
    let (mut script, outcome, frame) = Script::sent(2, call());
    for _ in 0..20 {
        assert_eq!(script.next(), "6-ping 0");
        script.reply("0 ok");
    }
    script.reply("1 pending busy");
    assert!(script.session.wants_poll(0));
    assert_eq!(script.next(), frame);
    let paused = script.now;
    assert_eq!(script.next(), "6-ping 0");
    script.accept(2);
    assert_eq!(script.now - paused, PING_AFTER + MIN_TIMEOUT);
    assert_eq!(script.next(), frame);
    script.reply("1 ok 5");
    assert_eq!(outcome.try_recv(), Ok(Ok("5".into())));
}

#[test]
fn calls_with_short_limits_also_leave_a_paused_server() {
    let (mut script, outcome, _) = Script::sent(2, call());
    script.session.abandon(1, BACKOFF);
    assert_eq!(code(&outcome), Code::Uncertain);
    assert_eq!(script.next(), "10-cancel 0 1");
    assert_eq!([script.next(), script.next()], ["6-ping 0", "idle"]);
    script.submit(call());
    script.accept(2);
}

#[test]
fn error_replies_switch_servers_at_a_limited_rate() {
    let (mut script, _, frame) = Script::sent(3, call());
    script.reply("1 unavailable down");
    script.accept(2);
    let switched = script.now;
    while script.now < switched + SWITCH_INTERVAL {
        assert_eq!(script.next(), frame);
        script.reply("1 unavailable down");
    }
    script.accept(3);
}

#[test]
fn a_request_that_fails_moves_alone() {
    let (mut script, slow, _) = Script::sent(2, call());
    script.submit(Request::types());
    script.next();
    script.reply("2 unavailable later");
    script.accept(2);
    assert_eq!(script.next(), "7-types 2");
    script.submit(Request::types());
    assert_eq!((&*script.next(), script.server), ("7-types 3", 0));
    script.reply("1 ok 5");
    assert_eq!(slow.try_recv(), Ok(Ok("5".into())));
}

#[test]
fn requests_follow_one_that_another_server_has_served_until_the_first_is_healthy() {
    let (mut script, _, _) = Script::sent(2, call());
    script.reply("1 unavailable cut-off");
    script.accept(2);
    script.next();
    script.reply("1 ok 5");
    let server_of_a_call = |script: &mut Script| {
        script.submit(call());
        script.next();
        script.reply(&format!("{} ok 5", script.session.last_tag));
        script.server
    };
    assert_eq!(server_of_a_call(&mut script), 1);
    for health in ["health unavailable cut-off", "health ok"] {
        script.now += HEALTH_INTERVAL;
        assert_eq!(server_of_a_call(&mut script), 1);
        assert_eq!(script.next(), "19-keys health A stuck");
        script.reply(health);
    }
    assert_eq!(server_of_a_call(&mut script), 0);
}

#[test]
fn an_error_is_uncertain_if_an_earlier_attempt_may_count() {
    for (first, second, expected) in [
        ("unavailable", "unavailable", Code::Unavailable),
        ("unavailable", "full", Code::Full),
        ("uncertain", "unavailable", Code::Uncertain),
        ("uncertain", "full", Code::Uncertain),
        ("uncertain", "refused", Code::Refused),
        ("pending", "forbidden", Code::Uncertain),
        ("unavailable", "novel", Code::Uncertain),
    ] {
        let (mut script, outcome, frame) = Script::sent(1, call());
        script.reply(&format!("1 {first} why"));
        assert_eq!(script.next(), frame);
        script.reply(&format!("1 {second} why"));
        script.session.abandon(1, BACKOFF);
        assert_eq!(code(&outcome), expected, "{first}, {second}");
    }
    for (request, expected) in [
        (call(), Code::Uncertain),
        (Request::types(), Code::Unavailable),
    ] {
        let (mut script, outcome, _) = Script::sent(1, request);
        script.hang_up();
        script.session.abandon(1, BACKOFF);
        assert_eq!(code(&outcome), expected);
    }
}

#[test]
fn an_uncertain_skip_is_not_repeated() {
    let faults: [fn(&mut Script); 2] = [Script::hang_up, |script| script.reply("1 uncertain x")];
    for fault in faults {
        let (mut script, outcome, _) = Script::sent(
            2,
            Request::operation("A", "k", protocol::Operation::Skip).unwrap(),
        );
        fault(&mut script);
        assert_eq!(code(&outcome), Code::Uncertain);
        assert_eq!(script.next(), "idle");
    }
}

#[test]
fn a_permanent_error_counts_once_every_server_has_one() {
    let mut script = Script::new(2);
    let outcome = script.submit(call());
    for server in [1, 2] {
        assert!(outcome.try_recv().is_err());
        script.expect_greeting(server);
        script
            .session
            .receive(script.server, script.now, Ok(b"\x15\x03\x03"));
    }
    assert_eq!(code(&outcome), Code::Forbidden);
}

#[test]
fn distant_servers_get_more_time() {
    let mut script = Script::new(2);
    script.submit(call());
    for server in [1, 2, 1] {
        script.expect_greeting(server);
    }
    assert_eq!(script.session.io_timeout(), 2 * MIN_TIMEOUT);
}

#[test]
fn open_and_abandoned_requests_are_bounded() {
    let (mut script, _, _) = Script::sent(1, call());
    for tag in 2..=MAX_OWED as u64 {
        script.submit(Request::types());
        script.next();
        script.session.abandon(tag, BACKOFF);
    }
    script.accept(1);
    for _ in 1..MAX_OPEN {
        script.submit(Request::types());
    }
    let refused = script.session.submit(call(), channel().0);
    assert_eq!(refused.unwrap_err().code, Code::Full);
}

#[test]
fn a_session_says_goodbye_unless_a_copy_of_a_call_may_still_arrive() {
    let call = || Request::call("A", "k", "h", "{}", None).unwrap();
    let (mut script, _outcome, _) = Script::sent(2, call());
    assert_eq!(script.session.goodbye(), None);
    script.reply("1 ok 1");
    assert_eq!(script.session.goodbye(), Some((0, b"5-bye\t0".into())));

    let _outcome = script.submit(call());
    script.next();
    script.session.receive(script.server, script.now, Ok(&[]));
    script.accept(2);
    script.next();
    script.reply("2 ok 2");
    assert_eq!(script.session.goodbye(), None);
}

#[test]
fn a_server_that_is_too_old_gets_no_request() {
    let mut script = Script::new(1);
    let outcome = script.submit(call());
    script.expect_greeting(1);
    script.reply("codes");
    script.report_version("0.1.5");
    let message = "127.0.0.1:1: the server runs version 0.1.5: expected 0.1.6 or later";
    assert_eq!(
        outcome.try_recv(),
        Ok(Err(Error::new(Code::Invalid, message)))
    );
    assert_eq!(script.next(), "idle");
}

#[test]
fn a_call_carries_its_caller_and_trace() {
    let request = Request::submit("A", "k", "h", "{}", "x").unwrap();
    let (_, _, frame) = Script::sent(1, request.with_lineage("ann", "t").unwrap());
    assert_eq!(frame, "29-submit 1 A k h {} x 0 0 ann t");
}

#[test]
fn a_result_is_pending_expired_or_uncertain() {
    let sent = |waits| Script::sent(1, Request::result("A", "k", "x", waits).unwrap());
    let (mut script, outcome, _) = sent(false);
    script.reply("1 pending busy");
    assert_eq!(outcome.try_recv(), Ok(Ok(String::new())));
    for (reply, expected) in [
        ("1 expired x", Code::Expired),
        ("1 pending x", Code::Uncertain),
    ] {
        let (mut script, outcome, frame) = sent(true);
        script.reply("1 pending busy");
        assert_eq!(script.next(), frame);
        script.reply(reply);
        script.session.abandon(1, BACKOFF);
        assert_eq!(code(&outcome), expected);
    }
}

#[test]
fn a_find_waits_for_its_index() {
    let find = crate::entities::Find::new().order_by("f").descending();
    let (mut script, outcome, frame) = Script::sent(1, Request::find("A", find).unwrap());
    assert_eq!(frame, "20-find 1 A f desc 100 ");
    script.reply("1 unavailable building");
    assert_eq!(script.next(), frame);
    script.reply("1 ok  k");
    assert_eq!(outcome.try_recv(), Ok(Ok("\tk".into())));
}
