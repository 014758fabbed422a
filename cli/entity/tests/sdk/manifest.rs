//! What an application declares, and what follows from it for a supervisor.

use crate::cases::spawn_puppet;
use crate::fixture::{Worker, assert_contains, rerun};
use crate::tasks::Game;
use chatroom_entity::{App, Context, Entity, Index, LazyMap, Map, Reply, Request, Result, Value};
use chatroom_entity::{json, reply};
use chatroom_manifest::{Kind, Manifest};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};
use std::env;
use std::sync::Mutex;
use uuid::Uuid;

#[derive(Default, Serialize, Deserialize)]
struct Order<const INDEXES_A_MAP: bool = false> {
    owner: String,
    count: Option<u32>,
    placed: Option<String>,
    lines: LazyMap<u32>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum Call {
    /// Tells the owner.
    Get,
    Add(Line),
    Replace {
        lines: Vec<Line>,
    },
    Paid {
        result: Result<()>,
    },
}

#[derive(Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
struct Line {
    item: String,
}

impl<const INDEXES_A_MAP: bool> Entity for Order<INDEXES_A_MAP> {
    const NAME: &str = "Order";
    const INTERNAL: &[&str] = &["paid"];
    const QUERIES: &[&str] = &["get"];
    const VERSION: u32 = 2;
    const INDEXES: &[Index] = &[
        Index::plain(if INDEXES_A_MAP { "lines" } else { "owner" }),
        Index::plain("count"),
        Index::instant("placed"),
    ];
    type Call = Call;

    fn handle(&mut self, _: &mut Context<Self>, call: Call) -> Result<Reply> {
        if let Call::Paid { result } = call {
            result?;
        }
        reply(&self.owner)
    }

    fn upgrade(state: &mut Map<String, Value>, _: u32) -> Result<()> {
        let owner = state.remove("user").unwrap_or_default();
        state.insert("owner".to_owned(), owner);
        Ok(())
    }
}

fn start() -> (Worker, Manifest) {
    if env::var_os("CHATROOM_WORKER").is_some() {
        let app = App::new().entity::<Order>().schemas::<Order>();
        app.entity::<Game>().run();
    }
    let mut worker = Worker::spawn("manifest::types_are_described", "serve");
    let manifest = Manifest::parse(&worker.receive()["manifest|".len()..]).unwrap();
    assert_eq!(worker.receive(), "hello|1|Game|Order");
    (worker, manifest)
}

#[test]
fn types_are_described() {
    let (worker, manifest) = start();
    let order = &manifest.types["Order"];
    assert_eq!(
        (order.upgrades_to, &order.maps[..]),
        (Some(2), &["lines".to_owned()][..])
    );
    let index = |field, collation, default: Value, kind: Value| json!({"field": field, "collation": collation, "default": default, "schema": {"type": kind}});
    let indexes = [
        index("owner", "plain", json!(""), json!("string")),
        index("count", "plain", Value::Null, json!(["integer", "null"])),
        index("placed", "instant", Value::Null, json!(["string", "null"])),
    ];
    assert_eq!(json!(order.indexes), json!(indexes));
    assert_eq!(
        order.handlers.keys().collect::<Vec<_>>(),
        ["add", "get", "replace"]
    );
    let get = &order.handlers["get"];
    assert_eq!(
        (get.query, get.description.as_str()),
        (true, "Tells the owner.")
    );
    let add = json!(order.handlers["add"].arguments);
    assert_eq!(add["properties"], json!({"item": {"type": "string"}}));
    assert_eq!(add["additionalProperties"], false);
    let replace = json!(order.handlers["replace"].arguments);
    assert_eq!(
        replace["properties"]["lines"]["items"]["$ref"],
        "#/components/schemas/Line"
    );
    assert_eq!(manifest.schemas["Line"]["required"], json!(["item"]));
    let nothing = json!({"type": "object", "properties": {}, "additionalProperties": false});
    assert_eq!(
        manifest.types["Game"].handlers["Play"].arguments,
        Some(nothing)
    );
    assert!(manifest.tasks.is_empty() && !manifest.authorizes);
    worker.finish();
}

#[derive(Default, Serialize, Deserialize)]
struct Ticket {
    id: Uuid,
    parent: Option<Uuid>,
    #[serde(with = "uuid::serde::simple")]
    token: Uuid,
    status: Status,
    earlier: Earlier,
    channel: Channel,
    author: Option<Author>,
    age: Option<Adult>,
    #[serde(default, skip_serializing_if = "is_default")]
    stars: Stars,
    #[serde(default, skip_serializing_if = "is_default")]
    price: f64,
    #[serde(default, skip_serializing_if = "is_default")]
    title: String,
    #[serde(default, skip_serializing_if = "is_default")]
    is_urgent: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    votes: Option<u32>,
    #[serde(deserialize_with = "trusted_uuid")]
    batch: Uuid,
    #[serde(deserialize_with = "trusted_text")]
    note: Option<String>,
    weight: Option<Heavy>,
}

/// Held by the fields that panic, as a cache would be.
static LOCK: Mutex<()> = Mutex::new(());

fn trusted_uuid<'de, D: Deserializer<'de>>(input: D) -> std::result::Result<Uuid, D::Error> {
    let _held = LOCK.lock().unwrap();
    Ok(String::deserialize(input)?.parse().unwrap())
}

fn trusted_text<'de, D: Deserializer<'de>>(
    input: D,
) -> std::result::Result<Option<String>, D::Error> {
    let _held = LOCK.lock().unwrap();
    Ok(Option::deserialize(input).unwrap())
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Author {
    Id(Uuid),
    Name(String),
}

#[derive(Serialize, Deserialize)]
#[serde(try_from = "u8")]
struct Adult(u8);

impl TryFrom<u8> for Adult {
    type Error = &'static str;

    fn try_from(age: u8) -> std::result::Result<Self, Self::Error> {
        (age >= 18).then_some(Self(age)).ok_or("too young")
    }
}

#[derive(Serialize, Deserialize)]
#[serde(try_from = "f64")]
struct Heavy(f64);

impl TryFrom<f64> for Heavy {
    type Error = &'static str;

    fn try_from(weight: f64) -> std::result::Result<Self, Self::Error> {
        (weight >= 2.0).then_some(Self(weight)).ok_or("too light")
    }
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
enum Stars {
    #[serde(rename = "1")]
    One,
    #[default]
    #[serde(rename = "2")]
    Two,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Status {
    #[default]
    #[serde(alias = "new")]
    Open,
    Paid,
    Refunded(u32),
}

#[derive(Default, Serialize, Deserialize)]
struct Earlier(Option<Status>);

#[derive(Default, Serialize, Deserialize)]
enum Channel {
    Web,
    #[default]
    #[serde(other)]
    Unknown,
}

impl Entity for Ticket {
    const NAME: &str = "Ticket";
    const INDEXES: &[Index] = &[
        Index::plain("id"),
        Index::plain("parent"),
        Index::plain("token"),
        Index::plain("note"),
        Index::plain("status"),
        Index::plain("earlier"),
        Index::plain("channel"),
        Index::plain("author"),
        Index::plain("age"),
        Index::plain("stars"),
        Index::plain("price"),
        Index::plain("title"),
        Index::plain("is_urgent"),
        Index::plain("votes"),
        Index::plain("batch"),
        Index::plain("weight"),
    ];
    type Call = Call;

    fn handle(&mut self, _: &mut Context<Self>, _: Call) -> Result<Reply> {
        reply(())
    }
}

fn tickets() -> Manifest {
    if env::var_os("CHATROOM_WORKER").is_some() {
        App::new().entity::<Ticket>().run();
    }
    let test = "manifest::a_condition_is_read_as_a_value_of_its_field";
    let mut worker = Worker::spawn(test, "serve");
    let manifest = Manifest::parse(&worker.receive()["manifest|".len()..]).unwrap();
    assert_eq!(worker.receive(), "hello|1|Ticket");
    assert_eq!(worker.finish(), "");
    manifest
}

fn index<'a>(manifest: &'a Manifest, field: &str) -> &'a chatroom_manifest::Index {
    let mut indexes = manifest.types["Ticket"].indexes.iter();
    indexes.find(|index| index.field == field).unwrap()
}

#[test]
fn a_condition_is_read_as_a_value_of_its_field() {
    let manifest = tickets();
    let id = Uuid::max().to_string();
    let upper = id.to_uppercase();
    let statuses = "one of new, open, paid";
    for (field, text, expected) in [
        ("id", &*upper, Ok(json!(id))),
        ("parent", &upper, Ok(json!(id))),
        ("id", "5", Err("a UUID with hyphens")),
        ("token", "ab", Ok(json!("ab"))),
        ("author", "bob", Ok(json!("bob"))),
        ("status", "paid", Ok(json!("paid"))),
        // States that were stored before a rename have the alias.
        ("status", "new", Ok(json!("new"))),
        ("status", "Paid", Err(statuses)),
        ("earlier", "refunded", Err(statuses)),
        ("stars", "3", Err("one of 1, 2")),
        ("channel", "Fax", Ok(json!("Fax"))),
        ("age", "20", Ok(json!(20))),
        ("price", "0.5", Ok(json!(0.5))),
        ("weight", "2.5", Ok(json!(2.5))),
        // These fields panic on a value that they don't expect.
        ("batch", &upper, Ok(json!(id))),
        ("note", &upper, Ok(json!(upper))),
    ] {
        assert_eq!(
            Kind::of(index(&manifest, field), &manifest).read(text),
            expected.map(|json| json.to_string()).map_err(String::from),
            "{field}={text}"
        );
    }
}

#[test]
fn an_index_has_the_default_that_a_state_leaves_out() {
    let manifest = tickets();
    let fields = ["stars", "price", "title", "is_urgent", "votes"];
    let defaults = fields.map(|field| &index(&manifest, field).default);
    assert_eq!(json!(defaults), json!(["2", 0, "", false, null]));
}

#[test]
fn so_are_tasks_the_hook_and_the_names_of_arguments() {
    let mut worker = spawn_puppet("serve");
    let manifest = Manifest::parse(&worker.receive()["manifest|".len()..]).unwrap();
    assert!(manifest.authorizes);
    let work = json!({"attempts": 2, "timeout": 60_000, "backoff": 1_000, "concurrency": 3});
    assert_eq!(json!(manifest.tasks), json!({"work": work}));
    let arguments = json!(manifest.types["Puppet"].handlers["run"].arguments);
    assert_eq!(arguments["properties"], json!({"steps": {}}));
    assert_eq!(worker.receive(), "hello|1|Puppet");
    worker.finish();
}

#[test]
fn a_supervisor_that_takes_no_manifest_is_refused() {
    let mut command = rerun("cases::on_a_worker_of_chatroom_run");
    let log = Worker::spawn_command(command.env("CHATROOM_WORKER", "serve")).failure();
    assert_contains(log, "`chatroom` is too old for this application");
}

#[test]
fn an_upgrade_stores_an_older_state_and_a_query_does_not() {
    let (mut worker, _) = start();
    let mut ask = |call| {
        worker.ask(&format!(
            r#"task|1|Order|k|id|0|0|{call}|{{}}|{{"user":"ann"}}"#
        ))
    };
    assert_eq!(ask("query|get"), r#"done|1|return|ok|"ann""#);
    let state = r#"{"$version":2,"count":null,"owner":"ann","placed":null}"#;
    assert_eq!(
        ask("client|$upgrade"),
        format!("done|1|return|ok|null|state|{state}")
    );
    worker.finish();
}

#[test]
fn a_task_must_be_listed_and_no_call_ends_with_a_code_of_callbacks() {
    let (mut worker, _) = start();
    let answer = worker.ask("task|1|Game|k|id|0|0|client|Play|{}");
    assert_contains(
        answer,
        "failed|the application has no task sdk::tasks::Throw",
    );
    let answer = worker.ask("task|1|Order|k|id|0|0|callback|paid|{}||timeout|late");
    assert_eq!(answer, "done|1|return|failed|late");
    worker.finish();
}

#[test]
fn the_hook_can_read_a_public_call() {
    let mut request = Request::default();
    request.entity_type = "Order".to_owned();
    request.handler = "get".to_owned();
    assert_eq!(request.call::<Order>(), Some(Call::Get));
    request.handler = "paid".to_owned();
    request
        .arguments
        .insert("result".to_owned(), json!({"Ok": null}));
    assert_eq!(request.call::<Order>(), None);
}

#[test]
#[should_panic = "Order::INDEXES has \"lines\": expected a field that is null, a boolean"]
fn an_index_needs_a_field_with_a_plain_value() {
    let _ = App::new().entity::<Order<true>>();
}
