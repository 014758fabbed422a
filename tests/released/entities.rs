//! The steps of samples that send requests of protocols/entities/PROTOCOL.md, or run
//! `chatroom entity`.
//!
//! | step | what must hold |
//! | --- | --- |
//! | `once PORT REQUEST REPLY` | the request, taken once, gets a reply that [`fits`] |
//! | `until PORT REQUEST REPLY` | the same for a read, which may be repeated |
//! | `listed PORT TYPE FILTER PREFIX DIGEST` | the keys with this prefix, and their details, have this [`digest`] |
//! | `prints WORDS LINES` | the command, run once, prints these lines |
//! | `lists WORDS PATTERNS` | a read, which may be repeated, prints a line for each regular expression, and no more |
//! | `exports WORDS OBJECTS` | a complete export has a line with the fields of each object, and no more |

use crate::samples::{Sample, number, word};
use crate::server::{Master, TIMEOUT, command, run_with, text, wait_for};
use crate::steps::digest;
use serde_json::{Value, json};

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

/// Returns whether there are as many lines as patterns, and each pattern matches one.
fn lists(printed: &str, patterns: &[String]) -> bool {
    // The patterns are in Python's dialect, with lookahead and unescaped braces.
    const SEARCH: &str = "import json, re, sys
patterns, lines = json.load(sys.stdin.buffer)
print(all(any(re.search(pattern, line) for line in lines) for pattern in patterns))";
    let lines: Vec<_> = printed.lines().collect();
    if lines.len() != patterns.len() {
        return false;
    }
    let input = json!([patterns, lines]).to_string();
    let output = run_with(command("python3").args(["-Sc", SEARCH]), input.as_bytes());
    let output = output.expect("needs python3");
    assert!(output.status.success(), "{output:?}");
    output.stdout == b"True\n"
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
            reply
                .split('\t')
                .skip(1)
                .map(str::to_owned)
                .collect::<Vec<_>>()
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

    pub(crate) fn check_export(&self, step: &Value, context: &str) {
        let mut command = self.command("entity export");
        command.args(step[1].as_array().unwrap().iter().map(word));
        if step[1][0] != "--from" {
            command.args(["--server", &format!("{}:10000", self.host)]);
        }
        let output = command.output().unwrap();
        assert!(output.status.success(), "{context}: {output:?}");
        let lines = text(&output.stdout).lines();
        let mut lines: Vec<Value> = lines.map(|line| line.parse().unwrap()).collect();
        let end = json!({"kind": "end", "complete": true});
        for wanted in step[2].as_array().unwrap().iter().chain([&end]) {
            let fields = wanted.as_object().unwrap();
            let has_fields = |line: &Value| fields.iter().all(|(name, value)| line[name] == *value);
            let Some(index) = lines.iter().position(has_fields) else {
                panic!("{context}: {wanted} is missing from {output:?}");
            };
            lines.remove(index);
        }
        assert!(lines.is_empty(), "{context}: unexpected {lines:?}");
    }

    pub(crate) fn check_entity_command(&self, step: &Value, context: &str) {
        let mut command = self.command("entity");
        command.args(step[1].as_array().unwrap().iter().map(word));
        command.args(["--server", &format!("{}:10000", self.host)]);
        let wanted = step[2].as_array().unwrap().iter().map(word);
        if step[0] == "prints" {
            let output = command.output().unwrap();
            let is_right = output.status.success() && text(&output.stdout).lines().eq(wanted);
            assert!(is_right, "{context}: {output:?}");
        } else {
            let patterns: Vec<_> = wanted.collect();
            wait_for(
                || (context, command.output().unwrap()),
                |(_, output)| output.status.success() && lists(text(&output.stdout), &patterns),
            );
        }
    }
}
