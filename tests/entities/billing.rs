//! The versions of a billing application, for test_verdicts.py.

use chatroom_entity::{App, Context, Entity, Error, LazyMap, Reply, Result, Value};
use chatroom_entity::{Task, TaskContext, json, reply};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Serves the version with this name, if there is one.
pub(crate) fn serve(name: &str) {
    match name {
        "billing" => run::<Line, false>(),
        "billing-renamed" => run::<Renamed<1>, false>(),
        "billing-upgraded" => run::<Renamed<2>, false>(),
        "billing-aliased" => run::<Aliased, false>(),
        "billing-broken" => run::<Line, true>(),
        _ => {}
    }
}

fn run<L: Item, const IS_BROKEN: bool>() {
    App::new()
        .entity::<Account<L, IS_BROKEN>>()
        .task::<Mail<IS_BROKEN>>()
        .invariant("upgraded", |_, account: &Account<L, IS_BROKEN>| {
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
struct Account<L: Item, const IS_BROKEN: bool> {
    months: u32,
    lines: LazyMap<L>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Call {
    Subscribe,
}

impl<L: Item, const IS_BROKEN: bool> Entity for Account<L, IS_BROKEN> {
    const NAME: &'static str = "Account";
    const ITEM_VERSIONS: &'static [(&'static str, u32)] = &[("lines", L::VERSION)];
    type Call = Call;

    fn handle(&mut self, ctx: &mut Context<Self>, Call::Subscribe: Call) -> Result<Reply> {
        self.months += 1;
        self.lines.insert(&self.months.to_string(), L::FEE)?;
        ctx.start(Mail::<IS_BROKEN> {})
            .delay(Duration::from_secs(3600));
        reply(())
    }

    fn upgrade_item(_: &str, line: &mut Value, _: u32) -> Result<()> {
        *line = json!({"amount": line["cents"]});
        Ok(())
    }
}

#[derive(Serialize, Deserialize)]
struct Mail<const IS_BROKEN: bool> {}

impl<const IS_BROKEN: bool> Task for Mail<IS_BROKEN> {
    const NAME: &'static str = "mail";
    type Output = ();

    fn run(self, _: &mut TaskContext<'_>) -> Result<()> {
        if IS_BROKEN {
            return Err(Error::failed("no such template"));
        }
        Ok(())
    }
}
