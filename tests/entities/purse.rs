//! Versions of an application whose deploys test_rust.py rehearses. Each passes a test of its own.

use chatroom_entity::testing::{Random, World};
use chatroom_entity::{App, Context, Entity, Map, Reply, Result, Service, Value, json, reply};
use serde::{Deserialize, Serialize};

/// Serves the version with this name, if there is one.
pub(crate) fn serve(version: &str) {
    match version {
        "euros" => run::<1, 1>(),
        "cents" => run::<100, 1>(),
        "upgraded-cents" => run::<100, 2>(),
        _ => {}
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Purse<const PER_EURO: u64, const VERSION: u32> {
    balance: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Call {
    Deposit { euros: u8 },
}

impl<const PER_EURO: u64, const VERSION: u32> Entity for Purse<PER_EURO, VERSION> {
    const NAME: &str = "Purse";
    const VERSION: u32 = VERSION;
    type Call = Call;

    fn handle(&mut self, ctx: &mut Context<Self>, Call::Deposit { euros }: Call) -> Result<Reply> {
        ctx.call(Receipt)?;
        self.balance += u64::from(euros) * PER_EURO;
        reply(())
    }

    fn upgrade(state: &mut Map<String, Value>, _: u32) -> Result<()> {
        state["balance"] = json!(state["balance"].as_u64().map(|euros| euros * PER_EURO));
        Ok(())
    }
}

struct Receipt;

impl Service for Receipt {
    type Response = ();

    fn call(self) -> Result<()> {
        Ok(())
    }
}

fn run<const PER_EURO: u64, const VERSION: u32>() -> ! {
    let deposits = |world: &World<'_>| {
        let calls = world.calls::<Purse<PER_EURO, VERSION>>().into_iter();
        let done = calls.filter(|done| done.result.is_ok());
        done.map(|done| match done.call {
            Call::Deposit { euros } => u64::from(euros),
        })
        .collect::<Vec<_>>()
    };
    App::new()
        .entity::<Purse<PER_EURO, VERSION>>()
        .mock(|Receipt, receipts: &mut usize, _: &mut Random| {
            *receipts += 1;
            Ok(())
        })
        .at_rest("each deposit has a receipt", move |world| {
            assert!(*world.memory::<usize>() >= deposits(world).len());
        })
        .at_rest("money is conserved", move |world| {
            let purses = world.entities::<Purse<PER_EURO, VERSION>>();
            let held: u64 = purses.values().map(|purse| purse.balance).sum();
            assert_eq!(held, deposits(world).iter().sum::<u64>() * PER_EURO);
        })
        .run()
}
