//! Entry points that expose private decoders to the fuzz targets. Not for applications.

/// Feeds untrusted MLS input to a device. The first byte selects how the rest is parsed: as an
/// application message, a commit, a Welcome, a GroupInfo or a key package.
pub fn process_mls_input(input: &[u8]) {
    crate::keys::fuzzing::process_input(input);
}

/// Returns valid inputs for [`process_mls_input`], to seed the fuzzer's corpus.
#[must_use]
pub fn mls_seed_inputs() -> Vec<Vec<u8>> {
    crate::keys::fuzzing::seed_inputs()
}
