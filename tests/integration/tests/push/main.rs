//! Tests of push notifications to offline users (webhooks, Web Push and FCM) against mock
//! servers. APNs needs TLS, and is tested in `processes/mobile_push.rs`.

mod background;
mod browsers;
mod mobile;
mod webhooks;
