//! Builds a JSON object on one line, in which stored JSON keeps its text. Parsing and writing that
//! again would round numbers, and lose the spaces by which Python's workers mark fields.

use serde::Serialize;
use serde::de::IgnoredAny;

/// The members so far.
#[derive(Default)]
pub(super) struct Object(String);

impl Object {
    pub(super) fn field(self, name: &str, value: impl Serialize) -> Self {
        self.raw(
            name,
            &serde_json::to_string(&value).expect("it is a scalar"),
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

    /// Adds what should be JSON. Servers don't check that, so other text becomes the string `NAME_text`.
    pub(super) fn stored(self, name: &str, text: &str) -> Self {
        if serde_json::from_str::<IgnoredAny>(text).is_err() {
            return self.field(&format!("{name}_text"), text);
        }
        // Valid JSON has these only between its tokens.
        self.raw(name, &text.replace(['\n', '\r'], ""))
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

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use serde_json::{Value, json};

    #[test]
    fn stored_json_keeps_its_text() {
        let deep = "[".repeat(1_000) + &"]".repeat(1_000);
        for text in [r#"{"b" :1e999,"a":0.10}"#, r#""\ud800""#, &deep] {
            let line = Object::default().stored("value", text).finish();
            assert_eq!(line, format!(r#"{{"value":{text}}}"#));
        }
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
