//! Placeholders for faults that are not implemented. They are in the catalogue so that reports list
//! them as skipped.

use crate::cluster::{Cluster, HarnessError};
use crate::nemesis::schedule::{FaultImpact, FaultSpec};
use crate::nemesis::{Fault, FaultScope, InstalledFault, SkippedFault};
use crate::rng::SeededRng;

/// A fault that is always skipped.
#[derive(Debug)]
pub(in crate::nemesis) struct UnimplementedFault {
    pub(in crate::nemesis) name: &'static str,
    pub(in crate::nemesis) reason: &'static str,
}

impl Fault for UnimplementedFault {
    fn spec(&self) -> FaultSpec {
        FaultSpec { name: self.name, impact: FaultImpact::Exclusive, targets_leader: false }
    }

    fn install(
        &mut self,
        _: &mut Cluster,
        _: &mut SeededRng,
        _: &FaultScope,
    ) -> Result<InstalledFault, SkippedFault> {
        Err(SkippedFault::new(self.reason))
    }

    fn verify(&mut self, _: &mut Cluster) -> Result<String, String> {
        Err(self.reason.to_owned())
    }

    fn heal(&mut self, _: &mut Cluster) -> Result<(), HarnessError> {
        Ok(())
    }
}
