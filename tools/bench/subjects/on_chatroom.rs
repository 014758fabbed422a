//! The workloads of entities.py as entities in Rust. With `BENCH_NO_IO=1`, they declare that they
//! do no I/O. `BENCH_VARIANT` may be `hook`.

use chatroom_entity::{App, Context, Entity, Error, LazyMap, Reply, Request, Result, reply};
use serde::{Deserialize, Serialize};

const ITEMS: u64 = 2000;
const LINES: u64 = 20;
const TITLE: &str = "Darjeeling, first flush, loose leaves, 250 g";

#[derive(Default, Serialize, Deserialize)]
struct Counter<const IO: bool> {
    count: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum CounterCall {
    Add { by: u64 },
    Get,
}

impl<const IO: bool> Entity for Counter<IO> {
    const NAME: &str = "Counter";
    const IO: bool = IO;
    const QUERIES: &[&str] = &["get"];
    type Call = CounterCall;

    fn handle(&mut self, _: &mut Context<Self>, call: CounterCall) -> Result<Reply> {
        if let CounterCall::Add { by } = call {
            self.count += by;
        }
        reply(self.count)
    }
}

#[derive(Serialize, Deserialize)]
struct Line {
    article: String,
    title: String,
    count: u64,
    price: f64,
}

#[derive(Default, Serialize, Deserialize)]
struct Cart<const IO: bool> {
    lines: Vec<Line>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum CartCall {
    Fill,
    Add { by: u64 },
    Get,
}

impl<const IO: bool> Entity for Cart<IO> {
    const NAME: &str = "Cart";
    const IO: bool = IO;
    const QUERIES: &[&str] = &["get"];
    type Call = CartCall;

    fn handle(&mut self, _: &mut Context<Self>, call: CartCall) -> Result<Reply> {
        match call {
            CartCall::Fill => self.lines.extend((0..LINES).map(|line| Line {
                article: format!("tea-{line:04}"),
                title: TITLE.to_owned(),
                count: 1,
                price: 2.5,
            })),
            CartCall::Add { by } => self.lines[0].count += by,
            CartCall::Get => {}
        }
        reply(self.lines.first().map(|line| line.count))
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Catalogue<const IO: bool> {
    items: LazyMap<String>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum CatalogueCall {
    Fill,
    Change { number: u64 },
    Update { number: u64 },
    Get { number: u64 },
}

impl<const IO: bool> Entity for Catalogue<IO> {
    const NAME: &str = "Catalogue";
    const IO: bool = IO;
    const QUERIES: &[&str] = &["get"];
    type Call = CatalogueCall;

    fn handle(&mut self, _: &mut Context<Self>, call: CatalogueCall) -> Result<Reply> {
        let item = |number: u64| format!("{:04}", number % ITEMS);
        match call {
            CatalogueCall::Fill => {
                for number in 0..ITEMS {
                    self.items.insert(&item(number), format!("{:64}", 1))?;
                }
                reply(())
            }
            CatalogueCall::Change { number } => {
                self.items.insert(&item(number), format!("{number:64}"))?;
                reply(())
            }
            CatalogueCall::Update { number } => {
                let key = item(number);
                let text = self.items.get(&key)?.unwrap_or_default();
                let Ok(count) = text.trim_start().parse::<u64>() else {
                    return Err(Error::refused("no such item"));
                };
                self.items.insert(&key, format!("{:64}", count + 1))?;
                reply(())
            }
            CatalogueCall::Get { number } => reply(self.items.get(&item(number))?),
        }
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Front<const IO: bool> {}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum FrontCall {
    Relay { by: u64 },
    Back { result: Result<u64>, caller: String },
}

impl<const IO: bool> Entity for Front<IO> {
    const NAME: &str = "Front";
    const IO: bool = IO;
    const INTERNAL: &[&str] = &["back"];
    type Call = FrontCall;

    fn handle(&mut self, ctx: &mut Context<Self>, call: FrontCall) -> Result<Reply> {
        match call {
            FrontCall::Relay { by } => {
                let key = ctx.key().to_owned();
                let caller = ctx.defer();
                ctx.send::<Counter<IO>>(&key, CounterCall::Add { by })
                    .then(|result| FrontCall::Back { result, caller });
            }
            FrontCall::Back { result, caller } => ctx.reply(&caller, result?),
        }
        reply(())
    }
}

fn authorize(request: &Request) -> Result<String> {
    match request.headers.get("authorization").map(String::as_str) {
        Some("Bearer tulip") => Ok("ann".to_owned()),
        _ => Err(Error::refused("please log in")),
    }
}

fn run<const IO: bool>() {
    let mut app = App::new()
        .entity::<Counter<IO>>()
        .entity::<Cart<IO>>()
        .entity::<Catalogue<IO>>()
        .entity::<Front<IO>>();
    if std::env::var("BENCH_VARIANT").is_ok_and(|value| value == "hook") {
        app = app.authorize(authorize);
    }
    app.run()
}

fn main() {
    if std::env::var("BENCH_NO_IO").is_ok_and(|value| value == "1") {
        run::<false>();
    } else {
        run::<true>();
    }
}
