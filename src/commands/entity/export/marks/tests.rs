use super::*;
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use serde_json::json;

/// Text that looks like marks, steps and the end of a string.
const TEXT: &str = r#"([ :é{,/~01"\\-]|~1){0,3}"#;

#[derive(Clone, Debug)]
enum Tree {
    Scalar(Value),
    List(Vec<Self>),
    Object(Vec<(String, (usize, Self))>),
}

/// How a worker or a tool writes JSON.
#[derive(Clone, Copy, Debug, Default)]
struct Style {
    /// If this is absent, the colons have marks.
    colon: Option<&'static str>,
    space: &'static str,
    reverses_keys: bool,
    respells: bool,
}

impl Style {
    fn scalar(self, value: &Value) -> String {
        match value.to_string() {
            text if self.respells => text.replace('é', r"\u00e9").replace(".0", ""),
            text => text,
        }
    }

    fn print(self, tree: &Tree, is_exact: &mut bool) -> String {
        let space = self.space;
        let join =
            |parts: Vec<String>| format!("{space}{}{space}", parts.join(&format!(",{space}")));
        match tree {
            Tree::Scalar(value) => self.scalar(value),
            Tree::List(elements) => {
                let elements = elements.iter().map(|tree| self.print(tree, is_exact));
                format!("[{}]", join(elements.collect()))
            }
            Tree::Object(members) => {
                let mut members: Vec<_> = members.iter().collect();
                if self.reverses_keys {
                    members.reverse();
                }
                let members = members.into_iter().map(|(key, (bits, tree))| {
                    let marked = " ".repeat(bits + 4 * usize::from(mem::take(is_exact))) + ":";
                    let colon = self.colon.unwrap_or(&marked);
                    self.scalar(&json!(key)) + colon + &self.print(tree, is_exact)
                });
                format!("{{{}}}", join(members.collect()))
            }
        }
    }
}

fn trees() -> impl Strategy<Value = Tree> {
    let scalar = prop_oneof![
        TEXT.prop_map(Value::from),
        prop::sample::select(vec![json!(null), json!(2.0), json!(0.1), json!(u64::MAX)]),
    ];
    scalar
        .prop_map(Tree::Scalar)
        .prop_recursive(4, 30, 4, |tree| {
            let bits = prop::sample::select(vec![0, 0, 1, 2, 3, 8, 9, 10, 11]);
            prop_oneof![
                vec((tree.clone(), 1..3_usize), 0..3).prop_map(|runs| {
                    let runs = runs.into_iter();
                    Tree::List(runs.flat_map(|(tree, length)| vec![tree; length]).collect())
                }),
                btree_map(TEXT, (bits, tree), 0..4)
                    .prop_map(|members| Tree::Object(members.into_iter().collect())),
            ]
        })
}

proptest! {
    #[test]
    fn marks_survive_any_formatting_and_order_of_keys(
        tree in trees(),
        (is_exact, reverses_keys, respells) in any::<(bool, bool, bool)>(),
        colon in prop::sample::select(vec![":", ": ", " : ", " :", "    :\t"]),
        space in prop::sample::select(vec!["", " ", "\r\n\t"]),
    ) {
        let print = |style: Style| style.print(&tree, &mut { is_exact });
        let stored = print(Style::default());
        let marks = read(&stored);
        prop_assert_eq!(mistake(&marks), None);
        let plain = Style { colon: Some(":"), ..Style::default() };
        prop_assert_eq!(write(&stored, &Marks::new()), print(plain));

        let worker = Style { reverses_keys, respells, ..Style::default() };
        let formatted = print(Style { colon: Some(colon), space, ..worker });
        prop_assert_eq!(write(&formatted, &marks), print(worker));
        if colon != " :" {
            prop_assert_eq!(read(&formatted), Marks::new());
        }
    }
}

#[test]
fn a_long_list_has_short_marks() {
    let stored = format!(r#"[{{"a"     :null}}{}]"#, r#",{"a" :null}"#.repeat(999));
    // Exports outlive releases, so the checksum must never change.
    let expected = json!({"exact": true, "/0-999": {"/a": {"unset": "147e9acc"}}});
    assert_eq!(Value::from(read(&stored)), expected);
}

#[test]
fn an_edited_field_is_set_and_a_removed_one_is_ignored() {
    let marks =
        read(r#"{"gone"     :1,"rows":[{"a" :0},{"a" :0},{"a" :0}],"b" :[1,2],"c":{"d"    :1}}"#);
    assert_eq!(
        write(
            r#"{"rows":[{"a":5},{"a":0}],"b":[2,1],"c":7,"e":1}"#,
            &marks
        ),
        r#"{"rows"    :[{"a":5},{"a" :0}],"b":[2,1],"c":7,"e":1}"#
    );
}

#[test]
fn arguments_and_inner_values_keep_their_marks() {
    for stored in [" {}", r#"  {"a"    :1}"#, r#"{"map":{"item":{"a"    :1}}}"#] {
        let marks = read(stored);
        assert_eq!(mistake(&marks), None);
        assert_eq!(write(&stored.replace(' ', ""), &marks), stored);
    }
}
