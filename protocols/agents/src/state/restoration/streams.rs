//! Decides which message streams a restore loads, and fits them into the grid.
//!
//! An agent that is restored by itself gets only the streams between its own buckets, of which the
//! backup has both ends. It keeps the id that it has in this grid, because other agents may already
//! hold messages for that id.

use crate::agent::{Address, BucketAddress, Origin};
use crate::keys::mix;
use crate::message::{Endpoint, Mode, Position, Step};
use crate::state::{Bucket, Packed, Scope, State, bucket_address};
use alloc::format;
use alloc::vec::Vec;

impl Mode {
    /// Returns whether the streams between the agent with the id `agent` and `other` come from the
    /// backup. Those with servers never do: they carry the requests of the present clients.
    pub(super) const fn loads(self, agent: u64, other: Endpoint) -> bool {
        match other {
            Endpoint::Agent(other) => {
                !self.is_isolated || self.loads_own_streams && other.agent == agent
            }
            Endpoint::Server(_) | Endpoint::Group(_) => false,
        }
    }
}

impl Step<'_> {
    /// Returns the address in this grid of a bucket to or from which the backup has a stream, and
    /// moves that stream's `positions` into their new epochs.
    ///
    /// An agent that is restored by itself may have had another id, `saved`. Its grid may also
    /// still carry messages and acknowledgements of the streams that the backup has cut off.
    fn translate<'p>(
        self,
        scope: Scope<'_>,
        saved: u64,
        endpoint: Endpoint,
        positions: impl IntoIterator<Item = &'p mut Position>,
    ) -> Endpoint {
        match endpoint {
            Endpoint::Agent(address) if self.mode.is_isolated && address.agent == saved => {
                for position in positions {
                    position.epoch = mix(position.epoch, self.backup);
                }
                Endpoint::Agent(bucket_address(scope, address.bucket))
            }
            Endpoint::Agent(_) | Endpoint::Server(_) | Endpoint::Group(_) => endpoint,
        }
    }
}

impl Bucket {
    pub(in crate::state) fn retain_streams(&mut self, keeps: impl Fn(Endpoint) -> bool) {
        self.inbox.retain(|from, _| keeps(*from));
        self.outbox.retain(|to, _| keeps(*to));
    }

    /// Keeps the streams that `step` loads, under the addresses of this grid. `saved` is the
    /// agent's id in the backup.
    pub(super) fn select_streams(&mut self, scope: Scope<'_>, step: Step<'_>, saved: u64) {
        let former_ids: Vec<_> = self.former_ids().chain([saved]).collect();
        self.retain_streams(|other| step.mode.loads(saved, other));
        if !step.mode.loads_own_streams {
            return;
        }
        for (from, mut positions) in core::mem::take(&mut self.inbox) {
            let from = step.translate(scope, saved, from, &mut positions);
            self.inbox.insert(from, positions);
        }
        for (to, mut stream) in core::mem::take(&mut self.outbox) {
            let to = step.translate(scope, saved, to, [&mut stream.last]);
            self.outbox.insert(to, stream);
        }
        for agent in former_ids.into_iter().filter(|id| *id != scope.agent.id) {
            self.inbox.insert(former_id(agent), Vec::new());
        }
    }

    pub(crate) fn former_ids(&self) -> impl Iterator<Item = u64> {
        self.inbox
            .iter()
            .filter_map(|(from, positions)| match from {
                Endpoint::Agent(address) if positions.is_empty() => Some(address.agent),
                Endpoint::Agent(_) | Endpoint::Server(_) | Endpoint::Group(_) => None,
            })
    }
}

/// Returns the key under which an inbox records that its agent once had the id `agent`. Unlike the
/// entry of a sender, this one has no positions.
const fn former_id(agent: u64) -> Endpoint {
    Endpoint::Agent(BucketAddress { agent, bucket: 0 })
}

impl State {
    /// Corrects the address of a reply from `bucket`, whose state may have kept it since the agent
    /// had another id.
    pub(in crate::state) fn readdress(&self, scope: Scope<'_>, bucket: u16, to: &mut Address) {
        if let Origin::Agent(address, _) = &mut to.0
            && let Some(bucket) = self.buckets.get(&bucket)
            && let Some(positions) = bucket.inbox.get(&former_id(address.agent))
            && positions.is_empty()
        {
            address.agent = scope.agent.id;
        }
    }

    /// Moves a bucket's record of applied messages back to the last one that their sender remembers
    /// sending. Otherwise the bucket would drop that sender's next messages as duplicates.
    pub(super) fn rewind_inbox(
        &mut self,
        scope: Scope<'_>,
        saved: BucketAddress,
        step: Step<'_>,
        mut record: &[u8],
    ) -> Option<()> {
        let sender = Endpoint::Agent(BucketAddress::read(&mut record)?);
        let mut sent = Position::read(&mut record)?;
        if !step.mode.loads(saved.agent, sender) {
            return Some(());
        }
        let sender = step.translate(scope, saved.agent, sender, [&mut sent]);
        let known = self
            .buckets
            .get_mut(&saved.bucket)
            .and_then(|bucket| bucket.inbox.get_mut(&sender));
        for applied in known
            .into_iter()
            .flatten()
            .filter(|applied| applied.epoch == sent.epoch)
        {
            *applied = sent.min(*applied);
        }
        Some(())
    }

    /// Makes a restored bucket fail the callbacks that wait for a reply on a stream which is left
    /// out.
    pub(super) fn fail_cut_callbacks(&self, scope: Scope<'_>, mode: Mode, packed: &mut Packed) {
        if !mode.is_isolated || !self.rules.tracks_awaited_replies() {
            return;
        }
        let Some(extension) = packed.bucket.agent.extension() else {
            return;
        };
        let is_cut = |route: &str| {
            let mut targets = self.settings.routes.get(route).into_iter().flatten();
            !mode.loads_own_streams || !targets.any(|target| target.agent == scope.agent.id)
        };
        let cut = extension.awaited_routes().filter(|route| is_cut(route));
        let timers = cut.map(|route| {
            let cause = format!("this type was restored without its messages to and from {route}");
            (0, extension.abandoning_timer(route, &cause))
        });
        packed.timers.splice(..0, timers);
    }
}
