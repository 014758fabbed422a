//! Calls a running bank, bank.rs or bank.py, through the typed client.
//!
//! ```sh
//! cargo run -p chatroom-entity --example bank-client -- 10000
//! ```
//!
//! Its calls have idempotency keys, so running it again moves no more money.

// In your own project, put the types in a library that the application and its clients share.
#[allow(dead_code)]
mod bank;

use bank::{Account, AccountCall, Changed, Order, Status, Transfer, TransferCall};
use chatroom_entity::client::{Code, Config, Entities, Error};
use std::time::Duration;

fn main() -> Result<(), Error> {
    let config = Config::new(std::env::args().skip(1))?;
    let bank = Entities::new(config.timeout(Duration::from_secs(60)));

    let ann = bank.get::<Account>("ann");
    let balance: i64 = ann.call_idempotent("salary", AccountCall::Deposit { amount: 100 })?;
    println!("salary: ann has {balance}");

    for (id, amount) in [("rent", 30), ("yacht", 1_000_000)] {
        let start = TransferCall::Start(Order {
            source: "ann".to_owned(),
            target: "bob".to_owned(),
            amount,
        });
        match bank
            .get::<Transfer>(id)
            .call_idempotent::<Status>("start", start)
        {
            Ok(status) => println!("{id}: {status:?}"),
            Err(error) if error.code == Code::Refused => println!("{id}: {}", error.message),
            Err(error) => return Err(error),
        }
    }

    let last = ann.last_event()?;
    for event in ann.events(0) {
        let (number, Changed { change, balance }) = event?;
        println!("event {number}: {change:+} makes {balance}");
        if number >= last {
            break;
        }
    }
    let balance: i64 = ann.call(AccountCall::Get)?;
    let bob = bank.get::<Account>("bob").state()?.unwrap_or_default();
    println!("ann has {balance}, bob has {}", bob.balance);
    Ok(())
}
