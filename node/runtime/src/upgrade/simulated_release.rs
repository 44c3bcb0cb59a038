//! Simulates the next release, so that rolling upgrades can be tested before one exists.
//!
//! When enabled, this build supports one more feature level and, once the cluster reaches that
//! level, writes log commands that a normal build cannot decode. Compiled only into debug and
//! `planted` builds, and enabled by the environment variable `SYNOD_REHEARSE_NEXT`.

#[cfg(any(debug_assertions, feature = "planted"))]
mod next {
    use std::sync::OnceLock;

    use cluster_config::FeatureLevel;

    /// Enables the simulation. The value `early` simulates a faulty release that writes new
    /// commands before the level is raised.
    pub const ENV_VAR: &str = "SYNOD_REHEARSE_NEXT";
    /// A shard log command that this release does not know: an empty field 1007 of `log.Command`.
    pub const FUTURE_COMMAND: &[u8] = &[0xfa, 0x3e, 0x00];

    /// Returns the next release's feature level, if this process simulates that release.
    pub fn level() -> Option<FeatureLevel> {
        static ENABLED: OnceLock<bool> = OnceLock::new();
        let enabled = *ENABLED.get_or_init(|| std::env::var_os(ENV_VAR).is_some());
        enabled.then_some(FeatureLevel(FeatureLevel::MAX.0 + 1))
    }

    /// Returns whether the simulation is enabled and `command` is its no-op command.
    pub fn is_simulated_command(command: &[u8]) -> bool {
        level().is_some() && command == FUTURE_COMMAND
    }

    #[cfg(test)]
    mod tests {
        use super::*;

        #[test]
        fn future_command_is_undecodable_in_this_release() {
            assert!(!is_simulated_command(FUTURE_COMMAND), "the simulation is not enabled");
            assert!(proto::decode_command(FUTURE_COMMAND).is_err());
        }
    }
}

#[cfg(not(any(debug_assertions, feature = "planted")))]
mod next {
    use cluster_config::FeatureLevel;

    /// Returns `None`: a shipped build simulates no release.
    pub const fn level() -> Option<FeatureLevel> {
        None
    }

    /// Returns false: a shipped build knows no simulated command.
    pub const fn is_simulated_command(_command: &[u8]) -> bool {
        false
    }
}

#[cfg(any(debug_assertions, feature = "planted"))]
pub use next::{ENV_VAR, FUTURE_COMMAND};
pub use next::{is_simulated_command, level};
