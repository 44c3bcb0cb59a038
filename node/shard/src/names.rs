//! Claims a user or group id before it is created, so that no two ids differ only in letter case.
//!
//! The claim and the creation commit in different shards, so an id may be claimed but never
//! created. Suppose that the claim on `Ann` is abandoned in this way. `Ann` itself can still be
//! created at once. An id that differs only in case, such as `ANN`, can be created after
//! [`chat::NAME_CLAIM_LEASE_MS`].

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
    /// Claims `name`, so that nobody can create an id that differs from it only in letter case.
    /// Whether `name` itself is free is decided later, when it is created.
    ///
    /// # Errors
    /// [`ProblemCode::NameTaken`] if another spelling is in use, or a routing or storage failure.
    pub async fn claim(&self, name: &UserId) -> Result<(), Problem> {
        let taken = || {
            let detail = "a user or group has this id in another letter case; choose another id";
            Problem::new(ProblemCode::NameTaken, detail)
        };
        let lowercase = name.to_lowercase();
        // Check directly whether the lowercase spelling exists. It could be a group id that the
        // server generated, and such ids are created without a claim.
        if lowercase != *name && self.exists(&lowercase).await? {
            return Err(taken());
        }
        // Read who holds the claim. This read may be stale, which is safe, because the shard checks
        // the holder again when it applies the command. At worst, this node fails to notice that a
        // claim was abandoned.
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

    /// Claims an id that the application is about to use, so that users cannot choose an id that
    /// differs from it only in letter case.
    ///
    /// The application's own ids are case-sensitive. So unlike `claim`, this does not fail if an id
    /// that differs only in case already exists.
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

    /// Returns whether a user or group has exactly this id. A result of `false` comes from a
    /// linearizable read.
    async fn exists(&self, name: &UserId) -> Result<bool, Problem> {
        Ok(resolve_name(&self.shards, name, Recency::Linearizable).await?.is_some())
    }
}
