//! Resolves the host names of one peer without making a dial wait for DNS.
//!
//! Every dial starts a lookup, but uses the last good answer instead of waiting for the new one. An
//! outdated answer only costs one failed dial, because the process at that address must present the
//! peer's certificate. A lookup continues after its dial has ended, so even a slow name server
//! provides an answer for the next dial.
//!
//! A process that has just started has no last good answer. If its first lookup fails, it dials a
//! fallback: the address at which an earlier process of this node reached the peer. The fallback is
//! not tried before DNS, because nodes often get new addresses when they restart, so DNS is more
//! likely to be right.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// A lookup that takes longer than this is reported as a failure. The value is less than the time
/// allowed for a dial.
const SLOW_LOOKUP: Duration = Duration::from_millis(800);
/// The pause before a failed or slow lookup is repeated.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

type Lookup = dyn Fn(String) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> + Send + Sync;

/// What is known of one name.
#[derive(Default)]
struct Resolution {
    /// The last good answer.
    addresses: Vec<SocketAddr>,
    /// What is wrong with the latest lookup.
    failure: Option<String>,
    is_looking_up: bool,
}

/// The address at which an earlier process of this node reached a peer that is known by a host
/// name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FallbackAddress {
    /// The peer's `host:port`.
    pub name: String,
    /// The address to dial as long as no lookup of `name` has succeeded.
    pub address: SocketAddr,
}

/// Resolves and caches the host names of one peer.
pub(super) struct Resolver {
    lookup: Arc<Lookup>,
    names: Mutex<BTreeMap<String, Arc<watch::Sender<Resolution>>>>,
    fallback: Option<FallbackAddress>,
}

impl Default for Resolver {
    fn default() -> Self {
        Self::with_lookup(Arc::new(|name| {
            Box::pin(async move { Ok(tokio::net::lookup_host(name).await?.collect()) })
        }))
    }
}

impl Resolver {
    fn with_lookup(lookup: Arc<Lookup>) -> Self {
        Self { lookup, names: Mutex::default(), fallback: None }
    }

    pub(super) fn with_fallback(self, fallback: Option<FallbackAddress>) -> Self {
        Self { fallback, ..self }
    }

    /// Returns the addresses for `host:port`. Waits for a lookup only if none has ever succeeded.
    ///
    /// # Errors
    /// If no address is known yet. The error gives the reason.
    pub(super) async fn resolve(&self, name: &str) -> Result<Vec<SocketAddr>, String> {
        if let Ok(address) = name.parse() {
            return Ok(vec![address]);
        }
        let shared = Arc::clone(self.names.lock().entry(name.to_owned()).or_default());
        if shared.send_if_modified(|it| !std::mem::replace(&mut it.is_looking_up, true)) {
            tokio::spawn(look_up(Arc::clone(&self.lookup), name.to_owned(), Arc::clone(&shared)));
        }
        let mut changes = shared.subscribe();
        let known = changes.wait_for(|it| !it.addresses.is_empty() || it.failure.is_some()).await;
        let known = known.expect("`shared` is the sender");
        match &known.failure {
            Some(failure) if known.addresses.is_empty() => {
                let fallback = self.fallback.as_ref().filter(|fallback| fallback.name == name);
                fallback.map(|fallback| vec![fallback.address]).ok_or_else(|| failure.clone())
            }
            _ => Ok(known.addresses.clone()),
        }
    }

    /// Forgets all names but these.
    pub(super) fn retain(&self, names: &[String]) {
        self.names.lock().retain(|name, _| names.contains(name));
    }

    /// If one of the peer's names currently fails to resolve, returns the reason.
    pub(super) fn failure(&self) -> Option<String> {
        self.names.lock().values().find_map(|it| it.borrow().failure.clone())
    }
}

/// Repeats the lookup of `name` until one succeeds without being slow, or until the resolver has
/// forgotten the name.
async fn look_up(lookup: Arc<Lookup>, name: String, shared: Arc<watch::Sender<Resolution>>) {
    let fail = |why: &str| shared.send_modify(|it| it.failure = Some(format!("{name}: {why}")));
    while Arc::strong_count(&shared) > 1 {
        let mut answer = lookup(name.clone());
        let (result, is_prompt) = match timeout(SLOW_LOOKUP, &mut answer).await {
            Ok(result) => (result, true),
            Err(_) => {
                fail("the name server is slow or does not answer");
                (answer.await, false)
            }
        };
        match result {
            Ok(addresses) if addresses.is_empty() => fail("it has no address"),
            Ok(addresses) if is_prompt => {
                shared.send_replace(Resolution { addresses, failure: None, is_looking_up: false });
                return;
            }
            Ok(addresses) => shared.send_modify(|it| it.addresses = addresses),
            Err(error) => fail(&error.to_string()),
        }
        sleep(RETRY_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAME: &str = "node.example:7401";

    /// The state of a mock name server: how many seconds it takes to answer, and the last byte of
    /// the IP address that it returns.
    type NameServer = Arc<Mutex<(u64, Option<u8>)>>;

    fn address(host: u8) -> Vec<SocketAddr> {
        vec![([10, 0, 0, host], 7401).into()]
    }

    fn resolver(server: &NameServer) -> Resolver {
        let server = Arc::clone(server);
        Resolver::with_lookup(Arc::new(move |_| {
            let (seconds, host) = *server.lock();
            Box::pin(async move {
                sleep(Duration::from_secs(seconds)).await;
                host.map(address).ok_or_else(|| io::Error::other("no such name"))
            })
        }))
    }

    #[tokio::test(start_paused = true)]
    async fn last_good_address_is_used_while_lookups_are_slow_or_fail() {
        let server = NameServer::new(Mutex::new((0, Some(1))));
        let resolver = resolver(&server);
        assert_eq!(resolver.resolve(NAME).await, Ok(address(1)));
        for (behaviour, expected, failure) in [
            ((5, Some(2)), 2, Some("is slow")),
            ((0, None), 2, Some("no such name")),
            ((0, Some(3)), 3, None),
        ] {
            *server.lock() = behaviour;
            assert!(matches!(timeout(Duration::ZERO, resolver.resolve(NAME)).await, Ok(Ok(_))));
            sleep(Duration::from_secs(20)).await;
            let reported = resolver.failure();
            assert_eq!(reported.is_some(), failure.is_some(), "{reported:?}");
            assert!(reported.zip(failure).is_none_or(|(text, part)| text.contains(part)));
            assert_eq!(resolver.resolve(NAME).await, Ok(address(expected)));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn slow_first_answer_serves_a_later_dial() {
        let resolver = resolver(&NameServer::new(Mutex::new((5, Some(1)))));
        assert!(resolver.resolve(NAME).await.is_err_and(|why| why.contains("name server")));
        sleep(Duration::from_secs(5)).await;
        assert_eq!(resolver.resolve(NAME).await, Ok(address(1)));
    }

    #[tokio::test(start_paused = true)]
    async fn fallback_address_is_used_only_until_its_name_resolves() {
        let fallback = FallbackAddress { name: NAME.to_owned(), address: address(9)[0] };
        for (behaviour, expected) in [((0, Some(1)), 1), ((0, None), 9), ((30, None), 9)] {
            let server = NameServer::new(Mutex::new(behaviour));
            let resolver = resolver(&server).with_fallback(Some(fallback.clone()));
            assert_eq!(resolver.resolve(NAME).await, Ok(address(expected)));
            assert_eq!(resolver.failure().is_some(), expected == 9, "a failure is still reported");
            assert_ne!(resolver.resolve("other.example:7401").await, Ok(address(9)));
            *server.lock() = (0, Some(1));
            sleep(Duration::from_secs(60)).await;
            assert_eq!(resolver.resolve(NAME).await, Ok(address(1)));
        }
    }
}
