//! Builds a JSON object on one line, in which stored JSON keeps its spelling. Parsing and writing
//! that again would round numbers.

use super::marks::{self, Marks};
use chatroom_entity_protocol::limits::MAX_DEPTH;
use serde::Serialize;
use serde::de::IgnoredAny;

/// The members so far.
#[derive(Default)]
pub(super) struct Object(String);

impl Object {
    pub(super) fn field(self, name: &str, value: impl Serialize) -> Self {
        self.raw(
            name,
            &serde_json::to_string(&value).expect("its keys are strings"),
        )
    }

    pub(super) fn optional(self, name: &str, value: Option<impl Serialize>) -> Self {
        match value {
            Some(value) => self.field(name, value),
            None => self,
        }
    }

    pub(super) fn unless_empty(self, name: &str, text: &str) -> Self {
        if text.is_empty() {
            self
        } else {
            self.field(name, text)
        }
    }

    pub(super) fn nested(self, name: &str, object: impl Into<Option<Self>>) -> Self {
        match object.into() {
            Some(object) => self.raw(name, &object.finish()),
            None => self,
        }
    }

    /// Adds what should be JSON, and its marks if it has any. Servers don't check that it is JSON,
    /// so other text becomes the string `NAME_text`.
    pub(super) fn stored(self, name: &str, text: &str) -> Self {
        if serde_json::from_str::<IgnoredAny>(text).is_err() {
            return self.field(&format!("{name}_text"), text);
        }
        if depth(text) > MAX_DEPTH {
            // No worker or import reads this. Valid JSON has line breaks only between its tokens.
            return self.raw(name, &text.replace(['\n', '\r'], ""));
        }
        let marks = Some(marks::read(text)).filter(|marks| !marks.is_empty());
        let line = self.raw(name, &marks::write(text, &Marks::new()));
        match name {
            "value" => line.optional("marks", marks),
            _ => line.optional(&format!("{name}_marks"), marks),
        }
    }

    pub(super) fn finish(self) -> String {
        format!("{{{}}}", self.0)
    }

    fn raw(mut self, name: &str, json: &str) -> Self {
        let comma = if self.0.is_empty() { "" } else { "," };
        self.0.extend([comma, "\"", name, "\":", json]);
        self
    }
}

/// Returns how deeply the arrays and objects of valid JSON are nested.
pub(in crate::commands::entity) fn depth(json: &str) -> usize {
    let mut deepest = 0;
    let mut depth = 0;
    let mut in_string = false;
    let mut is_escaped = false;
    for byte in json.as_bytes() {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = true,
            b'"' => in_string = !in_string,
            b'[' | b'{' if !in_string => {
                depth += 1;
                deepest = deepest.max(depth);
            }
            b']' | b'}' if !in_string => depth -= 1,
            _ => {}
        }
    }
    deepest
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use serde_json::{Value, json};

    #[test]
    fn stored_json_keeps_its_text() {
        let deep = "[".repeat(1_000) + &"]".repeat(1_000);
        for text in [r#"{"b":1e999,"a":0.10}"#, r#""\ud800""#, &deep] {
            let line = Object::default().stored("value", text).finish();
            assert_eq!(line, format!(r#"{{"value":{text}}}"#));
        }
    }

    #[test]
    fn arguments_and_a_result_have_their_own_marks() {
        let line = Object::default().stored("arguments", "  {}");
        assert_eq!(
            line.stored("result", r#"{"a"    :1}"#).finish(),
            r#"{"arguments":{},"arguments_marks":{"whole_result":true},"result":{"a":1},"result_marks":{"exact":true}}"#
        );
    }

    proptest! {
        #[test]
        fn any_text_is_one_field_of_one_line(text in r#"([\[\]{}",:\\\n\r 1]|"a"|,"a":1){0,5}"#) {
            let line = Object::default().stored("value", &text).finish();
            let expected = match serde_json::from_str::<Value>(&text) {
                Ok(value) => json!({"value": value}),
                Err(_) => json!({"value_text": text}),
            };
            prop_assert!(!line.contains(['\n', '\r']));
            prop_assert_eq!(serde_json::from_str::<Value>(&line).unwrap(), expected);
        }
    }
}
