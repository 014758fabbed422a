//! An application that uses each feature of the Rust SDK, for test_rust.py. Given the address of
//! a server, it is its own client instead, and checks what comes of each. Under the name of
//! a version in purse.rs or billing.rs it is that application, which saves building another program.

mod billing;
mod purse;

use chatroom_entity::client::{self, Code, Comparison, Config, Entities, Ref};
use chatroom_entity::testing::{Random, Session, Workload};
use chatroom_entity::{
    Action, App, Context, Entity, Error, Index, LazyMap, Reply, Request, Result,
};
use chatroom_entity::{Schedule, Task, TaskContext, reply};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);
const TRACE_ID: &str = "0af7651916cd43dd8448eb211c80319c";
const SPAN: &str = "00f067aa0ba902b7";

#[derive(Default, Serialize, Deserialize)]
struct Film {
    owner: String,
    length: u32,
    frames: LazyMap<u32>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Call {
    Shoot { frames: u16 },
    Ending { frames: u8 },
    History,
    Render { is_endless: bool },
    Stop,
    Plan,
    Hang,
    Note { text: String },
    Tick { name: String },
    Ended { result: Result<String> },
}

impl Entity for Film {
    const NAME: &str = "Film";
    const INTERNAL: &[&str] = &["hang", "note", "tick", "ended"];
    const QUERIES: &[&str] = &["ending", "history"];
    const INDEXES: &[Index] = &[Index::plain("owner"), Index::plain("length")];
    type Call = Call;

    fn handle(&mut self, ctx: &mut Context<Self>, call: Call) -> Result<Reply> {
        let note = |text: &str| Call::Note { text: text.into() };
        let tick = |name: &str| Call::Tick { name: name.into() };
        match call {
            Call::Shoot { frames } => {
                ctx.caller().clone_into(&mut self.owner);
                for _ in 0..frames {
                    self.length += 1;
                    self.frames
                        .insert(&format!("{:06}", self.length), self.length)?;
                }
                return reply(self.length);
            }
            Call::Ending { frames } => {
                let last = self.frames.iter().rev().take(frames.into());
                let last = last.map(|item| Ok(item?.1)).collect::<Result<Vec<_>>>()?;
                return reply((self.frames.len()?, last));
            }
            Call::History => return reply(ctx.last_events::<String>(1)?),
            Call::Render { is_endless } => {
                ctx.set_traceparent(&format!("00-{TRACE_ID}-{SPAN}-01"));
                let render = ctx.start(Render { is_endless }).name("render");
                render.then(|result| Call::Ended { result });
            }
            Call::Stop => ctx.cancel("render"),
            Call::Plan => {
                ctx.at("date", ctx.date() + SECOND, note("date"));
                ctx.every("interval", SECOND, tick("interval"));
                ctx.every(
                    "cron",
                    Schedule::cron("* * * * * *", "Asia/Tokyo"),
                    tick("cron"),
                );
                ctx.send::<Self>(ctx.key(), note("send")).delay(SECOND);
                let hung = ctx.send::<Self>("hung", Call::Hang).timeout(SECOND);
                hung.then(|result| Call::Ended { result });
            }
            Call::Hang => {
                let _ = ctx.defer();
                ctx.after(SECOND * 3600, tick("end"));
            }
            Call::Note { text } => ctx.publish(text),
            Call::Tick { name } if name == "end" => ctx.delete(),
            Call::Tick { name } => {
                ctx.cancel(&name);
                ctx.publish(name);
            }
            Call::Ended { result } => {
                ctx.publish(result.unwrap_or_else(|error| format!("{:?}", error.kind())));
            }
        }
        reply(())
    }
}

#[derive(Serialize, Deserialize)]
struct Render {
    is_endless: bool,
}

impl Task for Render {
    const NAME: &str = "render";
    const BACKOFF: Duration = Duration::from_millis(10);
    type Output = String;

    fn run(self, task: &mut TaskContext<'_>) -> Result<String> {
        if task.attempt() == 1 {
            return Err(Error::failed("the first attempt always fails"));
        }
        task.emit("rendering")?;
        if self.is_endless {
            task.sleep(SECOND * 3600)?;
        }
        Ok([task.key(), task.caller(), task.traceparent()].join(" "))
    }
}

fn authorize(request: &Request) -> Result<String> {
    let user = request.cookie("user").ok_or(Error::refused("log in"))?;
    if request.action == Action::Find && request.conditions.get("owner") != Some(&user.into()) {
        return Err(Error::refused("find your own films"));
    }
    Ok(user.to_owned())
}

fn workload(workload: &mut Workload, random: &mut Random) {
    workload.set_caller(random.name());
    workload.generate::<Film>(random);
}

async fn director(client: &Session, random: &mut Random) -> Result<()> {
    let key = random.number(0..=u64::MAX).to_string();
    let client = client.with_caller(random.name());
    let length: u32 = client
        .call::<Film, _>(&key, Call::Shoot { frames: 3 })
        .await?;
    client.sleep(SECOND * 3600).await;
    let ending: (u32, [u32; 1]) = client
        .call::<Film, _>(&key, Call::Ending { frames: 1 })
        .await?;
    assert_eq!(ending, (length, [length]));
    Ok(())
}

fn main() -> Result<(), client::Error> {
    let program = std::env::args().next().unwrap_or_default();
    let name = program.rsplit('/').next().unwrap_or_default();
    purse::serve(name);
    billing::serve(name);
    let Some(address) = std::env::args().nth(1) else {
        App::new()
            .entity::<Film>()
            .task::<Render>()
            .authorize(authorize)
            .workload(workload)
            .session("director", director)
            .invariant("each frame is stored", |_, film: &Film| {
                assert_eq!(film.frames.len(), Ok(film.length.into()));
                assert!(film.length == 0 || !film.owner.is_empty());
            })
            .run()
    };
    let client = Entities::new(Config::new([address])?.timeout(SECOND * 90))
        .with_caller("ann")
        .with_traceparent(&format!("00-{TRACE_ID}-b7ad6b7169203331-01"));
    check_data(&client)?;
    check_work(&client.get("short"))
}

fn check_data(client: &Entities) -> Result<(), client::Error> {
    let long = client.get::<Film>("long");
    let id = long.start(None, Call::Shoot { frames: 2_000 })?;
    assert_eq!(long.result::<u32>(&id)?, 2_000);
    assert_eq!(long.try_result(&id)?, Some(2_000));
    let bob = client.with_caller("bob");
    let foreign = bob.get::<Film>("long").result::<u32>(&id);
    assert_eq!(foreign.unwrap_err().code, Code::Expired);
    let ending: (u64, Vec<u32>) = long.call(Call::Ending { frames: 99 })?;
    assert_eq!(ending, (2_000, (1_902..=2_000).rev().collect()));
    assert!(long.state()?.is_some_and(|film| film.frames.len().is_err()));

    client
        .get::<Film>("short")
        .call::<u32>(Call::Shoot { frames: 3 })?;
    bob.get::<Film>("other")
        .call::<u32>(Call::Shoot { frames: 5 })?;
    let keys: Result<Vec<_>, _> = client.keys::<Film>().collect();
    assert_eq!(keys?, ["long", "other", "short"]);
    let own = client
        .find::<Film>()
        .filter("owner", Comparison::Equal, "ann");
    let keys: Result<Vec<_>, _> = own.order_by("length").keys().collect();
    assert_eq!(keys?, ["short", "long"]);
    let longer = client.find::<Film>().filter("length", Comparison::Above, 3);
    let longest = longer.order_by("length").descending();
    let first = longest.page(1, None)?;
    assert_eq!(first.keys, ["long"]);
    assert_eq!(longest.page(1, first.next.as_deref())?.keys, ["other"]);
    Ok(())
}

fn check_work(film: &Ref<Film>) -> Result<(), client::Error> {
    let mut events = film.events::<String>(0).map(|event| event.unwrap().1);
    let mut next = || events.next().unwrap();
    film.call::<()>(Call::Render { is_endless: true })?;
    assert_eq!(next(), "rendering");
    film.call::<()>(Call::Stop)?;
    assert_eq!(next(), "Cancelled");
    film.call::<()>(Call::Render { is_endless: false })?;
    // An event and a result travel apart.
    let rendered = BTreeSet::from([next(), next()]);
    let result = format!("short ann 00-{TRACE_ID}-{SPAN}-01");
    assert_eq!(rendered, ["rendering".to_owned(), result].into());

    film.call::<()>(Call::Plan)?;
    let mut planned = [(); 5].map(|()| next());
    let history: Vec<(u64, String)> = film.call(Call::History)?;
    assert_eq!(history, [(film.last_event()?, planned[4].clone())]);
    planned.sort();
    assert_eq!(planned, ["Timeout", "cron", "date", "interval", "send"]);
    Ok(())
}
