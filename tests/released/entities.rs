//! The steps of samples that send requests of docs/entities/ENTITY-PROTOCOL.md.
//!
//! | step | what must hold |
//! | --- | --- |
//! | `once PORT REQUEST REPLY` | the request, taken once, gets a reply that [`fits`] |
//! | `until PORT REQUEST REPLY` | the same for a read, which may be repeated |
//! | `listed PORT TYPE FILTER PREFIX DIGEST` | the keys with this prefix, and their details, have this [`digest`] |

use crate::samples::{Sample, number, word};
use crate::server::{Master, TIMEOUT, wait_for};
use crate::steps::digest;
use serde_json::Value;

/// Returns whether a reply begins with the `wanted` fields. `null` stands for any field, and what
/// is not a string is compared as JSON.
fn fits(reply: &[String], wanted: &Value) -> bool {
    let mut wanted = wanted.as_array().unwrap().iter().enumerate();
    wanted.all(|(index, wanted)| {
        let field = reply.get(index).map_or("", String::as_str);
        match wanted.as_str() {
            Some(text) => field == text,
            None => wanted.is_null() || field.parse::<Value>().is_ok_and(|json| json == *wanted),
        }
    })
}

impl Sample {
    /// Sends a request over a new connection, and returns the fields of its reply after the tag.
    fn request(&self, port: &Value, fields: &[Value]) -> Vec<String> {
        let mut client = Master::connect((self.host, number(port)), TIMEOUT);
        assert_eq!(client.ask("@grid entities"), "entities");
        let mut fields: Vec<_> = fields.iter().map(word).collect();
        fields.insert(1, "tag".into());
        let ask = || {
            let reply = client.ask(&fields.join("\t"));
            Vec::from_iter(reply.split('\t').skip(1).map(str::to_owned))
        };
        // The protocol tells clients to repeat both: a slow call, to wait further, and a request
        // without effect, such as a read while the new servers spread their leaders.
        wait_for(ask, |reply| {
            !matches!(&*reply[0], "pending" | "unavailable")
        })
    }

    /// Returns `KEY DETAIL` for each key that the step `listed` selects.
    fn list_keys(&self, step: &Value) -> Vec<String> {
        let mut found = Vec::new();
        let mut after = String::new();
        loop {
            let request = [
                "keys".into(),
                step[2].clone(),
                step[3].clone(),
                after.into(),
            ];
            let page = self.request(&step[1], &request);
            assert_eq!(page[0], "ok", "{}: {step}: {page:?}", self.name);
            let [_, .., last_key, _] = &*page else {
                found.retain(|entry: &String| entry.starts_with(&word(&step[4])));
                found.sort();
                return found;
            };
            after = last_key.clone();
            found.extend(page[1..].chunks(2).map(|pair| pair.join(" ")));
        }
    }

    pub(crate) fn check_entities(&self, step: &Value, context: &str) {
        let ask = || self.request(&step[1], step[2].as_array().unwrap());
        if step[0] == "listed" {
            assert_eq!(digest(&self.list_keys(step)), word(&step[5]), "{context}");
        } else if step[0] == "until" {
            wait_for(|| (context, ask()), |(_, reply)| fits(reply, &step[3]));
        } else {
            let reply = ask();
            assert!(fits(&reply, &step[3]), "{context}: {reply:?}");
        }
    }
}
