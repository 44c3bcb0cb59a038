//! The checkers, one module per property. They run in near-linear time in the number of ops.

use crate::analysis::{Checker, Expectations, IndexedHistory};

mod asset_durability;
mod authz;
mod changes;
mod clock;
mod cluster;
mod delivery;
mod epoch;
mod exactly_once;
mod feed;
mod inbox;
mod liveness;
mod order;
mod prefix;
mod presence;
mod receipts;
mod secrecy;
mod session;

pub use secrecy::SecretScanner;

/// Returns every checker, configured with the time bounds in `expectations`.
pub fn all(expectations: &Expectations) -> Vec<Box<dyn Checker>> {
    vec![
        Box::new(authz::AuthzChecker),
        Box::new(changes::ChangesChecker),
        Box::new(clock::ClockChecker),
        Box::new(cluster::DigestChecker),
        Box::new(cluster::LeadersChecker),
        Box::new(cluster::PlacementChecker),
        Box::new(delivery::DeliveryChecker),
        Box::new(epoch::EpochChecker),
        Box::new(exactly_once::ExactlyOnceChecker),
        Box::new(feed::FeedChecker),
        Box::new(inbox::InboxChecker),
        Box::new(liveness::LivenessChecker { recovery_ns: expectations.recovery_ns }),
        Box::new(asset_durability::AssetDurabilityChecker),
        Box::new(order::OrderChecker),
        Box::new(prefix::PrefixChecker),
        Box::new(presence::PresenceChecker { stable_ns: expectations.presence_ns }),
        Box::new(receipts::ReceiptsChecker { stable_ns: expectations.presence_ns }),
        Box::new(crate::search::SearchChecker),
        Box::new(secrecy::SecrecyChecker),
        Box::new(session::SessionChecker),
    ]
}
