//! The picture of a protocol that defines as little as it can.

use super::*;
use chatroom_sim::view::{Page, events, html, svg};

/// Stores each client's line, and then tells its peers.
struct Relay;

impl Protocol for Relay {
    const WORD: &'static str = "relay";
    const VOLUMES: &'static [Volume] = Tickets::VOLUMES;
    type Event = String;
    type Options = ();
    type Command<'a> = &'a str;

    fn new(_: &Config) -> Self {
        Self
    }

    fn parse<'a>(_: &Limits, line: &'a str) -> Result<&'a str, String> {
        Ok(line)
    }

    fn command(&mut self, cx: &mut Context<'_, String>, _: Conn, line: &str) {
        cx.store(VolumeId(0), line);
        cx.broadcast_when_durable(line.as_bytes());
    }

    fn message(
        &mut self,
        cx: &mut Context<'_, String>,
        _: u32,
        _: Conn,
        body: &[u8],
    ) -> Result<Receipt, CloseReason> {
        cx.emit(format!("heard {} bytes", body.len()));
        Ok(Receipt::Kept)
    }
}

#[test]
fn the_picture_has_events_and_messages_but_not_the_cores_lines_among_them() {
    let plan = "chatroom-plan 1\nseed 1\nhosts 2\nwarm-up 0\ntrouble 0\nheal 0\nend 2000000\n\
                at 0 start 0\nat 0 start 1\nat 1000 open 0/0 1\nat 1000000 say 0/0 \"tea\\n\"\n";
    let plan = Plan::parse(plan.as_bytes()).unwrap();
    let simulation = Simulation::<Relay>::new(|id, _| id);
    let (recorder, _) = simulation.record(&plan).unwrap();
    let mut texts = recorder.records.iter().map(|record| &record.text);
    assert!(texts.any(|text| text.starts_with("age ") && text.contains("tea")));
    let page = Page {
        title: "",
        plan: Some(&plan),
        recorder: &recorder,
        violation: None,
        log: &events,
        notes: &[],
    };
    for picture in [html(&page), svg(&page)] {
        assert!(picture.contains("heard 3 bytes"));
        assert!(picture.contains("relay 0 tea") && !picture.contains("nrelay 0 tea"));
    }
}
