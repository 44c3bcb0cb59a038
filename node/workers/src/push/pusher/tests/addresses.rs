//! Tests that a device's push address belongs only to its latest registration.

use chat::DeviceId;
use futures::future::try_join_all;
use parking_lot::RwLock;
use shard::read::query::TestPlacement;
use shard::routing::router::{OutcomeFuture, RouteError, Router, RouterBackend};

use super::*;
use crate::push::PushAddresses;

fn addresses(fake: &Arc<FakeCluster>) -> PushAddresses {
    PushAddresses { shards: fake.shards(), cluster: fake.cluster_view(), clock: fake.clock.clone() }
}

fn apns(token: &str) -> PushTarget {
    PushTarget::Apns { token: token.to_owned() }
}

async fn register(addresses: &PushAddresses, name: &str, target: PushTarget) {
    addresses.register(&user(name), PushId(1), DeviceId(1), target).await.expect("accepted");
}

fn is_registered(fake: &FakeCluster, name: &str) -> bool {
    fake.has_push_registration(&user(name), PushId(1)).expect("in memory")
}

/// Delays each command and read barrier by a random time.
struct DelayedRoute {
    fake: Arc<FakeCluster>,
    entropy: SeededEntropy,
}

impl DelayedRoute {
    fn delay(&self) -> tokio::time::Sleep {
        sleep(Duration::from_millis(1 << (self.entropy.next_u64() % 8)))
    }
}

impl RouterBackend for DelayedRoute {
    fn submit(&self, slot: u16, command: Bytes) -> OutcomeFuture {
        let fake = Arc::clone(&self.fake);
        let delay = self.delay();
        Box::pin(async move {
            delay.await;
            RouterBackend::submit(&*fake, slot, command).await
        })
    }

    fn read_barrier(&self, _slot: u16) -> BoxFuture<'static, Result<(), RouteError>> {
        Box::pin(futures::FutureExt::map(self.delay(), Ok))
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_requests_leave_one_registration_which_the_next_user_ends() {
    let cases: [&[&str]; 3] = [&["anna", "anna"], &["anna", "ben"], &["anna", "ben", "anna"]];
    for (seed, names) in (0..600).zip(cases.into_iter().cycle()) {
        let fake = FakeCluster::new();
        for name in ["anna", "ben", "carl"] {
            fake.create_user(name, 1);
        }
        let route = DelayedRoute { fake: Arc::clone(&fake), entropy: SeededEntropy::new(seed) };
        let local = vec![fake.new_local_shard(1, 0..SLOTS)];
        let placement = Arc::new(RwLock::new(TestPlacement { local, remote: Vec::new() }));
        let shards = Shards::with_test_placement(placement, Router::new(Arc::new(route)));
        let delayed = &PushAddresses { shards, ..addresses(&fake) };
        let requests = names.iter().zip(1..).map(|(name, id)| async move {
            delayed.register(&user(name), PushId(id), DeviceId(1), apns("ab12")).await
        });
        try_join_all(requests).await.expect("accepted");
        let count = |name: &str| fake.push_registrations(&user(name)).expect("in memory").len();
        assert_eq!(count("anna") + count("ben"), 1, "seed {seed}");
        register(delayed, "carl", apns("ab12")).await;
        assert_eq!(["anna", "ben", "carl"].map(count), [0, 0, 1], "seed {seed}");
    }
}

#[tokio::test]
async fn any_spelling_of_a_device_address_ends_the_former_registration_despite_a_slow_clock() {
    let fcm = |token: &str| PushTarget::Fcm { token: token.to_owned() };
    let web = |url: &str| PushTarget::WebPush { endpoint: url.into(), key: [4; 65], auth: [1; 16] };
    let webhook = || PushTarget::Webhook { url: "https://a.org/x".to_owned(), secret: [7; 32] };
    let cases = [
        (apns("ab12"), apns("AB12"), false),
        (fcm("ab12"), fcm("ab12"), false),
        (web("https://a.org/x:y"), web("HTTPS://A.org.:443/z/../%78%3ay?#f"), false),
        (fcm("ab12"), fcm("AB12"), true),
        (fcm("ab12"), apns("ab12"), true),
        (web("https://a.org/x"), web("https://a.org/X"), true),
        (web("https://a.org/w?token=1"), web("https://a.org/w?token=2"), true),
        (web("https://a.org/x"), webhook(), true),
        (webhook(), webhook(), true),
    ];
    for (number, (former, latest, former_stays)) in cases.into_iter().enumerate() {
        let fake = FakeCluster::new();
        fake.create_user("anna", 1);
        fake.create_user("ben", 1);
        register(&addresses(&fake), "anna", former).await;
        let clock = Arc::new(runtime::clock::ManualClock::at(1));
        register(&PushAddresses { clock, ..addresses(&fake) }, "ben", latest).await;
        assert_eq!(is_registered(&fake, "anna"), former_stays, "case {number}");
        assert!(is_registered(&fake, "ben"), "case {number}");
    }
}

#[tokio::test(start_paused = true)]
async fn sweep_keeps_the_latest_of_unclaimed_registrations_and_releases_ended_ones() {
    let fake = FakeCluster::new();
    let names: Vec<String> = (0..8).map(|number| format!("ben{number}")).collect();
    for name in &names {
        fake.create_user(name, 1);
        fake.clock.advance(1);
        let command = PushCommand::Add { device: DeviceId(1), target: apns("ab12") };
        fake.apply_user(&user(name), &UserCommand::Push { push: PushId(1), command });
    }
    let sweep = tokio::spawn(addresses(&fake).run_sweep());
    let claims_after_sweep = async || {
        fake.clock.advance(7 * 3_600_000);
        sleep(Duration::from_secs(7 * 3600)).await;
        let slots = fake.occupied_slots(0..SLOTS).into_iter();
        slots.flat_map(|slot| fake.push_addresses(slot).expect("in memory")).count()
    };
    assert_eq!(claims_after_sweep().await, 1);
    assert_eq!(Vec::from_iter(names.iter().filter(|name| is_registered(&fake, name))), ["ben7"]);
    let commands = *fake.command_count.lock();
    assert_eq!(claims_after_sweep().await, 1);
    assert_eq!(*fake.command_count.lock(), commands, "an idle sweep writes nothing");
    fake.apply_user(&user("ben7"), &UserCommand::Delete { erase: true });
    assert_eq!(claims_after_sweep().await, 0);
    sweep.abort();
}

#[tokio::test(start_paused = true)]
async fn running_job_starts_no_request_after_the_address_was_taken() {
    let (fake, state) = fake_delivery_node();
    let servers = Arc::new(FakeServers::default());
    let mut pusher = new_pusher(&fake, &state, &servers);
    let config = serde_json::json!({
        "key": "", "key_id": "K", "team": "T", "topic": "app", "url": "https://slow.example",
    });
    let config = serde::Deserialize::deserialize(config).expect("valid");
    let algorithm = &ring::signature::ECDSA_P256_SHA256_FIXED_SIGNING;
    let key =
        ring::signature::EcdsaKeyPair::generate_pkcs8(algorithm, &ring::rand::SystemRandom::new());
    let key = base64::Engine::encode(&base64::prelude::BASE64_STANDARD, key.expect("entropy"));
    let pem = format!("-----BEGIN PRIVATE KEY-----\n{key}\n-----END PRIVATE KEY-----\n");
    let client = crate::push::ApnsClient::new(&config, &pem).expect("a valid key");
    let context = Arc::get_mut(&mut pusher.context).expect("not shared yet");
    context.sender.services = Arc::new(PushServices { apns: Some(client), fcm: None });
    fake.create_user("anna", 1);
    register(&addresses(&fake), "anna", apns("ab12")).await;
    for name in ["ben", "carl"] {
        fake.send_direct(&fake.create_user(name, 1), "anna", "hello");
    }
    let running = tokio::spawn(pusher.run(CancellationToken::new()));
    sleep(SLOW / 2).await;
    assert_eq!(servers.0.lock().len(), 1, "the first of two notifications is in flight");
    register(&addresses(&fake), "ben", apns("ab12")).await;
    sleep(SETTLE).await;
    assert_eq!(servers.0.lock().len(), 1);
    running.abort();
}
