//! Computes SHA-256 with the `ring` crate, whose assembly code is fast even on processors without
//! SHA instructions.
//!
//! The browser's encryption module uses `sha2` instead, because `ring` needs a C compiler to build
//! for WebAssembly.

#[cfg(not(target_family = "wasm"))]
use ring::digest::{Context, SHA256};
#[cfg(target_family = "wasm")]
use sha2::{Digest as _, Sha256 as Context};

/// An incremental SHA-256.
pub(crate) struct Sha256(Context);

impl Sha256 {
    pub(crate) fn new() -> Self {
        #[cfg(not(target_family = "wasm"))]
        let context = Context::new(&SHA256);
        #[cfg(target_family = "wasm")]
        let context = Context::new();
        Self(context)
    }

    pub(crate) fn digest(bytes: impl AsRef<[u8]>) -> [u8; 32] {
        Self::new().chain_update(bytes).finalize()
    }

    pub(crate) fn update(&mut self, bytes: impl AsRef<[u8]>) {
        self.0.update(bytes.as_ref());
    }

    pub(crate) fn chain_update(mut self, bytes: impl AsRef<[u8]>) -> Self {
        self.update(bytes);
        self
    }

    pub(crate) fn finalize(self) -> [u8; 32] {
        #[cfg(not(target_family = "wasm"))]
        let digest = self.0.finish();
        #[cfg(target_family = "wasm")]
        let digest = self.0.finalize();
        <[u8; 32]>::try_from(digest.as_ref() as &[u8]).expect("a SHA-256 digest has 32 bytes")
    }
}
