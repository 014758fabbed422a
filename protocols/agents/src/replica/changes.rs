//! What a replica does to carry out its group's [orders](crate::settings::Orders): the leader changes the
//! voters and sends buckets.

use super::{Here, Log, RESEND, Replica, ToReplica, Wishes, send};
use crate::codec::PIECE;
use crate::keys::hash;
use crate::letter::{Entry, Part, Party};
use crate::parcel::{Content, Parcel};
use crate::state::ALL;
use crate::table::Stage;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use chatroom_consensus::{ALPHA, Attempt, Change, Members, Message};
use chatroom_machine::Instant;

/// How many pieces may be on their way to a group before one that was sent already waits for its turn. Every
/// new leader and table has all of them repeated, and a narrow link would carry little but these copies.
const MAX_REPEATED: usize = 64;

/// What a leader knows of its orders besides the state.
#[derive(Debug, Default)]
pub(super) struct Duties {
    /// The frontier that new voters must reach, after the version of the orders.
    mark: Option<(u64, u64)>,
    /// By bucket and the number of its move.
    sending: BTreeMap<(u16, u64), Sending>,
    sent: Attempt,
    /// Whether this leader has proposed to take the [orphans](Replica::orphans).
    has_claimed: bool,
}

#[derive(Debug, Default)]
struct Sending {
    /// How many bytes have arrived.
    arrived: u64,
    /// Whether the next piece is on its way.
    is_sent: bool,
    /// Whether it was sent before.
    is_repeated: bool,
}

impl Duties {
    /// Has the next piece of every bucket sent again.
    pub(super) fn send_again(&mut self) {
        for it in self.sending.values_mut() {
            it.is_repeated |= core::mem::take(&mut it.is_sent);
        }
    }
}

impl Replica {
    /// Returns whether the voters are those of the orders.
    pub(super) fn has_its_voters(&self) -> bool {
        let (Log::Decided(consensus), orders) = (&self.log, &self.state.orders) else {
            return true;
        };
        let memberships = consensus.group().memberships();
        // A change that an earlier leader proposed by earlier orders may still be decided, and bring back
        // a replica that is deleted by then. Any change after these orders makes it void.
        let is_final =
            !orders.drops_replicas || memberships.since() > self.state.ordered_at + ALPHA;
        let are_wanted = memberships.latest().ids().eq(orders.voters.iter().copied());
        !self.state.has_begun() || are_wanted && is_final && memberships.since() <= self.next
    }

    /// Returns whether it has what the table waits for.
    pub(crate) fn is_done(&self, here: Here<'_>) -> bool {
        let (scope, state) = (here.scope, &self.state);
        let has_obeyed = || {
            state.orders.version == scope.group.version
                && here.chain.map_or_else(
                    || self.has_its_voters(),
                    |it| it.is_within(&scope.group.voters),
                )
                && state.has_its_buckets(scope)
                && self.has_absorbed_orders()
        };
        state.has_begun()
            && self.orphans(here).next().is_none()
            && (scope.directory.table.stage == Stage::Preparing || has_obeyed())
    }

    /// Returns the buckets of a lost shard that this group [replaces](crate::Table::reset), and has yet to take.
    fn orphans(&self, here: Here<'_>) -> impl Iterator<Item = u16> {
        let scope = here.scope;
        // Any other group without buckets is spare, or has got them by a move.
        let is_reset = scope.group.buckets.is_empty() && scope.group.founders > 0;
        let homes = (0..).zip(&scope.listed.homes).take_while(move |_| is_reset);
        let own = homes.filter(move |(_, home)| u32::from(**home) == scope.shard);
        own.map(|(bucket, _)| bucket)
            .filter(|bucket| self.state.moves.count(*bucket) == 0)
    }

    /// Proposes to take each orphan as an empty bucket.
    fn claim_orphans(&mut self, here: Here<'_>, wishes: &mut Wishes) {
        if !self.state.has_begun() || core::mem::replace(&mut self.duties.has_claimed, true) {
            return;
        }
        let group = here.scope.group;
        for bucket in self.orphans(here) {
            let mut entry = Vec::new();
            Entry::Part(Part {
                from: group.id,
                bucket,
                // Higher than the number of any earlier move, since each took a version of the table.
                count: group.since(here.server).unwrap_or_default(),
                version: 0,
                sum: hash(&[]),
                length: 0,
                at: 0,
                bytes: &[],
            })
            .write(&mut entry);
            let (to, content) = (Party::Group(group.id), Content::Letter(entry));
            wishes.parcels.push(Parcel { to, content });
        }
    }

    /// Returns whether it can take the next step into its chain.
    pub(crate) fn has_caught_up(&self, here: Here<'_>) -> bool {
        // The head proposes orders of this version after everything that earlier members may have decided.
        self.state.has_begun()
            && self.state.orders.version >= here.scope.group.version
            // Under load a changed handler diverges again at once. Its replica still stores every value.
            && (self.has_absorbed_orders() || self.awaits_deploy(here.scope.group))
    }

    /// Returns whether nothing depends any more on what preceded its orders: those clients are answered, and
    /// no replay needs an earlier type.
    fn has_absorbed_orders(&self) -> bool {
        self.stopped().is_none()
            && self.state.has_confirmed_orders()
            && self.checkpointed >= self.checkpoint_due
    }

    /// Proposes the voters of the orders, once the new ones have caught up: so the group is no slower with
    /// them.
    pub(super) fn change_voters(&mut self, here: Here<'_>, wishes: &mut Wishes) {
        if !self.leads() || self.has_its_voters() {
            return;
        }
        let (Log::Decided(consensus), orders) = (&mut self.log, &self.state.orders) else {
            return;
        };
        let (group, own) = (consensus.group(), here.own());
        let (after, latest) = (group.memberships().since(), group.memberships().latest());
        // First they get the state, then what was decided meanwhile.
        let mark = self
            .duties
            .mark
            .filter(|(version, _)| *version == orders.version);
        let frontier = mark.map_or(self.state.ordered_at + 1, |(_, frontier)| frontier);
        let (mut members, mut ready) = (Members::default(), 0);
        for &seat in &orders.voters {
            let Some(peer) = group.peers().get(seat as usize) else {
                return;
            };
            let disk = group.disk_of(seat);
            let has_caught_up = seat == own || disk != 0 && peer.status.frontier >= frontier;
            if !has_caught_up {
                // The answer says how far it is, which it may only have told an earlier leader.
                send(
                    here,
                    seat,
                    &ToReplica::Consensus(Message::Learn(self.next)),
                    wishes,
                );
            }
            let Some(known) = latest.disk(seat).or(has_caught_up.then_some(disk)) else {
                return;
            };
            members.insert(seat, known);
            ready += usize::from(has_caught_up && known == disk);
        }
        if ready <= orders.voters.len() / 2 {
            return;
        }
        match mark {
            None => self.duties.mark = Some((orders.version, consensus.frontier())),
            Some(_) => consensus.propose_change(Change { after, members }),
        }
    }

    /// Sends the next piece of each bucket that leaves, unless it is on its way.
    pub(super) fn send_buckets(&mut self, here: Here<'_>, wishes: &mut Wishes) {
        self.claim_orphans(here, wishes);
        if self
            .state
            .audit
            .unconfirmed
            .iter()
            .any(|batch| batch.gives_bucket)
        {
            return;
        }
        let (moves, duties) = (&self.state.moves, &mut self.duties);
        if duties.sending.is_empty() {
            duties.sent = Attempt::first(here.now);
            if moves.leaving.is_empty() {
                return;
            }
        } else if duties.sent.is_late(here.now, RESEND) {
            duties.sent.repeat(here.now);
            duties.send_again();
        }
        let is_leaving = |(bucket, count): &(u16, u64)| {
            moves.leaving.contains_key(bucket) && moves.count(*bucket) == *count
        };
        duties.sending.retain(|key, _| is_leaving(key));
        let mut on_their_way: BTreeMap<_, usize> = BTreeMap::new();
        for ((bucket, _), sending) in &duties.sending {
            *on_their_way.entry(moves.leaving[bucket].to).or_default() +=
                usize::from(sending.is_sent);
        }
        for (&bucket, leaving) in &moves.leaving {
            let count = moves.count(bucket);
            let sending = duties.sending.entry((bucket, count)).or_default();
            let on_their_way = on_their_way.entry(leaving.to).or_default();
            let waits = sending.is_repeated && *on_their_way >= MAX_REPEATED;
            if sending.arrived == ALL || sending.is_sent || waits {
                continue;
            }
            sending.is_sent = true;
            *on_their_way += 1;
            let rest = leaving
                .bytes
                .get(sending.arrived as usize..)
                .unwrap_or_default();
            let mut entry = Vec::new();
            Entry::Part(Part {
                from: here.scope.group.id,
                bucket,
                count,
                version: leaving.version,
                sum: leaving.sum,
                length: leaving.bytes.len() as u64,
                at: sending.arrived,
                bytes: &rest[..rest.len().min(PIECE)],
            })
            .write(&mut entry);
            let (to, content) = (Party::Group(leaving.to), Content::Letter(entry));
            wishes.parcels.push(Parcel { to, content });
        }
    }

    /// Notes how much of a bucket has arrived, in the move with this number.
    pub(crate) fn handle_arrived(
        &mut self,
        now: Instant,
        (bucket, count): (u16, u64),
        arrived: u64,
    ) {
        let sending = self.duties.sending.get_mut(&(bucket, count));
        let Some(sending) = sending.filter(|it| it.arrived != arrived && it.arrived != ALL) else {
            return;
        };
        *sending = Sending {
            arrived,
            ..Sending::default()
        };
        self.duties.sent = Attempt::first(now);
        if arrived == ALL {
            let mut entry = Vec::new();
            Entry::Gave(bucket, count).write(&mut entry);
            self.proposals.push(entry);
        }
    }

    /// Goes on with a bucket that this leader's group has taken.
    pub(super) fn adopt(&mut self, here: Here<'_>, bucket: u16, wishes: &mut Wishes) {
        // It may have been here before.
        self.proposals.forget(bucket);
        self.sent.retain(|(of, _), _| *of != bucket);
        let streams = self.state.buckets.get(&bucket).into_iter();
        let parties = streams.flat_map(|it| it.outbox.keys());
        self.touched.extend(parties.map(|party| (bucket, *party)));
        let held = (bucket, self.state.moves.count(bucket));
        wishes.taken.entry(here.group).or_default().push(held);
    }
}
