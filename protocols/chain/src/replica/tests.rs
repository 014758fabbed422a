//! Replicas under a test configuration manager, which removes replicas that are alive and whose
//! configurations arrive late or never.

use super::*;
use alloc::collections::VecDeque;
use alloc::vec;
use proptest::prelude::*;

struct World {
    replicas: Vec<Replica<u32>>,
    configurations: Vec<Configuration>,
    links: BTreeMap<(u32, u32), VecDeque<Message<u32>>>,
    /// The longest history that was stable anywhere.
    stable: Vec<u32>,
    updates: u32,
}

impl World {
    fn of_three() -> Self {
        let mut world = Self {
            replicas: vec![
                Replica::with_history(0, vec![]),
                Replica::new(1),
                Replica::new(2),
            ],
            configurations: vec![],
            links: BTreeMap::new(),
            stable: vec![],
            updates: 0,
        };
        world.decide(vec![2, 1, 0]);
        world.settle();
        world
    }

    fn members(&self) -> Vec<u32> {
        self.configurations
            .last()
            .expect("there is one")
            .members
            .clone()
    }

    fn decide(&mut self, members: Vec<u32>) {
        let number = self.configurations.len() as u64 + 1;
        self.configurations.push(Configuration { number, members });
    }

    /// Tells a replica the latest configuration but `age`, if it existed then.
    fn tell(&mut self, id: u32, age: usize) {
        let since = self
            .configurations
            .iter()
            .skip_while(|configuration| !configuration.members.contains(&id));
        let since: Vec<_> = since.collect();
        self.replicas[id as usize].configure(since[since.len().saturating_sub(1 + age)]);
    }

    fn append(&mut self, id: u32) -> bool {
        self.updates += 1;
        self.replicas[id as usize].append(self.updates).is_ok()
    }

    /// Delivers a message on one of the links that have any. Returns whether there was one.
    fn deliver(&mut self, choice: usize) -> bool {
        for (from, replica) in (0..).zip(&mut self.replicas) {
            while let Some((to, message)) = replica.poll() {
                self.links.entry((from, to)).or_default().push_back(message);
            }
            let shared = replica.stable().len().min(self.stable.len());
            assert_eq!(replica.stable()[..shared], self.stable[..shared]);
            self.stable.extend(&replica.stable()[shared..]);
        }
        self.links.retain(|_, link| !link.is_empty());
        let choice = choice % self.links.len().max(1);
        let Some((&(from, to), link)) = self.links.iter_mut().nth(choice) else {
            return false;
        };
        let message = link.pop_front().expect("it is not empty");
        assert_eq!(self.replicas[to as usize].receive(from, message), Ok(()));
        true
    }

    fn settle(&mut self) {
        self.members().into_iter().for_each(|id| self.tell(id, 0));
        while self.deliver(0) {}
    }

    fn step(&mut self, what: u8, choice: usize) {
        let mut members = self.members();
        let count = self.replicas.len();
        let one = (choice % count) as u32;
        let other = (choice / count % count) as u32;
        match what {
            0 => {
                members.retain(|id| *id != one);
                if members
                    .last()
                    .is_some_and(|id| self.replicas[*id as usize].is_complete())
                {
                    self.decide(members);
                }
            }
            1 => {
                self.replicas.push(Replica::new(count as u32));
                self.decide([vec![count as u32], members].concat());
            }
            2 => {
                for (from, to) in [(one, other), (other, one)] {
                    self.links.remove(&(from, to));
                    self.replicas[from as usize].relinked(to);
                }
            }
            3..16 => self.tell(one, choice / count % 2),
            16..24 => (0..count as u32).for_each(|id| _ = self.append(id)),
            _ => _ = self.deliver(choice),
        }
    }
}

#[test]
fn an_update_under_way_is_lost_only_with_the_head() {
    for (survivors, stable) in [([1, 0], vec![]), ([2, 0], vec![1]), ([2, 1], vec![1])] {
        let mut world = World::of_three();
        assert!(world.append(2));
        while world.replicas[2].poll().is_some() {}
        world.decide(survivors.to_vec());
        world.settle();
        for id in survivors {
            assert_eq!(
                world.replicas[id as usize].stable(),
                stable,
                "{survivors:?}"
            );
        }
    }
}

#[test]
fn a_replica_without_the_history_never_serves() {
    let mut world = World::of_three();
    world.replicas.push(Replica::new(3));
    world.decide(vec![3]);
    world.settle();
    assert!(!world.append(3) && !world.replicas[3].answers_queries());
}

#[test]
fn messages_that_skip_something_are_errors() {
    let mut middle = World::of_three().replicas.swap_remove(1);
    let length = 1;
    let stable = 1;
    for (from, body) in [
        (2, Body::Update(1, 7)),
        (2, Body::Fetch(1)),
        (0, Body::Copy(0, 7)),
        (0, Body::Ack { length, stable }),
    ] {
        let message = Message {
            configuration: 1,
            body,
        };
        assert_eq!(middle.receive(from, message), Err(OutOfOrder));
    }
    assert!(middle.history().is_empty());
}

proptest! {
    #[test]
    fn stable_updates_survive_every_change(steps in prop::collection::vec((0..64u8, 0..1000usize), 0..600)) {
        let mut world = World::of_three();
        for (what, choice) in steps {
            world.step(what, choice);
        }
        world.settle();
        prop_assert!(world.append(world.members()[0]));
        world.settle();
        prop_assert_eq!(world.stable.last(), Some(&world.updates));
        for id in world.members() {
            prop_assert_eq!(world.replicas[id as usize].stable(), &world.stable[..]);
        }
    }
}
