//! Claims a user or group id before it is created, so that ids differ in more than letter case.
//!
//! The claim and the creation commit in different shards. If the creation never happens, the same
//! spelling can be created at once, and another one after [`chat::NAME_CLAIM_LEASE_MS`].

use chat::{Outcome, UserId};
use proto::{Problem, ProblemCode};

use crate::read::history::resolve_name;
use crate::read::query::{Recency, Shards};
use crate::routing::proposals::propose;

/// Proposes name claims.
pub struct NameRegistry {
    /// Reads and writes any shard.
    pub shards: Shards,
}

impl NameRegistry {
    /// Reserves all spellings of `name` for this one. Whether this spelling itself is free is
    /// decided when it is created.
    ///
    /// # Errors
    /// [`ProblemCode::NameTaken`] if another spelling is in use, or a routing or storage failure.
    pub async fn claim(&self, name: &UserId) -> Result<(), Problem> {
        let taken = || {
            let detail = "a user or group has this id in another letter case; choose another id";
            Problem::new(ProblemCode::NameTaken, detail)
        };
        let lowercase = name.to_lowercase();
        // Generated group ids have no claim.
        if lowercase != *name && self.exists(&lowercase).await? {
            return Err(taken());
        }
        // The shard checks the holder again, so a stale read can at worst miss an abandoned claim.
        let claim = self.shards.name_claim(&lowercase).await?;
        let other = claim.map(|claim| claim.name).filter(|holder| holder != name);
        if let Some(other) = &other
            && self.exists(other).await?
        {
            return Err(taken());
        }
        let command = proto::Command::ClaimName { name: name.clone(), unused: other };
        match propose(self.shards.router(), lowercase.slot(), command.encode()).await?.outcome {
            Outcome::Accepted(_) => Ok(()),
            _ => Err(taken()),
        }
    }

    /// Keeps people from choosing another spelling of an id that the application is about to use.
    /// The application's ids are case-sensitive, so another spelling may exist already.
    ///
    /// # Errors
    /// A routing or storage failure.
    pub async fn reserve(&self, name: &UserId) -> Result<(), Problem> {
        if UserId::parse_chosen(name.as_str()).is_err() {
            return Ok(());
        }
        match self.claim(name).await {
            Err(problem) if problem.code == ProblemCode::NameTaken => Ok(()),
            result => result,
        }
    }

    /// Returns whether a user or group has exactly this id. `false` is linearizable.
    async fn exists(&self, name: &UserId) -> Result<bool, Problem> {
        Ok(resolve_name(&self.shards, name, Recency::Linearizable).await?.is_some())
    }
}
