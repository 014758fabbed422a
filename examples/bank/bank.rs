//! A bank whose transfers are sagas: withdraw, get an outside approval, then credit or refund.
//!
//! ```sh
//! cargo build -p chatroom-entity --example bank
//! chatroom run target/debug/examples/bank --http 127.0.0.1:8080
//! chatroom test target/debug/examples/bank
//! ```
//!
//! A transfer is posted to `$APPROVAL_URL` (plain HTTP), which approves it with the status 2xx or
//! declines it with 403. Without that variable, every transfer is approved. This program and
//! bank.py have the same states and calls, so either can take over from the other.

use chatroom_entity::testing::{Random, Workload, World};
use chatroom_entity::{App, Context, Entity, Error, Reply, Result, Service, Task, TaskContext};
use chatroom_entity::{Value, json, reply};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

const MAX_AMOUNT: i64 = 1_000_000_000;

fn main() {
    App::new()
        .entity::<Account>()
        .entity::<Transfer>()
        .task::<Order>()
        .schemas::<Account>()
        .schemas::<Transfer>()
        // The rest is for `chatroom test`.
        .workload(deposits_and_transfers)
        .mock(unreliable_approval)
        .invariant("no overdraft", |_, account: &Account| {
            assert!(account.balance >= 0)
        })
        .at_rest("money is conserved", money_is_conserved)
        .at_rest("done transfers are approved once", approved_once)
        .run()
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Account {
    pub(crate) balance: i64,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum AccountCall {
    Get,
    Deposit { amount: i64 },
    Withdraw { amount: i64 },
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Changed {
    pub(crate) change: i64,
    pub(crate) balance: i64,
}

impl Entity for Account {
    const NAME: &str = "Account";
    const INTERNAL: &[&str] = &["withdraw"];
    const QUERIES: &[&str] = &["get"];
    type Call = AccountCall;

    fn handle(&mut self, ctx: &mut Context<Self>, call: AccountCall) -> Result<Reply> {
        let change = match call {
            AccountCall::Get => return reply(self.balance),
            AccountCall::Deposit { amount } => checked(amount)?,
            AccountCall::Withdraw { amount } if amount <= self.balance => -amount,
            AccountCall::Withdraw { .. } => return Err(Error::refused("insufficient funds")),
        };
        self.balance += change;
        let balance = self.balance;
        ctx.publish(Changed { change, balance });
        reply(balance)
    }
}

/// The saga. Its key is the transfer's id.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Transfer {
    status: Status,
    #[serde(flatten)]
    order: Order,
    caller: String,
}

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Order {
    pub(crate) source: String,
    pub(crate) target: String,
    pub(crate) amount: i64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Status {
    #[default]
    New,
    Withdrawing,
    Refused,
    Approving,
    Done,
    Declined,
    #[serde(rename = "timed out")]
    TimedOut,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum TransferCall {
    Start(Order),
    Withdrawn { result: Result<i64> },
    Decided { result: Result<bool> },
    Paid { result: Result<i64> },
}

impl Entity for Transfer {
    const NAME: &str = "Transfer";
    const INTERNAL: &[&str] = &["withdrawn", "decided", "paid"];
    type Call = TransferCall;

    fn handle(&mut self, ctx: &mut Context<Self>, call: TransferCall) -> Result<Reply> {
        use TransferCall::{Decided, Paid, Start, Withdrawn};
        match call {
            Start(_) if self.status != Status::New => {
                return Err(Error::refused("this transfer id is already used"));
            }
            Start(order) => {
                check_account(&order.source)?;
                check_account(&order.target)?;
                let amount = checked(order.amount)?;
                ctx.send::<Account>(&order.source, AccountCall::Withdraw { amount })
                    .then(|result| Withdrawn { result });
                self.status = Status::Withdrawing;
                self.order = order;
                self.caller = ctx.defer();
            }
            Withdrawn { result: Err(error) } => {
                self.status = Status::Refused;
                ctx.refuse(&self.caller, error.reason());
            }
            Withdrawn { result: Ok(_) } => {
                self.status = Status::Approving;
                ctx.start(self.order.clone())
                    .then(|result| Decided { result });
            }
            Decided { result } => {
                self.status = match result {
                    Ok(true) => Status::Done,
                    Ok(false) => Status::Declined,
                    Err(_) => Status::TimedOut,
                };
                self.pay(ctx, Duration::ZERO);
            }
            Paid { result: Ok(_) } => ctx.reply(&self.caller, self.status),
            Paid { result: Err(_) } => self.pay(ctx, Duration::from_secs(1)),
        }
        reply(())
    }
}

impl Transfer {
    fn pay(&self, ctx: &mut Context<Self>, delay: Duration) {
        let Order { source, target, .. } = &self.order;
        let amount = self.order.amount;
        let is_done = self.status == Status::Done;
        let payee = if is_done { target } else { source };
        ctx.send::<Account>(payee, AccountCall::Deposit { amount })
            .delay(delay)
            .then(|result| TransferCall::Paid { result });
    }
}

/// Gets the outside approval of an order.
impl Task for Order {
    const NAME: &str = "approve";
    const ATTEMPTS: u32 = 4;
    const TIMEOUT: Duration = Duration::from_secs(5);
    const BACKOFF: Duration = Duration::from_millis(500);
    type Output = bool;

    fn run(self, task: &mut TaskContext) -> Result<bool> {
        let mut body = json!(self);
        body["transfer"] = task.key().into();
        let idempotency_key = task.id().to_owned();
        task.call(Approve {
            idempotency_key,
            body,
        })
    }
}

struct Approve {
    idempotency_key: String,
    body: Value,
}

impl Service for Approve {
    type Response = bool;

    fn call(self) -> Result<bool> {
        let url = std::env::var("APPROVAL_URL").unwrap_or_default();
        if url.is_empty() {
            return Ok(true);
        }
        let request = minreq::post(url)
            .with_header("Content-Type", "application/json")
            .with_header("Idempotency-Key", self.idempotency_key)
            .with_body(self.body.to_string())
            .with_timeout(4);
        match request.send()?.status_code {
            200..300 => Ok(true),
            403 => Ok(false),
            status => Err(Error::failed(format!("the approval has status {status}"))),
        }
    }
}

/// Refuses a name that can't be a key, before any money has moved.
fn check_account(key: &str) -> Result<()> {
    if !(1..=256).contains(&key.len()) || key.contains(char::is_control) {
        let reason = "account: expected 1 to 256 bytes without control characters";
        return Err(Error::refused(reason));
    }
    Ok(())
}

fn checked(amount: i64) -> Result<i64> {
    if !(1..=MAX_AMOUNT).contains(&amount) {
        let reason = format!("amount {amount}: expected 1 to {MAX_AMOUNT}");
        return Err(Error::refused(reason));
    }
    Ok(amount)
}

/// Gives each transfer its own id. Generated calls have only four keys, so most would be refused.
fn deposits_and_transfers(workload: &mut Workload, random: &mut Random) {
    workload.generate::<Account>(random);
    if random.chance(0.5) {
        let order = Order {
            source: random.name().to_owned(),
            target: random.name().to_owned(),
            amount: random.choose(&[1, 2, 5, 50]),
        };
        let id = format!("t{}", workload.count());
        workload.call::<Transfer>(&id, TransferCall::Start(order));
    }
}

/// Each request to the mocked service with its decision, by idempotency key.
type Decisions = BTreeMap<String, (Value, bool)>;

fn unreliable_approval(
    request: Approve,
    seen: &mut Decisions,
    random: &mut Random,
) -> Result<bool> {
    let decision = (request.body, random.chance(0.8));
    let (_, is_approved) = seen.entry(request.idempotency_key).or_insert(decision);
    if random.chance(0.3) {
        return Err(Error::failed("the response was lost"));
    }
    Ok(*is_approved)
}

fn money_is_conserved(world: &World) {
    let mut deposited = 0;
    for completed in world.calls::<Account>() {
        if let (AccountCall::Deposit { amount }, Ok(_)) = (completed.call, completed.result) {
            deposited += amount;
        }
    }
    let accounts = world.entities::<Account>();
    let held: i64 = accounts.values().map(|account| account.balance).sum();
    assert!(held == deposited, "{deposited} deposited, {held} held");
}

fn approved_once(world: &World) {
    for (id, transfer) in world.entities::<Transfer>() {
        let approvals = world
            .memory::<Decisions>()
            .values()
            .filter(|(body, is_approved)| body["transfer"] == id && *is_approved)
            .count();
        if transfer.status == Status::Done {
            assert!(approvals == 1, "{id} has {approvals} approvals");
        }
    }
}
