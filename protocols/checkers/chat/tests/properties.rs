//! Properties of the chat that are stated as a user of `Simulation` would, beside those of its checker.

use chatroom_chat::Chat;
use chatroom_simulation::{Profile, Simulation};

#[test]
fn each_message_is_counted_once() {
    Simulation::<Chat>::new(|id, _| format!("broadcast m{id}"))
        .always("counted", |cluster| {
            for (id, chat) in cluster.servers() {
                let in_log = chat.log().iter().filter(|byte| **byte == b'm').count();
                assert_eq!(chat.texts(), in_log as u64, "at server {id}");
            }
        })
        .assert_passes(Profile::Crash, 0..20);
}
