//! What entities still do while their servers are low on disk space. As in a
//! [full shard](crate::entities::quota), a call is logged, and its result is checked. Work that was
//! accepted may use a reserve, and waits once that is gone.

use super::Server;
use super::request::EntityRequest;
use super::server::Shard;
use crate::agent::BucketAddress;
use crate::entities::quota::Claim;
use alloc::format;
use chatroom_entity_protocol::import::Part;
use chatroom_entity_protocol::{CallId, Code, Failure, Operation};
use chatroom_store::replica::budget::{Allowance, LOW_DISK};

/// Deleting entities frees neither of these.
const REMEDY: &str = "If kept results or events hold the space, lower `attrs.retention` or `attrs.history` \
                      with `chatroom grid apply`";
/// A call or a result of up to this many bytes may be a delete.
const SMALL: usize = 1 << 10;
/// While only deletes fit, a bucket admits a call if fewer than this many wait.
const FEW_CALLS: usize = 16;

/// Checks that the disks have room for a client's call.
pub(super) fn check_call(
    server: &impl Server,
    address: BucketAddress,
    request: &EntityRequest<'_>,
) -> Result<(), Failure> {
    let (Operation::Call(call) | Operation::Submit(call)) = request.operation else {
        return Ok(());
    };
    let Some(group) = server.group_of(address) else {
        return Ok(());
    };
    let allowance = server.allowance(group);
    if allowance == Allowance::UNLIMITED {
        return Ok(());
    }
    let entities = server.local_shard(address).map(|shard| shard.entities);
    if entities.is_some_and(|entities| entities.has_had(request.key, call)) {
        return Ok(());
    }
    let size = request.command.len();
    let backlog = server.backlog(address.agent);
    // A call is part of the state while it waits, and each server may admit as many as this one.
    let voters = server.directory().group(group).voters.len();
    let fits = Allowance::for_growth(voters * (backlog + size)) <= allowance;
    // The result of a call with an idempotency key is kept, whatever the call does.
    let is_kept = matches!(call.id, CallId::Idempotent(_));
    let may_delete = size <= SMALL
        && !is_kept
        && entities.is_none_or(|entities| entities.count_calls() < FEW_CALLS);
    // A submitted call could not be refused later.
    let is_submitted = matches!(request.operation, Operation::Submit(_));
    if fits || may_delete && !is_submitted && allowance >= Allowance::Deletes {
        return Ok(());
    }
    let is_short = allowance < Allowance::Overwrites || is_kept && allowance < Allowance::Reserve;
    if is_submitted || is_short && !server.is_short_lately() {
        return Err(Failure::new(Code::Full, format!("{LOW_DISK}. {REMEDY}")));
    }
    if is_short || backlog > server.high_water() / 4 {
        // The client tries again, when earlier calls may have left.
        return Err(Failure::new(Code::Unavailable, LOW_DISK));
    }
    Ok(())
}

/// Checks that the disks have room for a part of an import.
pub(super) fn check_import(
    server: &impl Server,
    request: &EntityRequest<'_>,
    part: Part<'_>,
) -> Result<(), Failure> {
    // A request that is not admitted fails when it is submitted.
    let Ok(address) = server.admit(request.agent, request.command.as_bytes()) else {
        return Ok(());
    };
    let Some(group) = server.group_of(address) else {
        return Ok(());
    };
    let shard = server.local_shard(address);
    let needed = if shard.is_none_or(|shard| shard.entities.grows(request.key, part)) {
        Allowance::for_growth(server.backlog(address.agent) + request.command.len())
    } else {
        Allowance::Overwrites
    };
    let room = server.check_room_for_import(group, needed);
    room.map_err(|why| Failure::new(Code::Full, why))
}

impl Shard<'_> {
    /// Returns whether the disks have room for `growth` without their reserve. The results that this
    /// server has logged in any shard, and that are not yet applied, cause `coming`.
    pub(super) fn fits_on_disks(&self, coming: usize, growth: usize) -> bool {
        // Each server leads other shards, and may have admitted as much as this one.
        Allowance::for_growth(self.voters * coming + growth) <= self.allowance
    }

    /// Checks that the disks have room for a result of `size` bytes for the oldest call of `key`.
    /// It causes `growth`, and `coming` is as in [`fits_on_disks`](Self::fits_on_disks).
    pub(super) fn check_disk_space(
        &self,
        key: &str,
        size: usize,
        growth: usize,
        coming: usize,
    ) -> Result<(), Claim> {
        let fits = match growth {
            1.. => self.fits_on_disks(coming, growth),
            0 if size > SMALL && !self.is_short_lately => self.allowance >= Allowance::Overwrites,
            0 => self.allowance >= Allowance::Deletes,
        };
        if fits {
            return Ok(());
        }
        // The allowance falls only as results reach the disks, so a burst could overrun the reserve.
        let has_reserve = self.allowance >= Allowance::Reserve && coming <= self.high_water;
        match self.entities.claim(key) {
            Claim::Submitted | Claim::Internal if has_reserve => Ok(()),
            claim @ (Claim::Waiting | Claim::Submitted | Claim::Internal) => Err(claim),
        }
    }
}
