//! Parts of a protocol that have no effect are reported, and correct protocols get no advice.

use chatroom_core::{
    CloseReason, Config, Context, Limits, NoEvent, Node, Protocol, Receipt, ServiceList, Services,
};
use chatroom_machine::{Conn, Volume, VolumeId, VolumeKind};
use std::panic::{AssertUnwindSafe, catch_unwind};

type Cx<'a> = Context<'a, NoEvent>;

const LOG: &[Volume] = &[Volume {
    name: "log",
    kind: VolumeKind::Log,
}];

/// Defines a protocol with the required items and the given ones.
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

            fn command(&mut self, _: &mut Cx<'_>, _: Conn, (): ()) {}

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
            fn stored(&mut self, _: &mut Cx<'_>, _: VolumeId, _: u64) { panic!("not started") }
            $($items)*
        });
    };
}

protocol!(Minimal {});

with_overrides!(Forgetful {});

with_overrides!(Complete {
    const FLUSHES: bool = true;
    const VOLUMES: &'static [Volume] = LOG;
});

protocol!(Wrapper {
    fn flush(&mut self, cx: &mut Cx<'_>) { Minimal.flush(cx) }
    fn stored(&mut self, cx: &mut Cx<'_>, id: VolumeId, next: u64) { Forgetful.stored(cx, id, next) }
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
}

#[test]
fn every_override_without_effect_is_reported() {
    let expected = "\
`Protocol::flush` is never called: set `FLUSHES` to true.
`Protocol::stored` is never called: list a volume in `VOLUMES`.";
    assert_eq!(advice::<Forgetful>(()).join("\n"), expected);
}

#[test]
fn wrapper_is_judged_by_what_it_forwards_to() {
    let expected = "`Protocol::stored` is never called: list a volume in `VOLUMES`.";
    assert_eq!(advice::<Wrapper>(()), [expected]);
}

#[test]
fn services_are_checked_by_name() {
    let services = ServiceList::new().with::<Complete>("good", ());
    let expected =
        "In the service bad, `Protocol::stored` is never called: list a volume in `VOLUMES`.";
    let services = services.with::<Wrapper>("bad", ());
    assert_eq!(advice::<Services>(services), [expected]);
}
