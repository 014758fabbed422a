//! Correlation ids, by which a trace follows a request from agent to agent.

use super::{Scope, bucket_address};
use crate::agent::{Address, BucketAddress, Origin, Output};
use crate::keys::hash;
use crate::log_rules::LogRules;
use crate::settings::Settings;
use alloc::vec;
use alloc::vec::Vec;

/// Returns the correlation id of a message between two key buckets.
fn mark(from: BucketAddress, to: BucketAddress, message: &[u8]) -> u64 {
    let mix = |state: u64, part: u64| (state ^ part).wrapping_mul(0x100_0000_01b3);
    let addresses = [from.agent, from.bucket.into(), to.agent, to.bucket.into()];
    addresses.into_iter().fold(hash(message), mix)
}

/// Returns the [correlation ids](crate::Observed::marks) of a handled message and of its outputs.
pub(super) fn marks(
    (scope, settings, bucket): (Scope<'_>, &Settings, u16),
    (sender, message): (&Address, &[u8]),
    outputs: &[Output],
) -> Vec<u64> {
    let own = bucket_address(scope, bucket);
    let mut marks = vec![match &sender.0 {
        Origin::Client { .. } => sender.mark(),
        Origin::Agent(from, _) => mark(*from, own, message),
        Origin::Timer => mark(own, own, message),
    }];
    for output in outputs {
        match output {
            Output::Answer(Address(Origin::Agent(to, _), _), text) => {
                marks.push(mark(own, *to, text))
            }
            Output::Answer(..) => {}
            Output::Send(route, body) => {
                let targets = settings
                    .routes
                    .get(scope.agent.kind.route_name(route))
                    .into_iter()
                    .flatten();
                let addresses =
                    targets.filter_map(|target| scope.receiver(LogRules::LATEST, target, body));
                marks.extend(addresses.map(|to| mark(own, to, body)));
            }
            Output::Wake(_, body) => marks.push(mark(own, own, body)),
        }
    }
    marks
}
