//! One call causes more work than small disks can hold, in many shards at once. That work must wait
//! before it fills the disks, however many shards share them.

use crate::grid::{Grid, HIGH_WATER, SHARDS};
use crate::message::Task;
use crate::network::{CLIENTS, Network, SUPERVISOR};
use crate::{DAY, MS, SECOND};
use chatroom_agents::{Composition, entity_type};
use chatroom_machine::{Duration, Instant};
use chatroom_sim::engine::Engine;
use chatroom_sim::names::{Client, Host};
use chatroom_sim::plan::{Change, Plan};

const HOSTS: u16 = 3;
const CAPACITY: u64 = 3_000_000;
const SENDS: usize = 200;
const STATE_SIZE: usize = 20_000;

/// A run with scripted supervisors and one client. Messages have `|` in place of tabs.
struct Run<'a> {
    engine: Engine<'a, Network>,
    replies: Vec<String>,
}

impl Run<'_> {
    fn send(&mut self, host: Host, number: u8, message: &str) {
        let client = Client { host, number };
        self.engine
            .observer()
            .send(client, message.replace('|', "\t"));
    }

    fn wait_a_second(&mut self) {
        for host in (0..HOSTS).map(Host) {
            self.send(host, SUPERVISOR, "work|w|4096|A");
        }
        for _ in 0..SECOND / MS {
            let changes = std::mem::take(&mut self.engine.observer().changes);
            for change in &changes {
                self.engine.apply(change);
            }
            self.engine
                .run_until(self.engine.now() + Duration::from_micros(MS));
            assert_eq!(self.engine.violation(), None);
            let received = std::mem::take(&mut self.engine.observer().received);
            for (client, message) in received {
                self.receive(client, message);
            }
        }
    }

    fn receive(&mut self, client: Client, message: String) {
        let Some(task) = Task::parse(&message) else {
            return self.replies.push(message);
        };
        let effects = match task.call.target.handler.as_str() {
            "fan" => {
                let send = |key| format!("send|A|k{key}|store|{{}}|||");
                (0..SENDS).map(send).collect::<String>() + "return|ok|0"
            }
            "store" => format!("state|\"{}\"|return|ok|0", "x".repeat(STATE_SIZE)),
            _ => "delete|return|ok|0".into(),
        };
        let report = format!("done|{}|{effects}", task.number);
        self.send(client.host, SUPERVISOR, &report);
    }

    /// Makes a call, and checks that it has succeeded some seconds later.
    fn call(&mut self, key: &str, handler: &str, seconds: u32) {
        let call = format!("call|{handler}|A|{key}|{handler}|{{}}|{handler}|1|1");
        self.send(Host(0), CLIENTS, &call);
        for _ in 0..seconds {
            self.wait_a_second();
            for host in (0..HOSTS).map(Host) {
                assert!(
                    !self.engine.disk(host).has_overflowed(),
                    "server {host} has filled its disk"
                );
            }
        }
        let success = format!("{handler}\tok\t0");
        assert!(self.replies.contains(&success), "{:?}", self.replies);
    }
}

fn fan_out(seed: u64, shards: u64) {
    let mut plan = Plan::new(seed, HOSTS, Instant::from_micros(DAY));
    HIGH_WATER.set(&mut plan, 48_000);
    SHARDS.set(&mut plan, shards);
    let grid = Grid::new(&plan, &Composition::default(), entity_type(), &["A".into()]).unwrap();
    let mut engine = Engine::new(&grid, &plan, Network::default()).without_hash();
    for host in (0..HOSTS).map(Host) {
        engine.disk(host).set_free_space(CAPACITY);
        engine.apply(&Change::Start(host));
    }
    engine.run_until(Instant::from_micros(3 * SECOND));
    let replies = Vec::new();
    let mut run = Run { engine, replies };
    run.call("source", "fan", 4);
    run.call("other", "delete", 3);
}

#[test]
fn accepted_work_in_many_shards_leaves_room_for_deletes() {
    for (seed, shards) in [(0, 4), (1, 64)] {
        fan_out(seed, shards);
    }
}
