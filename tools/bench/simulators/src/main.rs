//! Runs one workload on our simulator and on turmoil, for docs/reference/performance.md. Three
//! servers form a full mesh, and one message goes back and forth on each link for 300 seconds.

use chatroom_simulation::{CloseReason, Config, Conn, Context, Limits, NoEvent, Receipt};
use chatroom_simulation::{Protocol, Simulation};
use rustix::time::{ClockId, clock_gettime};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use turmoil::net::{TcpListener, TcpStream};

const MESSAGE: [u8; 32] = [b'x'; 32];
const RUNS: usize = 5;

static DELIVERED: AtomicU64 = AtomicU64::new(0);

struct Echo {
    id: u32,
}

impl Protocol for Echo {
    const WORD: &'static str = "echo";
    type Event = NoEvent;
    type Options = ();
    type Command<'a> = ();

    fn new(config: &Config) -> Self {
        Self { id: config.id }
    }

    fn longest_command(_: &Limits) -> usize {
        16
    }

    fn parse(_: &Limits, _: &str) -> Result<(), String> {
        Ok(())
    }

    fn command(&mut self, _: &mut Context<'_, NoEvent>, _: Conn, (): ()) {}

    fn peer_up(&mut self, cx: &mut Context<'_, NoEvent>, peer: u32) {
        if peer < self.id {
            cx.send(peer, &MESSAGE);
        }
    }

    fn message(
        &mut self,
        cx: &mut Context<'_, NoEvent>,
        peer: u32,
        _: Conn,
        body: &[u8],
    ) -> Result<Receipt, CloseReason> {
        DELIVERED.fetch_add(1, Relaxed);
        cx.send(peer, body);
        Ok(Receipt::Kept)
    }
}

fn on_chatroom() {
    Simulation::<Echo>::new(|_, _| "unused").assert_plan_passes(include_str!("echo.plan"));
}

async fn echo(mut link: TcpStream) -> std::io::Result<()> {
    let mut message = MESSAGE;
    loop {
        link.read_exact(&mut message).await?;
        DELIVERED.fetch_add(1, Relaxed);
        link.write_all(&message).await?;
    }
}

fn on_turmoil() {
    let latency = Duration::from_millis(1);
    let mut sim = turmoil::Builder::new()
        .min_message_latency(latency)
        .max_message_latency(latency)
        .build();
    for id in 0..3 {
        sim.host(format!("s{id}"), move || async move {
            let listener = TcpListener::bind(("0.0.0.0", 3000)).await?;
            for peer in 0..id {
                let mut link = TcpStream::connect((format!("s{peer}"), 3000)).await?;
                link.write_all(&MESSAGE).await?;
                tokio::task::spawn_local(echo(link));
            }
            loop {
                tokio::task::spawn_local(echo(listener.accept().await?.0));
            }
        });
    }
    while sim.elapsed() < Duration::from_secs(300) {
        sim.step().expect("no host fails");
    }
}

/// Returns the CPU time of one run, and the number of messages that it delivered.
fn measure(run: fn()) -> (Duration, u64) {
    let start = clock_gettime(ClockId::ProcessCPUTime);
    run();
    let time = clock_gettime(ClockId::ProcessCPUTime) - start;
    let time = time.try_into().expect("CPU time only grows");
    (time, DELIVERED.swap(0, Relaxed))
}

fn main() {
    let (ours, theirs): (Vec<_>, Vec<_>) = (0..RUNS)
        .map(|_| (measure(on_chatroom), measure(on_turmoil)))
        .unzip();
    println!("| simulator | messages | CPU time (s) |\n| --- | ---: | ---: |");
    for (name, mut runs) in [("Chatroom", ours), ("turmoil", theirs)] {
        runs.sort();
        let (time, messages) = runs[RUNS / 2];
        println!("| {name} | {messages} | {:.2} |", time.as_secs_f64());
    }
}
