//! Tests of push notifications to offline users (webhooks, Web Push, APNs and FCM) against mock
//! servers.

mod background;
mod browsers;
mod mobile;
mod mock_server;
mod webhooks;
