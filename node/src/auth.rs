//! Authentication and rate limiting of clients: access tokens, external issuers, API keys and
//! passwords.

pub(crate) mod api_keys;
pub(crate) mod authenticator;
pub(crate) mod display_name;
pub(crate) mod issuers;
pub(crate) mod passwords;
pub(crate) mod problems;
pub(crate) mod rate_limits;
#[cfg(test)]
pub(crate) mod testing;
pub(crate) mod tokens;
