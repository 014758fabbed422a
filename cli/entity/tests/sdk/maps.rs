//! What tests/cases.txt can't say of maps: what they read, and how they fit into a Rust struct.

use crate::cases::start_puppet;
use crate::fixture::{Worker, assert_contains};
use chatroom_entity::testing::Harness;
use chatroom_entity::{
    App, Context, Entity, ErrorKind, LazyMap, Reply, Result, Value, json, reply,
};
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
struct Shelf {
    #[serde(rename = "upper")]
    top: LazyMap<u32>,
    #[serde(flatten)]
    lower: Lower,
    boxes: Vec<LazyMap<u32>>,
}

#[derive(Default, Serialize, Deserialize)]
struct Lower {
    bottom: LazyMap<f64>,
}

#[derive(Serialize, Deserialize)]
enum Call {
    Fill { count: u32 },
    Show,
    BothEnds,
    Reset,
    Forge,
    Nest,
    Lose,
}

impl Entity for Shelf {
    const NAME: &str = "Shelf";
    type Call = Call;

    fn handle(&mut self, _: &mut Context<Self>, call: Call) -> Result<Reply> {
        match call {
            Call::Fill { count } => {
                (0..count)
                    .try_for_each(|number| self.top.insert(&format!("{number:04}"), number))?;
                self.lower.bottom.insert("half", 0.5)?;
            }
            Call::Show => return reply(self),
            Call::BothEnds => {
                self.top.remove("0001");
                self.top.insert("0002a", 7)?;
                let mut items = self.top.range("0000"..="0004");
                let ends = (0..6).map(|turn| {
                    if turn % 2 == 0 {
                        items.next()
                    } else {
                        items.next_back()
                    }
                });
                let values = ends.flatten().map(|item| Ok(item?.1));
                return reply(values.collect::<Result<Vec<_>>>()?);
            }
            Call::Reset => *self = Self::default(),
            Call::Forge => self.lower.bottom = serde_json::from_value(json!(["upper", {}]))?,
            Call::Nest => self.boxes.push(LazyMap::default()),
            Call::Lose => self.lower.bottom.insert("nan", f64::NAN)?,
        }
        reply(())
    }
}

fn filled(count: u32) -> Harness<Shelf> {
    let mut shelf = Harness::new("ann");
    shelf.call(Call::Fill { count }).unwrap();
    shelf
}

#[test]
fn a_map_is_no_part_of_the_stored_state_but_of_a_reply() -> Result<()> {
    let mut shelf = filled(1);
    assert_eq!(shelf.stored(), Some(json!({"boxes": []})));
    let whole = json!({"upper": {"0000": 0}, "bottom": {"half": 0.5}, "boxes": []});
    assert_eq!(shelf.call(Call::Show)?, whole);
    let mut copy = Harness::new("bob").with_state(shelf.state());
    assert_eq!(copy.call(Call::Show)?, whole);
    Ok(())
}

#[test]
fn a_range_is_read_across_pages_and_from_both_ends() -> Result<()> {
    let mut shelf = filled(3_000);
    let top = shelf.state().top;
    assert!(top.iter().map(|item| item.unwrap().1).eq(0..3_000));
    assert_eq!(shelf.call(Call::BothEnds)?, json!([0, 4, 2, 3, 7]));
    assert_contains(
        top.range("a\tb"..).next().unwrap().unwrap_err(),
        "control characters",
    );
    Ok(())
}

#[test]
fn assigning_the_default_clears_a_map() -> Result<()> {
    let mut shelf = filled(2);
    shelf.call(Call::Reset)?;
    assert!(shelf.state().top.is_empty()?);
    Ok(())
}

#[test]
fn mistakes_fail_the_call() {
    for (call, reason) in [
        (Call::Forge, "expected an object"),
        (Call::Nest, "expected it to be a field of the entity"),
        (Call::Lose, "expected a finite number, got NaN"),
    ] {
        assert_contains(filled(1).call(call).unwrap_err(), reason);
    }
}

#[test]
fn an_item_of_newer_code_makes_the_call_wait() {
    let shelf = Harness::<Shelf>::new("ann").with_stored(json!({"upper": {"a": "tea"}}));
    assert_eq!(
        shelf.state().top.get("a").unwrap_err().kind(),
        ErrorKind::Retry
    );
}

#[test]
fn a_call_reads_only_what_it_asks_for() {
    let mut worker = start_puppet("serve");
    let task = |steps| format!(r#"task|1|Puppet|ann|id|0|0|client|run|{{"steps":"{steps}"}}|{{}}"#);
    let answer = worker.ask(&task("put a 1; remove b; item a"));
    assert_eq!(answer, "done|1|return|ok|1|put|notes|a|1|remove|notes|b");
    for (steps, read, data, value) in [
        ("item a", "[a|[a|asc|1", "1|a|7", "7"),
        ("count", "||asc|0", "1000000", "1000000"),
        (
            "items a z desc 1",
            "[a|(z|desc|16",
            "1000000|y|7",
            r#"[["y",7]]"#,
        ),
    ] {
        assert_eq!(
            worker.ask(&task(steps)),
            format!("read|1|items|notes|{read}")
        );
        assert_eq!(
            worker.ask(&format!("data|1|ok|{data}")),
            format!("done|1|return|ok|{value}")
        );
    }
    worker.finish();
}

/// Each upgrade of a line appends the version that it leads to.
#[derive(Default, Serialize, Deserialize)]
struct Ledger {
    lines: LazyMap<Vec<u32>>,
    notes: LazyMap<Value>,
}

#[derive(Serialize, Deserialize)]
enum LedgerCall {
    Rewrite,
    Note { note: Value },
    Restart,
    Show,
}

impl Entity for Ledger {
    const NAME: &str = "Ledger";
    const ITEM_VERSIONS: &[(&str, u32)] = &[("lines", 3)];
    type Call = LedgerCall;

    fn handle(&mut self, _: &mut Context<Self>, call: LedgerCall) -> Result<Reply> {
        match call {
            LedgerCall::Rewrite => {
                let line = self.lines.get("a").unwrap_or_default();
                self.lines.insert("a", line.unwrap_or_default())?;
            }
            LedgerCall::Note { note } => self.notes.insert("a", note)?,
            LedgerCall::Restart => {
                *self = Self::default();
                self.lines.insert("a", vec![0])?;
            }
            LedgerCall::Show => return reply(&self.lines),
        }
        reply(())
    }

    fn upgrade_item(map: &str, item: &mut Value, version: u32) -> Result<()> {
        assert_eq!(map, "lines");
        item.as_array_mut()
            .expect("a list")
            .push(json!(version + 1));
        Ok(())
    }
}

#[test]
fn an_older_item_is_upgraded_and_a_newer_one_makes_the_call_wait() {
    if std::env::var_os("CHATROOM_WORKER").is_some() {
        App::new().entity::<Ledger>().run();
    }
    let test = "maps::an_older_item_is_upgraded_and_a_newer_one_makes_the_call_wait";
    let mut worker = Worker::spawn(test, "serve");
    while !worker.receive().starts_with("hello") {}
    for (item, expected) in [
        ("[1]", Ok("[1,2,3]")),
        (r#"["$item_version",2,[0]]"#, Ok("[0,3]")),
        (r#"["$item_version",3,[0]]"#, Ok("[0]")),
        (r#"["$item_version",4,[0]]"#, Err("it has version 4")),
        ("7", Err("panic")),
    ] {
        let [rewritten, shown] = ["Rewrite", "Show"].map(|handler| {
            worker.send(&format!(
                "task|1|Ledger|a|id|0|0|client|{handler}|{{}}|{{}}"
            ));
            while !worker.receive().starts_with("read") {}
            worker.ask(&format!("data|1|ok|1|a|{item}"))
        });
        match expected {
            Ok(line) => {
                assert_contains(
                    rewritten,
                    &format!(r#"put|lines|a|["$item_version",3,{line}]"#),
                );
                assert_eq!(shown, format!(r#"done|1|return|ok|{{"a":{line}}}"#));
            }
            Err(reason) => {
                let answer = format!(r#"again|1|can't read the item "a" of `lines`: {reason}"#);
                assert_contains(rewritten, &answer);
                assert_contains(shown, &answer);
            }
        }
    }
    worker.finish();
}

#[test]
fn no_item_is_upgraded_twice_or_mistaken_for_a_version() -> Result<()> {
    let mut ledger = Harness::<Ledger>::new("a").with_stored(json!({"lines": {"a": [1]}}));
    for _ in 0..2 {
        assert_eq!(ledger.call(LedgerCall::Show)?, json!({"a": [1, 2, 3]}));
    }
    let mut copy = Harness::new("b").with_state(ledger.state());
    assert_eq!(copy.call(LedgerCall::Show)?, json!({"a": [1, 2, 3]}));
    ledger.call(LedgerCall::Restart)?;
    assert_eq!(ledger.call(LedgerCall::Show)?, json!({"a": [0]}));
    for note in [json!({"$version": 7}), json!(["$item_version", 7, 0])] {
        ledger.call(LedgerCall::Note { note: note.clone() })?;
        assert_eq!(ledger.state().notes.get("a")?, Some(note));
    }
    Ok(())
}
