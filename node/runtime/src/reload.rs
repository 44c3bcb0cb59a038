//! Reloads the config file of a running node.
//!
//! The log filter and the rate limits take effect immediately. Other changed keys are reported as
//! needing a restart. A reload is all or nothing: an invalid file changes nothing.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use parking_lot::Mutex;
use thiserror::Error;

use crate::config::{self, Config, ConfigError, LimitsConfig};

/// The config key of the log filter.
const LOG_FILTER_KEY: &str = "log.filter";
/// The prefix of all rate limit keys.
const LIMITS_PREFIX: &str = "limits.";

/// A callback that installs a new log filter. If the filter is invalid, it keeps the current one
/// and returns the reason.
pub type SetLogFilter = Box<dyn Fn(&str) -> Result<(), String> + Send + Sync>;
type SetLimits = Box<dyn Fn(&LimitsConfig) + Send + Sync>;

/// The result of a reload. It lists only keys, because values may be secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReloadReport {
    /// Changed keys that are now in effect.
    pub applied: Vec<String>,
    /// Changed keys that take effect at the next start.
    pub needs_restart: Vec<String>,
}

/// Why a reload was rejected.
#[derive(Debug, Error)]
pub enum ReloadError {
    /// The config file cannot be read or is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The log filter is invalid.
    #[error("{}: log.filter: {problem}", path.display())]
    LogFilter {
        /// The config file.
        path: PathBuf,
        /// What is wrong with the filter.
        problem: String,
    },
}

/// Reloads a node's config file and applies the settings that can change at runtime.
pub struct ConfigReloader {
    file: PathBuf,
    set_log_filter: SetLogFilter,
    set_limits: OnceLock<SetLimits>,
    /// The config in effect. It stays locked during a reload, which serializes concurrent reloads.
    current: Mutex<Config>,
}

impl ConfigReloader {
    /// Creates a reloader for a node that was started with `config`, loaded from `file`.
    #[must_use]
    pub fn new(file: &Path, config: &Config, set_log_filter: SetLogFilter) -> Self {
        let current = Mutex::new(config.clone());
        Self { file: file.to_owned(), set_log_filter, set_limits: OnceLock::new(), current }
    }

    /// Registers the callback that applies changed rate limits. Must be called only once.
    pub fn on_limits_change(&self, set: impl Fn(&LimitsConfig) + Send + Sync + 'static) {
        assert!(
            self.set_limits.set(Box::new(set)).is_ok(),
            "the limits callback is registered only once"
        );
    }

    /// Reloads the config file. Blocks on file IO.
    ///
    /// # Errors
    /// A [`ReloadError`], in which case nothing has changed.
    pub fn reload(&self) -> Result<ReloadReport, ReloadError> {
        let mut current = self.current.lock();
        let loaded = Config::load(&self.file)?;
        let changed = config::changed_keys(&current, &loaded);
        // Apply the log filter first, because it is the only change that can still fail.
        if changed.iter().any(|key| key == LOG_FILTER_KEY) {
            (self.set_log_filter)(&loaded.log.filter)
                .map_err(|problem| ReloadError::LogFilter { path: self.file.clone(), problem })?;
            current.log.filter.clone_from(&loaded.log.filter);
        }
        let limits = self.set_limits.get();
        if let Some(set) = limits
            && changed.iter().any(|key| key.starts_with(LIMITS_PREFIX))
        {
            set(&loaded.limits);
            current.limits = loaded.limits;
        }
        let is_reloadable = |key: &String| {
            key == LOG_FILTER_KEY || limits.is_some() && key.starts_with(LIMITS_PREFIX)
        };
        let (applied, needs_restart) = changed.into_iter().partition(is_reloadable);
        Ok(ReloadReport { applied, needs_restart })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    /// A config file, and a record of the changes applied from it.
    struct Fixture {
        dir: tempfile::TempDir,
        applied: Arc<Mutex<Vec<String>>>,
    }

    impl Fixture {
        fn new() -> (Self, ConfigReloader) {
            let dir = tempfile::tempdir().expect("a temporary directory");
            let applied = Arc::default();
            let fixture = Self { dir, applied };
            fixture.write("");
            let config = Config::load(&fixture.file()).expect("an empty file is valid");
            let logs = Arc::clone(&fixture.applied);
            let set = move |filter: &str| match filter {
                "nonsense" => Err("no filter".to_owned()),
                _ => {
                    logs.lock().push(format!("logs {filter}"));
                    Ok(())
                }
            };
            let reload = ConfigReloader::new(&fixture.file(), &config, Box::new(set));
            let limits = Arc::clone(&fixture.applied);
            reload.on_limits_change(move |new| {
                limits.lock().push(format!("sends {}", new.sends.burst))
            });
            (fixture, reload)
        }

        fn file(&self) -> PathBuf {
            self.dir.path().join("node.toml")
        }

        fn write(&self, text: &str) {
            std::fs::write(self.file(), text).expect("writable");
        }

        fn take_applied(&self) -> Vec<String> {
            std::mem::take(&mut self.applied.lock())
        }
    }

    fn keys(keys: &[&str]) -> Vec<String> {
        keys.iter().map(|key| (*key).to_owned()).collect()
    }

    #[test]
    fn reloadable_keys_are_applied_and_others_need_a_restart() {
        let (fixture, reload) = Fixture::new();
        fixture.write(
            "data = \"elsewhere\"\n[log]\nfilter = \"warn\"\njson = true\n\
             [limits]\nsends = { per_second = 5, burst = 7 }\n",
        );
        let reloaded = reload.reload().expect("a valid config");
        let applied = ["limits.sends.burst", "limits.sends.per_second", "log.filter"];
        assert_eq!(reloaded.applied, keys(&applied));
        // Check only for these keys. `needs_restart` has others too, because changing the data
        // directory also changes the certificate paths.
        for key in ["data", "log.json"] {
            assert!(reloaded.needs_restart.contains(&key.to_owned()), "{reloaded:?}");
        }
        assert_eq!(fixture.take_applied(), ["logs warn", "sends 7"]);
        let again = reload.reload().expect("a valid config");
        assert_eq!(again.applied, keys(&[]), "they are already in effect");
        assert_eq!(again.needs_restart, reloaded.needs_restart, "they still need a restart");
        assert_eq!(fixture.take_applied(), keys(&[]));
    }

    #[test]
    fn invalid_file_changes_nothing() {
        let (fixture, reload) = Fixture::new();
        let good = "[limits]\nsends = { per_second = 5, burst = 7 }\n";
        for bad in ["[log]\nfilter = \"nonsense\"\n", "[lgo]\n", "[assets]\nbytes_max = 0\n", "["] {
            fixture.write(&format!("{good}{bad}"));
            reload.reload().expect_err("the config is invalid");
            assert_eq!(fixture.take_applied(), keys(&[]), "{bad}");
        }
        std::fs::remove_file(fixture.file()).expect("the file exists");
        assert!(matches!(reload.reload(), Err(ReloadError::Config(_))));
        fixture.write(good);
        assert_eq!(reload.reload().expect("a valid config").applied.len(), 2);
    }
}
