//! Checks that removing the marks from JSON changes nothing else.

use chatroom_entity_protocol::without_marks;
use proptest::prelude::*;

/// A string whose content looks like marks and like its own end.
const STRING: &str = r#""([ :é{,]|\\\\|\\"){0,6}""#;

/// Generates the same value with marks and without them.
fn values() -> impl Strategy<Value = (String, String)> {
    let scalar = prop_oneof![STRING, r"null|1e999|0\.10|\[1, 2\]"];
    let scalar = scalar.prop_map(|text: String| (text.clone(), text));
    scalar.prop_recursive(3, 20, 4, |value| {
        prop::collection::vec((STRING, " {0,7}", value), 0..4).prop_map(|members| {
            let (marked, plain): (Vec<_>, Vec<_>) = members
                .into_iter()
                .map(|(key, mark, (marked, plain))| {
                    (format!("{key}{mark}:{marked}"), format!("{key}:{plain}"))
                })
                .unzip();
            let object = |members: Vec<String>| format!("{{{}}}", members.join(","));
            (object(marked), object(plain))
        })
    })
}

proptest! {
    #[test]
    fn only_marks_are_removed(start in " {0,2}", (marked, plain) in values()) {
        let marked = format!("{start}{marked}");
        prop_assert_eq!(without_marks(&marked), plain);
    }
}
