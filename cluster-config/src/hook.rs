//! The before-send hook: the application's endpoint that approves messages before they are stored.

use std::fmt;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use crate::apply::check_bound;
use crate::{ClusterConfig, Event, Refusal};

/// Where and how nodes call the hook. Its `Debug` output omits the secret, and also the URL,
/// because a URL may contain a secret too.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BeforeSendHook {
    /// The endpoint, at most [`Self::URL_BYTES_MAX`] bytes.
    pub url: String,
    /// How long a node waits for the answer, within [`Self::TIMEOUTS_MS`].
    pub timeout_ms: u64,
    /// Whether a message is stored if the hook gives no valid answer in time.
    pub fail_open: bool,
    /// The key that signs the calls.
    pub secret: [u8; 32],
}

impl BeforeSendHook {
    /// Maximum length of the URL.
    pub const URL_BYTES_MAX: usize = 1024;
    /// The range of timeouts that the hook may have. Even the longest leaves time to commit the
    /// message before the client gives up on its request.
    pub const TIMEOUTS_MS: RangeInclusive<u64> = 1..=5000;
}

impl fmt::Debug for BeforeSendHook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BeforeSendHook")
            .field("timeout_ms", &self.timeout_ms)
            .field("fail_open", &self.fail_open)
            .finish_non_exhaustive()
    }
}

/// Sets or removes the hook. An existing hook keeps its secret, so that a repeated request does not
/// invalidate the secret that the application already has.
pub(crate) fn set(
    config: &mut ClusterConfig,
    hook: Option<&BeforeSendHook>,
) -> Result<Option<Event>, Refusal> {
    let mut hook = hook.cloned();
    if let Some(hook) = &mut hook {
        check_bound(hook.url.len() <= BeforeSendHook::URL_BYTES_MAX, "url")?;
        check_bound(BeforeSendHook::TIMEOUTS_MS.contains(&hook.timeout_ms), "timeout_ms")?;
        hook.secret = config.before_send_hook.as_ref().map_or(hook.secret, |old| old.secret);
    }
    if config.before_send_hook == hook {
        return Ok(None);
    }
    let event = Event::BeforeSendHookChanged { is_set: hook.is_some() };
    config.before_send_hook = hook;
    Ok(Some(event))
}
