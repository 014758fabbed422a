//! Pins each message's text, and checks that each parser reads what its encoder writes.

mod examples;
mod marks;
mod round_trips;

use chatroom_entity_protocol::Effect;

fn encode_all(effects: &[Effect<'_>]) -> String {
    effects
        .iter()
        .map(Effect::to_string)
        .collect::<Vec<_>>()
        .join("\t")
}
