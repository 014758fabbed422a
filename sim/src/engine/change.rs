//! Applies a plan's changes to the simulation.

use super::{Flow, Run};
use crate::net::direction::DirectionState;
use crate::observer::{Ending, Event};
use crate::plan::{Change, Connects, Direction};

impl Run<'_> {
    /// Applies a change. A change that is impossible at this moment does nothing.
    pub(super) fn change(&mut self, change: &Change) -> Flow {
        if self.exceeds_outages(change) {
            return Ok(());
        }
        self.reporter
            .report(self.now, &self.machines, &Event::Change { change })?;
        if let Some(flood) = &mut self.flood {
            flood.change(change);
        }
        self.count_fault(change);
        match change {
            Change::Start(host) => self.start(host.index()),
            Change::Kill(host, mode) => self.end(host.index(), Ending::Killed(*mode)),
            Change::Pause(host) => self.pause(host.index()),
            Change::Resume(host) => self.resume(host.index()),
            Change::Stop(host) => self.stop(host.index()),
            Change::Jump(host, by) => {
                let now = self.now;
                self.set_clock(host.index(), |clock| clock.jump(now, by.as_micros()));
                Ok(())
            }
            Change::Drift(host, ppm) => {
                let now = self.now;
                self.set_clock(host.index(), |clock| clock.drift(now, *ppm));
                Ok(())
            }
            Change::ExhaustDescriptors(host, on) => self.exhaust_descriptors(host.index(), *on),
            Change::Resize(host, servers) => {
                self.hosts[host.index()].servers = *servers;
                self.report_servers(host.index())
            }
            Change::Cut(direction) => {
                self.set_direction(*direction, |state| state.cut = true);
                Ok(())
            }
            Change::Clog(direction) => {
                self.set_direction(*direction, |state| state.clogged = true);
                Ok(())
            }
            Change::Mend(direction) => {
                self.set_direction(*direction, |state| state.cut = false);
                self.unblock(Some(*direction), true);
                Ok(())
            }
            Change::Unclog(direction) => {
                self.set_direction(*direction, |state| state.clogged = false);
                self.unblock(Some(*direction), false);
                Ok(())
            }
            Change::Lag(direction, by) => {
                self.set_direction(*direction, |state| state.lag = by.as_micros());
                Ok(())
            }
            Change::Connects(direction, connects) => {
                self.set_direction(*direction, |state| state.connects = *connects);
                Ok(())
            }
            Change::Damage(direction, permille) => {
                self.set_direction(*direction, |state| state.damage = *permille);
                Ok(())
            }
            Change::Message(direction, fault) => {
                if let Some(faults) = &mut self.message_faults {
                    faults.add(*direction, *fault);
                }
                Ok(())
            }
            Change::Buffer(direction, bytes) => {
                self.set_direction(*direction, |state| state.buffer = *bytes);
                self.set_buffers();
                Ok(())
            }
            Change::Reset(direction) => {
                self.break_links(*direction, true);
                Ok(())
            }
            Change::HalfOpen(direction) => {
                self.break_links(*direction, false);
                Ok(())
            }
            Change::Disk(host, fault) => self.disk_fault(*host, *fault),
            Change::Heal => self.heal(),
            Change::Open(client, listener) => self.client_open(*client, *listener),
            Change::Say(client, bytes) => self.client_send(*client, bytes),
            Change::Finish(client) => self.client_finish(*client),
            Change::Leave(client) => self.client_leave(*client),
            Change::StopReading(client, stopped) => {
                self.client_stop_reading(*client, *stopped);
                Ok(())
            }
        }
    }

    fn set_direction(&mut self, direction: Direction, set: impl Fn(&mut DirectionState)) {
        let there = self.between(direction.from, direction.to);
        set(&mut self.directions[there]);
        if direction.both {
            let back = self.between(direction.to, direction.from);
            set(&mut self.directions[back]);
        }
    }

    /// Returns whether `side` sends in that direction.
    fn sends_in(&self, link: usize, side: usize, direction: Direction) -> bool {
        let link = &self.links[link];
        let from = link.host(side);
        let to = link.host(1 - side);
        let there = from == Some(direction.from) && to == Some(direction.to);
        let back = from == Some(direction.to) && to == Some(direction.from);
        link.used && (there || (direction.both && back))
    }

    /// Releases the traffic that was blocked in a direction, or in all of them. With `again` it is
    /// retransmitted, as after a cut.
    fn unblock(&mut self, direction: Option<Direction>, again: bool) {
        let links = match direction {
            Some(direction) => self.links_of(direction).to_vec(),
            None => (0..self.links.len()).collect(),
        };
        for link in links {
            for side in 0..2 {
                let meant = direction.map_or(self.links[link].used, |direction| {
                    self.sends_in(link, side, direction)
                });
                // Traffic to and from clients is never blocked.
                let between_hosts = self.direction(link, side).is_some();
                if !meant || !between_hosts || self.blocked(link, side) {
                    continue;
                }
                if again {
                    self.retransmit(link, side);
                } else {
                    self.arm(link, side);
                }
            }
        }
    }

    fn set_buffers(&mut self) {
        for link in 0..self.links.len() {
            for side in 0..2 {
                if !self.links[link].used {
                    continue;
                }
                let capacity = self.capacity(link, side);
                self.links[link].pipes[side].capacity = capacity;
                if self.links[link].pipes[side].room() > 0 {
                    self.notify_writer(link, side);
                }
            }
        }
    }

    /// Breaks all links between two hosts. The bytes in flight are lost from a random position on.
    fn break_links(&mut self, direction: Direction, notify_both: bool) {
        for link in self.links_of(direction).to_vec() {
            for side in 0..2 {
                let pipe = &mut self.links[link].pipes[side];
                if pipe.severed {
                    continue;
                }
                let choice = pipe.draw();
                pipe.truncate(self.now, choice);
                if notify_both || self.links[link].host(side) == Some(direction.to) {
                    self.plan_reset(link, side);
                }
            }
            for pipe in &mut self.links[link].pipes {
                pipe.severed = true;
            }
        }
    }

    fn exhaust_descriptors(&mut self, host: usize, on: bool) -> Flow {
        self.hosts[host].accept_failed = on;
        for listener in 0..self.hosts[host].listeners.len() {
            if !on && let Ok(listener) = u8::try_from(listener) {
                self.schedule_accept(host, chatroom_machine::ListenerId(listener));
            }
        }
        Ok(())
    }

    /// Ends all lasting faults of the network and the disks, clock drift and the lack of
    /// descriptors, and resumes paused hosts.
    fn heal(&mut self) -> Flow {
        self.net = self.plan.repaired_net().unwrap_or(self.net);
        for direction in &mut self.directions {
            direction.cut = false;
            direction.clogged = false;
            direction.connects = Connects::Work;
            direction.lag = 0;
            direction.damage = 0;
            direction.buffer = 0;
        }
        if let Some(faults) = &mut self.message_faults {
            faults.heal();
        }
        self.unblock(None, true);
        self.set_buffers();
        for host in 0..self.hosts.len() {
            let now = self.now;
            self.set_clock(host, |clock| clock.drift(now, 0));
            self.heal_disk(host)?;
            self.exhaust_descriptors(host, false)?;
            self.resume(host)?;
        }
        Ok(())
    }
}
