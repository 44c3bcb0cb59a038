//! Hand-written wrappers for the calls that start a messenger or take a closure, which
//! `build/main.rs` cannot generate.
//!
//! UniFFI has no closures, so each kind of closure is declared here as an interface. Each
//! language's package wraps these interfaces.

use std::sync::Arc;

use synod_client::messenger::{
    self as client, Attachment, HandlerError, Message, MessengerOptions, NotificationContent,
    SynodError, TokenCallback,
};

use crate::api::{Files, Messenger};
use crate::runtime::{Cancellation, run};

/// Why one of the application's callbacks has failed.
#[derive(Debug, uniffi::Error)]
pub enum CallbackError {
    /// The callback failed, but may succeed if it is tried again.
    Failed { detail: String },
    /// The callback made a call to the client that was refused. A retry would be refused again.
    Refused { code: String, detail: String },
}

impl std::fmt::Display for CallbackError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (CallbackError::Failed { detail } | CallbackError::Refused { detail, .. }) = self;
        f.write_str(detail)
    }
}

/// Treats an unexpected exception in a callback as `Failed`. Without this conversion, the exception
/// would cause a panic.
impl From<uniffi::UnexpectedUniFFICallbackError> for CallbackError {
    fn from(error: uniffi::UnexpectedUniFFICallbackError) -> Self {
        CallbackError::Failed { detail: error.reason }
    }
}

/// Asks the application's backend for a token.
#[uniffi::export(with_foreign)]
#[async_trait::async_trait]
pub trait TokenProvider: Send + Sync {
    /// Returns a JWT from the application's identity provider, or the JSON of a session that the
    /// application's backend opened.
    async fn token(&self) -> Result<String, CallbackError>;
}

/// Handles the messages of a bot.
#[uniffi::export(with_foreign)]
#[async_trait::async_trait]
pub trait MessageHandler: Send + Sync {
    /// The message is marked as read when this returns.
    async fn handle(&self, message: Message) -> Result<(), CallbackError>;
}

/// Receives the progress of a download. The listener is called on one of the library's threads, and
/// must not block.
#[uniffi::export(with_foreign)]
pub trait ProgressListener: Send + Sync {
    /// Both numbers are in bytes.
    fn on_progress(&self, done: u64, total: u64) -> Result<(), CallbackError>;
}

fn token_callback(provider: Arc<dyn TokenProvider>) -> TokenCallback {
    TokenCallback::new(move || {
        let provider = provider.clone();
        async move { provider.token().await }
    })
}

#[uniffi::export]
impl Messenger {
    /// Starts as `user_id`, with tokens from the application's backend. Only the first start with a
    /// directory needs the network.
    #[uniffi::constructor]
    pub async fn with_token(
        options: MessengerOptions,
        user_id: String,
        token: Arc<dyn TokenProvider>,
    ) -> Result<Self, SynodError> {
        let token = token_callback(token);
        run(async move { client::Messenger::with_token(options, &user_id, token).await.map(Self) })
            .await
    }

    /// Signs in with a password. If the directory already has a session of this user, it is continued,
    /// and the password is not checked.
    #[uniffi::constructor]
    pub async fn sign_in(
        options: MessengerOptions,
        user_id: String,
        password: String,
        device_name: String,
    ) -> Result<Self, SynodError> {
        run(async move {
            client::Messenger::sign_in(options, &user_id, &password, &device_name).await.map(Self)
        })
        .await
    }

    /// Continues the session in the directory. It fails with `SignedOut` if there is none.
    #[uniffi::constructor]
    pub async fn restore(options: MessengerOptions) -> Result<Self, SynodError> {
        run(client::Messenger::restore(options)).await.map(Self)
    }

    /// Calls `handler` for each unread message from another user, until the client stops.
    ///
    /// If the handler fails, it is called with the same message again after a pause, unless it
    /// failed with `Refused`.
    #[uniffi::method(default(cancellation = None))]
    pub async fn consume_with(
        self: Arc<Self>,
        handler: Arc<dyn MessageHandler>,
        cancellation: Option<Arc<Cancellation>>,
    ) -> Result<(), SynodError> {
        let handle = move |message| {
            let handler = handler.clone();
            async move {
                handler.handle(message).await.map_err(|error| match error {
                    CallbackError::Failed { detail } => HandlerError::from(detail),
                    CallbackError::Refused { code, detail } => {
                        SynodError::Refused { code, detail }.into()
                    }
                })
            }
        };
        run(async move { Cancellation::guard(cancellation, self.0.consume(handle)).await }).await
    }
}

#[uniffi::export]
impl Files {
    /// Downloads an attachment to `path`, and decrypts it if it is encrypted. The file appears there
    /// only when it is complete. A call that fails or is cancelled leaves nothing behind.
    #[uniffi::method(default(listener = None, cancellation = None))]
    pub async fn download_with(
        self: Arc<Self>,
        attachment: Attachment,
        path: String,
        listener: Option<Arc<dyn ProgressListener>>,
        cancellation: Option<Arc<Cancellation>>,
    ) -> Result<(), SynodError> {
        // A listener that fails does not end the download.
        let on_progress =
            move |done, total| drop(listener.as_ref().map(|it| it.on_progress(done, total)));
        run(async move {
            Cancellation::guard(cancellation, self.0.download(&attachment, &path, on_progress))
                .await
        })
        .await
    }
}

/// Creates an account with a password, if the cluster allows registration. It does not sign in.
#[uniffi::export]
pub async fn register_account(
    options: MessengerOptions,
    user_id: String,
    password: String,
) -> Result<(), SynodError> {
    run(async move { client::Messenger::register(options, &user_id, &password).await }).await
}

/// Returns the decrypted message that a push notification is about.
///
/// This function only reads the directory, so another process can call it while the application
/// runs. `token` is needed only if the application authenticates with JWTs.
#[uniffi::export(default(token = None))]
pub async fn read_notification(
    options: MessengerOptions,
    conversation_id: String,
    seq: u64,
    token: Option<Arc<dyn TokenProvider>>,
) -> Result<Option<NotificationContent>, SynodError> {
    let token = token.map(token_callback);
    run(async move { client::read_notification(options, &conversation_id, seq, token).await }).await
}
