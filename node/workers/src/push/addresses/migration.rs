//! Creates the claims of push registrations that were made below feature level 2, when an address
//! had no claim and could belong to several users.

use chat::PushClaim;
use shard::read::query::{LocalShard, QueryError};
use tokio::task::yield_now;

use super::{PushAddresses, device_address};

/// Claims the address of each registration in `slot` that does not hold its claim. Of two
/// registrations of one address, the later one stays.
pub(super) async fn create_missing_claims(
    addresses: &PushAddresses,
    shard: &LocalShard,
    slot: u16,
) -> Result<(), QueryError> {
    for user in shard.push_users(slot)? {
        for (push, registration) in shard.push_registrations(&user)? {
            let Some(address) = device_address(&registration.target) else { continue };
            let holder = addresses.shards.push_claim(address).await?;
            if !holder.is_some_and(|holder| holder.user == user && holder.push == push) {
                let claim = PushClaim { user: user.clone(), push, at: registration.created_at };
                addresses.keep_latest(address, &claim).await?;
            }
        }
        yield_now().await;
    }
    Ok(())
}
