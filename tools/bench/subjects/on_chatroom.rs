//! The workloads of entities.py as entities in Rust. With `BENCH_NO_IO=1`, they declare that they
//! do no I/O.

use chatroom_entity::{App, Context, Entity, LazyMap, Reply, Result, reply};
use serde::{Deserialize, Serialize};

const ITEMS: u64 = 2000;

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

#[derive(Default, Serialize, Deserialize)]
struct Catalogue<const IO: bool> {
    items: LazyMap<String>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum CatalogueCall {
    Fill,
    Change { number: u64 },
    Get { number: u64 },
}

impl<const IO: bool> Entity for Catalogue<IO> {
    const NAME: &str = "Catalogue";
    const IO: bool = IO;
    const QUERIES: &[&str] = &["get"];
    type Call = CatalogueCall;

    fn handle(&mut self, _: &mut Context<Self>, call: CatalogueCall) -> Result<Reply> {
        let item = |number: u64| (number % ITEMS).to_string();
        match call {
            CatalogueCall::Fill => {
                for number in 0..ITEMS {
                    self.items.insert(&item(number), format!("{:64}", 0))?;
                }
                reply(())
            }
            CatalogueCall::Change { number } => {
                self.items.insert(&item(number), format!("{number:64}"))?;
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

fn run<const IO: bool>() {
    App::new()
        .entity::<Counter<IO>>()
        .entity::<Catalogue<IO>>()
        .entity::<Front<IO>>()
        .run()
}

fn main() {
    if std::env::var("BENCH_NO_IO").is_ok_and(|value| value == "1") {
        run::<false>();
    } else {
        run::<true>();
    }
}
