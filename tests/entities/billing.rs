//! The versions of a billing application, for test_verdicts.py.

use chatroom_entity::{App, Context, Entity, Error, LazyMap, Map, Reply, Result, Value};
use chatroom_entity::{Task, TaskContext, json, reply};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::time::Duration;

// The versions of the task.
const RIGHT: u8 = 0;
const BROKEN: u8 = 1;
const SLOW: u8 = 2;

/// Serves the version with this name, if there is one.
pub(crate) fn serve(name: &str) {
    match name {
        "billing" => run::<Line, RIGHT>(),
        "billing-renamed" => run::<Renamed<1>, RIGHT>(),
        "billing-upgraded" => run::<Renamed<2>, RIGHT>(),
        "billing-aliased" => run::<Aliased, RIGHT>(),
        "billing-broken" => run::<Line, BROKEN>(),
        "billing-slow" => run::<Line, SLOW>(),
        _ => {}
    }
}

fn run<L: Item, const MAIL: u8>() {
    App::new()
        .entity::<Account<L, MAIL>>()
        .task::<Mail<MAIL>>()
        .invariant("upgraded", |_, account: &Account<L, MAIL>| {
            for line in account.lines.iter().filter(|_| L::VERSION > 1) {
                assert_eq!(json!(line.unwrap().1), json!(L::FEE));
            }
        })
        .run()
}

trait Item: Default + Serialize + DeserializeOwned + 'static {
    const FEE: Self;
    const VERSION: u32 = 1;
}

#[derive(Default, Serialize, Deserialize)]
struct Line {
    cents: u32,
}

impl Item for Line {
    const FEE: Self = Self { cents: 900 };
}

#[derive(Default, Serialize, Deserialize)]
struct Renamed<const VERSION: u32> {
    #[serde(default)]
    amount: u32,
}

impl<const VERSION: u32> Item for Renamed<VERSION> {
    const VERSION: u32 = VERSION;
    const FEE: Self = Self { amount: 900 };
}

#[derive(Default, Serialize, Deserialize)]
struct Aliased {
    #[serde(alias = "cents")]
    amount: u32,
}

impl Item for Aliased {
    const FEE: Self = Self { amount: 900 };
}

#[derive(Default, Serialize, Deserialize)]
#[serde(bound = "")]
struct Account<L: Item, const MAIL: u8> {
    months: u32,
    unpaid: Vec<L>,
    lines: LazyMap<L>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Call {
    Subscribe,
}

impl<L: Item, const MAIL: u8> Entity for Account<L, MAIL> {
    const NAME: &'static str = "Account";
    const ITEM_VERSIONS: &'static [(&'static str, u32)] = &[("lines", L::VERSION)];
    const VERSION: u32 = L::VERSION;
    type Call = Call;

    fn handle(&mut self, ctx: &mut Context<Self>, Call::Subscribe: Call) -> Result<Reply> {
        self.months += 1;
        self.unpaid.push(L::FEE);
        self.lines.insert(&self.months.to_string(), L::FEE)?;
        ctx.start(Mail::<MAIL> {}).delay(Duration::from_secs(3600));
        reply(())
    }

    fn upgrade(state: &mut Map<String, Value>, version: u32) -> Result<()> {
        let mut unpaid = state["unpaid"].as_array_mut().into_iter().flatten();
        unpaid.try_for_each(|line| Self::upgrade_item("", line, version))
    }

    fn upgrade_item(_: &str, line: &mut Value, _: u32) -> Result<()> {
        *line = json!({"amount": line["cents"]});
        Ok(())
    }
}

#[derive(Serialize, Deserialize)]
struct Mail<const MAIL: u8> {}

impl<const MAIL: u8> Task for Mail<MAIL> {
    const NAME: &'static str = "mail";
    type Output = ();

    fn run(self, task: &mut TaskContext<'_>) -> Result<()> {
        match MAIL {
            BROKEN => Err(Error::failed("no such template")),
            SLOW => task.sleep(Self::TIMEOUT * 2),
            _ => task.sleep(Self::TIMEOUT / 2),
        }
    }
}
