//! Parts of a protocol that have no effect are reported, and correct protocols get no advice.

use crate::durable::Server;
use chatroom_core::{
    CloseReason, Config, Context, Limits, NoEvent, Node, Protocol, Receipt, Run, ServiceList,
    Services,
};
use chatroom_machine::{Conn, Instant, Volume, VolumeId, VolumeKind};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread;

type Cx<'a> = Context<'a, NoEvent>;

const LOG: &[Volume] = &[Volume {
    name: "log",
    kind: VolumeKind::Log,
}];

/// Defines a protocol with the required items and the given ones. Each command throttles.
macro_rules! protocol {
    ($name:ident { $($items:tt)* }) => {
        #[derive(Clone, Debug, Hash)]
        struct $name;

        impl Protocol for $name {
            const WORD: &'static str = "test";
            type Event = NoEvent;
            type Options = ();
            type Command<'a> = ();

            fn new(_: &Config) -> Self {
                Self
            }

            fn longest_command(_: &Limits) -> usize {
                16
            }

            fn parse(_: &Limits, _: &str) -> Result<(), String> {
                Ok(())
            }

            fn command(&mut self, cx: &mut Cx<'_>, client: Conn, (): ()) {
                cx.throttle(client, true);
                cx.flush_when_sent();
            }

            fn message(
                &mut self,
                _: &mut Cx<'_>,
                _: u32,
                _: Conn,
                _: &[u8],
            ) -> Result<Receipt, CloseReason> {
                Ok(Receipt::Kept)
            }

            $($items)*
        }
    };
}

/// Defines a protocol that overrides every method that depends on another item.
macro_rules! with_overrides {
    ($name:ident { $($items:tt)* }) => {
        protocol!($name {
            fn flush(&mut self, _: &mut Cx<'_>) {}
            fn connected(&mut self, _: &mut Cx<'_>, _: Conn) {}
            fn lost(&mut self, _: &mut Cx<'_>, _: u32, _: u64) {}
            fn failed(&mut self, _: &mut Cx<'_>) {}
            fn revived(&mut self, _: &mut Cx<'_>) {}
            fn messages(&mut self, _: &mut Cx<'_>, _: u32, _: Conn, _: &mut Run<'_>) {}
            fn broadcasts(&mut self, _: &mut Cx<'_>, _: Conn, _: &mut Run<'_>) {}
            fn parse_frame(_: &Limits, _: &[u8]) -> Result<(), String> { Ok(()) }
            fn begins_frames(&self, _: &[u8]) -> bool { true }
            fn longest_frame(_: &Limits) -> usize { 100 }
            fn recovered(&mut self, _: VolumeId, _: u64, _: &[u8]) { panic!("a corrupt record") }
            fn stored(&mut self, _: &mut Cx<'_>, _: VolumeId, _: u64) {}
            fn timeout(&mut self, _: &mut Cx<'_>) { panic!("not started") }
            fn client_finished(&mut self, _: Conn) -> bool { false }
            fn prolongs_hand_over(&self) -> bool { false }
            $($items)*
        });
    };
}

protocol!(Minimal {});

with_overrides!(Forgetful {});

with_overrides!(Complete {
    const FLUSHES: bool = true;
    const GREETS: bool = true;
    const RESUMES: bool = true;
    const FAIL_STOP: bool = true;
    const TAKES_RUNS: bool = true;
    const BROADCAST_COMMAND: Option<&'static str> = Some("say ");
    const FRAMES: bool = true;
    const VOLUMES: &'static [Volume] = LOG;
    fn next_timeout(&self) -> Option<Instant> { None }
    fn owes(&self, _: Conn) -> bool { false }
    fn hand_over(&mut self) -> bool { false }
});

protocol!(Amnesiac {
    const VOLUMES: &'static [Volume] = LOG;
});

protocol!(Wordy {
    const BROADCAST_COMMAND: Option<&'static str> = Some("please tell everyone ");
    fn broadcasts(&mut self, _: &mut Cx<'_>, _: Conn, _: &mut Run<'_>) {}
});

protocol!(Exempt {
    const EXEMPT_FROM_ADVICE: &'static [&'static str] = &["flush"];
    fn flush(&mut self, _: &mut Cx<'_>) {}
});

protocol!(Wrapper {
    const VOLUMES: &'static [Volume] = LOG;
    fn recovered(&mut self, volume: VolumeId, number: u64, record: &[u8]) {
        Minimal.recovered(volume, number, record);
    }
    fn flush(&mut self, cx: &mut Cx<'_>) { Minimal.flush(cx) }
    fn timeout(&mut self, cx: &mut Cx<'_>) { Minimal.timeout(cx) }
    fn failed(&mut self, cx: &mut Cx<'_>) { Forgetful.failed(cx) }
});

fn advice<P: Protocol>(options: P::Options) -> Vec<String> {
    let mut config = Config::new(0, 3);
    config.protocol = options;
    Node::<P>::advice(&config, &|call| _ = catch_unwind(AssertUnwindSafe(call)))
}

#[test]
fn correct_protocols_get_no_advice() {
    assert_eq!(advice::<Minimal>(()), [""; 0]);
    assert_eq!(advice::<Complete>(()), [""; 0]);
    assert_eq!(advice::<Exempt>(()), [""; 0]);
}

#[test]
fn every_override_without_effect_is_reported() {
    let expected = "\
`Protocol::flush` is never called: set `FLUSHES` to true.
`Protocol::connected` is never called: set `GREETS` to true.
`Protocol::lost` is never called: set `RESUMES` to true.
`Protocol::failed` is never called: set `FAIL_STOP` to true.
`Protocol::revived` is never called: set `FAIL_STOP` to true.
`Protocol::messages` is never called: set `TAKES_RUNS` to true.
`Protocol::broadcasts` is never called: set `BROADCAST_COMMAND` to a prefix of at most 16 bytes.
`Protocol::parse_frame` is never called: set `FRAMES` to true.
`Protocol::begins_frames` is never called: set `FRAMES` to true.
`Protocol::longest_frame` has no effect: set `FRAMES` to true.
`Protocol::recovered` is never called: list a volume in `VOLUMES`.
`Protocol::stored` is never called: list a volume in `VOLUMES`.
`Protocol::timeout` is never called: implement `next_timeout`.
`Protocol::client_finished` is never called: implement `owes`.
`Protocol::prolongs_hand_over` is never called: implement `hand_over`.";
    assert_eq!(advice::<Forgetful>(()).join("\n"), expected);
    assert!(advice::<Wordy>(()).concat().contains("at most 16 bytes"));
}

#[test]
fn wrapper_is_judged_by_what_it_forwards_to() {
    let expected = "`Protocol::failed` is never called: set `FAIL_STOP` to true.";
    assert_eq!(advice::<Wrapper>(()), [expected]);
}

#[test]
fn services_are_checked_by_name() {
    let services = ServiceList::new().with::<Complete>("good", ());
    let expected = "In the service bad, `Protocol::recovered` is missing, so a restart ignores the \
                    records in `VOLUMES`: implement it.";
    let services = services.with::<Amnesiac>("bad", ());
    assert_eq!(advice::<Services>(services), [expected]);
}

#[test]
fn concurrent_checks_and_live_nodes_do_not_interfere() {
    thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                for _ in 0..50 {
                    assert_eq!(Server::<Minimal>::new().halt, None);
                    assert_eq!(advice::<Minimal>(()).len(), 0);
                    assert_eq!(advice::<Wordy>(()).len(), 1);
                }
            });
        }
    });
}

#[test]
fn calls_without_effect_are_reported_after_a_run() {
    fn run<P: Protocol>() -> Vec<String> {
        let mut server = Server::<P>::new();
        assert_eq!(server.node.machine().advice_from_run(), [""; 0]);
        let client = server.client();
        server.input(client, "command\n");
        server.node.machine().advice_from_run()
    }
    let expected = [
        "`Context::throttle` has no effect: set `FLUSHES` to true.",
        "`Context::flush_when_sent` has no effect: set `FLUSHES` to true.",
    ];
    assert_eq!(run::<Minimal>(), expected);
    assert_eq!(run::<Complete>(), [""; 0]);
}
