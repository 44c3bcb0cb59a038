//! Password hashing with Argon2id, on blocking threads behind a bounded queue.
//!
//! A hash deliberately costs tens of milliseconds and megabytes, so only one or two run at once,
//! confined to half of the cores. When the queue is full, the node returns a retryable error. The
//! queue is fair between addresses: an address that floods it delays only its own requests.
//! Verifying a nonexistent user costs exactly as much as verifying a wrong password.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::thread::available_parallelism;
use std::time::Duration;

use argon2::{
    Algorithm, Argon2, Params, PasswordHash, PasswordHasher as _, PasswordVerifier as _, Version,
};
use icu_normalizer::ComposingNormalizerBorrowed;
use icu_properties::CodePointMapData;
use icu_properties::props::GeneralCategory;
use parking_lot::Mutex;
use runtime::background::run_on_half_of_cores;
use thiserror::Error;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

/// Memory per hash, in KiB. OWASP Password Storage Cheat Sheet: Argon2id, m = 19 MiB, t = 2, p = 1.
const MEMORY_KIB: u32 = 19 * 1024;
/// Passes over that memory.
const PASSES: u32 = 2;
/// Argon2's degree of parallelism.
const LANES: u32 = 1;
/// Most concurrent hashes, further limited to half of the cores: hashing is CPU-bound and must not
/// starve message processing.
const RUNNING_MAX: usize = 2;
/// Most queued hashes: about five seconds of sequential work at 20 ms each.
const QUEUED_MAX: usize = 256;
/// The longest time that a request waits in the queue. The limit matters when the cores are busy,
/// and is shorter than the clients' own timeouts.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);
/// Retry delay suggested to a rejected client.
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// Longest password in bytes, which bounds the cost of hashing the input.
pub const PASSWORD_BYTES_MAX: usize = 1024;
/// Shortest new password, in Unicode code points after normalisation (NIST SP 800-63B).
pub(crate) const PASSWORD_CHARS_MIN: usize = 8;

/// Why a password cannot be set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum PasswordError {
    /// It has too few characters.
    #[error("must have at least {PASSWORD_CHARS_MIN} characters")]
    TooShort,
    /// It has a control character or an unassigned code point.
    #[error("must not contain control characters or unassigned code points")]
    Disallowed,
}

/// Converts a password to the form in which it is hashed, so that every keyboard produces the same
/// bytes.
///
/// Spaces of any kind become U+0020, and the result is normalised to NFC. Case and width are
/// preserved (RFC 8265, section 4.2.2).
pub fn normalize(password: &str) -> String {
    let categories = CodePointMapData::<GeneralCategory>::new();
    let is_space = |c: char| categories.get(c) == GeneralCategory::SpaceSeparator;
    ComposingNormalizerBorrowed::new_nfc().normalize(&password.replace(is_space, " ")).into_owned()
}

/// Checks a normalised password that is about to be set. Unassigned code points are refused
/// because a later Unicode version may normalise them differently (RFC 8264, section 9.10).
///
/// # Errors
/// The rule that it breaks.
pub fn check_new(password: &str) -> Result<(), PasswordError> {
    let categories = CodePointMapData::<GeneralCategory>::new();
    let is_disallowed = |c: char| {
        matches!(categories.get(c), GeneralCategory::Control | GeneralCategory::Unassigned)
    };
    if password.chars().count() < PASSWORD_CHARS_MIN {
        return Err(PasswordError::TooShort);
    }
    if password.contains(is_disallowed) { Err(PasswordError::Disallowed) } else { Ok(()) }
}

/// The hash queue is full, or waiting in it timed out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("too many sign-ins are queued; retry in {retry_after:?}")]
pub struct HashQueueFull {
    /// When to try again.
    pub retry_after: Duration,
}

/// Hashes and verifies passwords. Clones share one queue.
#[derive(Clone)]
pub struct PasswordService(Arc<HashQueue>);

struct HashQueue {
    argon: Argon2<'static>,
    running: Arc<Semaphore>,
    running_max: usize,
    counts: Mutex<QueueCounts>,
    queued_max: usize,
    /// If a user has no stored hash, the password is verified against this one instead, so that the
    /// check takes just as long.
    dummy_hash: OnceLock<String>,
}

/// The number of queued and running hashes, in total and per address. Each address also has its own
/// semaphore, which limits how many of its requests wait for the global semaphore.
#[derive(Default)]
struct QueueCounts {
    total: usize,
    by_address: BTreeMap<Option<IpAddr>, (usize, Arc<Semaphore>)>,
}

impl Default for PasswordService {
    fn default() -> Self {
        let params = Params::new(MEMORY_KIB, PASSES, LANES, None)
            .expect("the parameters are constants within Argon2's own limits");
        let cores = available_parallelism().map_or(1, usize::from);
        Self::new(params, (cores / 2).clamp(1, RUNNING_MAX), QUEUED_MAX)
    }
}

impl PasswordService {
    fn new(params: Params, running: usize, queued_max: usize) -> Self {
        Self(Arc::new(HashQueue {
            argon: Argon2::new(Algorithm::Argon2id, Version::V0x13, params),
            running: Arc::new(Semaphore::new(running)),
            running_max: running,
            counts: Mutex::default(),
            queued_max,
            dummy_hash: OnceLock::new(),
        }))
    }

    /// Creates a hasher with minimal cost parameters, for tests and simulation.
    pub fn cheap() -> Self {
        let params =
            Params::new(Params::MIN_M_COST, 1, 1, None).expect("the minimum parameters are valid");
        Self::new(params, RUNNING_MAX, QUEUED_MAX)
    }

    /// Hashes `password` for a client at `address`, and returns the PHC string to store.
    ///
    /// # Errors
    /// [`HashQueueFull`] if the queue is overloaded.
    pub async fn hash(
        &self,
        address: Option<IpAddr>,
        password: String,
        salt: [u8; 16],
    ) -> Result<String, HashQueueFull> {
        self.run(address, move |queue| queue.hash(&password, salt)).await
    }

    /// Returns whether `password` matches the `stored` hash. Without a stored hash, takes just as
    /// long and returns `false`.
    ///
    /// # Errors
    /// [`HashQueueFull`] if the queue is overloaded.
    pub async fn verify(
        &self,
        address: Option<IpAddr>,
        password: String,
        stored: Option<String>,
    ) -> Result<bool, HashQueueFull> {
        self.run(address, move |queue| {
            // Accounts created by an external issuer have an empty hash. Treat it like a missing
            // hash, so that response times do not reveal such accounts.
            let stored = stored.filter(|stored| !stored.is_empty());
            let exists = stored.is_some();
            let stored = stored.as_deref().unwrap_or_else(|| queue.dummy_hash());
            queue.matches(&password, stored) && exists
        })
        .await
    }

    async fn run<T: Send + 'static>(
        &self,
        address: Option<IpAddr>,
        work: impl FnOnce(&HashQueue) -> T + Send + 'static,
    ) -> Result<T, HashQueueFull> {
        let ticket = QueueTicket::acquire(&self.0, address)?;
        let permits = timeout(QUEUE_TIMEOUT, ticket.acquire_permits()).await;
        let permits = permits.map_err(|_| HashQueueFull { retry_after: RETRY_AFTER })?;
        let queue = Arc::clone(&self.0);
        let task = runtime::blocking::blocking_unmetered(move || {
            let result = run_on_half_of_cores(|| work(&queue));
            drop(permits);
            result
        });
        let result = task.await;
        drop(ticket);
        Ok(result)
    }
}

impl HashQueue {
    fn hash(&self, password: &str, salt: [u8; 16]) -> String {
        let hash = self.argon.hash_password_with_salt(password.as_bytes(), &salt);
        hash.expect("password and salt are within Argon2's limits").to_string()
    }

    fn matches(&self, password: &str, stored: &str) -> bool {
        PasswordHash::new(stored)
            .is_ok_and(|stored| self.argon.verify_password(password.as_bytes(), &stored).is_ok())
    }

    fn dummy_hash(&self) -> &str {
        self.dummy_hash.get_or_init(|| self.hash("", [0; 16]))
    }
}

/// A place in the queue. Dropping it, for example when the client disconnects, frees the place.
struct QueueTicket {
    queue: Arc<HashQueue>,
    address: Option<IpAddr>,
    address_permits: Arc<Semaphore>,
}

impl QueueTicket {
    fn acquire(queue: &Arc<HashQueue>, address: Option<IpAddr>) -> Result<Self, HashQueueFull> {
        let QueueCounts { total, by_address } = &mut *queue.counts.lock();
        let address_count = by_address.get(&address).map_or(0, |(count, _)| *count);
        // Refuse the request if its address already has at least as many requests in the queue as
        // the queue has free places. This keeps one address from crowding out the others.
        if address_count >= queue.queued_max - *total {
            return Err(HashQueueFull { retry_after: RETRY_AFTER });
        }
        let new_entry = || (0, Arc::new(Semaphore::new(queue.running_max)));
        let (count, address_permits) = by_address.entry(address).or_insert_with(new_entry);
        *count += 1;
        *total += 1;
        Ok(Self { queue: Arc::clone(queue), address, address_permits: Arc::clone(address_permits) })
    }

    /// Acquires a permit from the semaphore of the request's address, and then one from the global
    /// semaphore. One address thus has at most `running_max` requests at the global semaphore, so
    /// no more than that can be queued ahead of a request from another address.
    async fn acquire_permits(&self) -> [OwnedSemaphorePermit; 2] {
        let own = Arc::clone(&self.address_permits).acquire_owned().await;
        let running = Arc::clone(&self.queue.running).acquire_owned().await;
        [own, running].map(|permit| permit.expect("the semaphores are never closed"))
    }
}

impl Drop for QueueTicket {
    fn drop(&mut self) {
        let QueueCounts { total, by_address } = &mut *self.queue.counts.lock();
        *total -= 1;
        if let Some((count, _)) = by_address.get_mut(&self.address) {
            *count -= 1;
            if *count == 0 {
                by_address.remove(&self.address);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;

    use super::*;

    #[tokio::test]
    async fn correct_password_verifies_and_wrong_one_does_not() {
        let passwords = PasswordService::cheap();
        let stored = passwords.hash(None, "correct horse".to_owned(), [7; 16]).await;
        let stored = stored.expect("the queue is empty");
        assert!(stored.starts_with("$argon2id$v=19$"));
        assert_eq!(
            passwords.verify(None, "correct horse".to_owned(), Some(stored.clone())).await,
            Ok(true)
        );
        assert_eq!(passwords.verify(None, "wrong horse".to_owned(), Some(stored)).await, Ok(false));
    }

    #[test]
    fn normalisation_maps_spaces_and_composes_but_preserves_case_and_width() {
        assert_eq!(normalize("cafe\u{301}\u{a0}au\u{3000}lait"), "caf\u{e9} au lait");
        assert_eq!(normalize(" Ab\u{ff21}\u{fb01} "), " Ab\u{ff21}\u{fb01} ");
    }

    #[test]
    fn a_new_password_has_eight_characters_after_normalisation() {
        let check = |password: &str| check_new(&normalize(password));
        for short in ["a", "1234567", &"\u{e9}".repeat(7), &"e\u{301}".repeat(7)] {
            assert_eq!(check(short), Err(PasswordError::TooShort), "{short}");
        }
        for good in ["12345678", &"e\u{301}".repeat(8), &"\u{1f980}".repeat(8)] {
            assert_eq!(check(good), Ok(()), "{good}");
        }
        for bad in ["12345678\t", "1234\u{0}5678", "12345678\u{ffff}"] {
            assert_eq!(check(bad), Err(PasswordError::Disallowed), "{bad:?}");
        }
    }

    #[tokio::test]
    async fn missing_hash_never_verifies() {
        let passwords = PasswordService::cheap();
        assert_eq!(passwords.verify(None, String::new(), None).await, Ok(false));
    }

    #[test]
    fn default_parameters_follow_owasp() {
        let passwords = PasswordService::default();
        let hash = passwords.0.hash("p", [1; 16]);
        assert!(hash.starts_with("$argon2id$v=19$m=19456,t=2,p=1$"), "{hash}");
    }

    #[tokio::test]
    async fn full_queue_rejects_and_recovers() {
        let params = Params::new(Params::MIN_M_COST, 1, 1, None).expect("valid");
        let passwords = PasswordService::new(params, 1, 1);
        let ticket = QueueTicket::acquire(&passwords.0, None).expect("the queue is empty");
        assert!(passwords.verify(None, "x".to_owned(), None).await.is_err());
        drop(ticket);
        assert_eq!(passwords.verify(None, "x".to_owned(), None).await, Ok(false));
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_queue_times_out_with_retry_hint() {
        let passwords = PasswordService::cheap();
        let total = u32::try_from(RUNNING_MAX).expect("a small number");
        let running =
            passwords.0.running.acquire_many(total).await.expect("the semaphore is never closed");
        let queued = passwords.verify(None, "x".to_owned(), None);
        let result = timeout(QUEUE_TIMEOUT * 2, queued).await.expect("the wait is bounded");
        assert_eq!(result, Err(HashQueueFull { retry_after: RETRY_AFTER }));
        drop(running);
        assert_eq!(passwords.verify(None, "x".to_owned(), None).await, Ok(false));
    }

    #[tokio::test]
    async fn flood_from_one_address_does_not_delay_others() {
        let params = Params::new(Params::MIN_M_COST, 1, 1, None).expect("valid");
        let passwords = PasswordService::new(params, 1, 64);
        let [flooder, bystander] = [1, 2].map(|last| Some(IpAddr::from([10, 0, 0, last])));
        let verify = |address| passwords.verify(address, "x".to_owned(), None);
        let many = join_all((0..64).map(|_| verify(flooder)));
        tokio::select! {
            biased;
            results = many => panic!("the other address waited for the whole flood: {results:?}"),
            one = verify(bystander) => assert_eq!(one, Ok(false)),
        }
        let counts = passwords.0.counts.lock();
        assert!(counts.total == 0 && counts.by_address.is_empty(), "all tickets were released");
    }
}
