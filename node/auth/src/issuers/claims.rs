//! Reads the claims of a verified token, such as which user it is for. Identity providers differ in
//! which claims they use for each piece of information.

use std::collections::BTreeMap;
use std::time::Duration;

use chat::limits::NAME_BYTES_MAX;
use chat::{IssuerName, Timestamp, UserId};
use proto::json::AnyValue;
use runtime::config::IssuerConfig;
use serde::Deserialize;
use serde_json::Value;

use super::error::{IssuerError, Quoted};
use crate::display_name;
use crate::tokens::CLOCK_SKEW_MAX;

/// The claims in which providers state the type of a token. In order, they are used by Keycloak,
/// Glewlwyd, Simple JWT, Cognito and Casdoor.
const TYPE_CLAIMS: [&str; 5] = ["typ", "type", "token_type", "token_use", "tokenType"];
/// The values of `TYPE_CLAIMS` that mark a token as not meant for signing in.
const OTHER_TYPES: [&str; 5] = ["refresh", "refresh_token", "refresh-token", "offline", "logout"];
/// The claims that are used as the display name if `name` is missing, in order of preference.
/// `email` is not among them, because other users would see the address.
const USERNAME_CLAIMS: [&str; 4] =
    ["nickname", "preferred_username", "cognito:username", "username"];

/// All claims of a token.
#[derive(Debug, Deserialize)]
pub(super) struct Claims(BTreeMap<String, AnyValue>);

/// The times in a token (RFC 7519, sections 4.1.4 to 4.1.6).
pub(super) struct Times {
    /// The claim `iat`, or else `nbf`.
    pub(super) issued_at: Option<Timestamp>,
    pub(super) expires_at: Timestamp,
}

impl Claims {
    fn get(&self, name: &str) -> &Value {
        self.0.get(name).map_or(&Value::Null, |value| &value.0)
    }

    /// Refuses a token that the issuer made for a purpose other than signing in (RFC 8725, section
    /// 3.11). `header_type` is the `typ` of the token's header.
    pub(super) fn check_type(&self, header_type: Option<&str>) -> Result<(), IssuerError> {
        let header_type = header_type.unwrap_or_default().to_ascii_lowercase();
        let explicit = header_type.trim_start_matches("application/").strip_suffix("+jwt");
        // A vendor may put its own name before the kind, as in `vendor-at+jwt`.
        let kind = explicit.and_then(|explicit| explicit.rsplit('-').next());
        if kind.is_some_and(|kind| !matches!(kind, "at" | "id" | "id_token")) {
            return Err(IssuerError::WrongType(Quoted::new(header_type)));
        }
        // A logout token need not have a `typ`, but always has this claim (OpenID Connect
        // Back-Channel Logout 1.0, section 2.4).
        if self.get("events").is_object() {
            return Err(IssuerError::WrongType(Quoted::new("security event")));
        }
        let mut kinds = TYPE_CLAIMS.iter().filter_map(|name| self.get(name).as_str());
        match kinds.find(|kind| OTHER_TYPES.iter().any(|other| kind.eq_ignore_ascii_case(other))) {
            Some(kind) => Err(IssuerError::WrongType(Quoted::new(kind))),
            None => Ok(()),
        }
    }

    pub(super) fn check_audience(&self, config: &IssuerConfig) -> Result<(), IssuerError> {
        let found = self.get(&config.audience_claim);
        let all = found.as_array().map_or(std::slice::from_ref(found), Vec::as_slice);
        if all.iter().any(|one| config.audience.iter().any(|expected| one == expected)) {
            return Ok(());
        }
        Err(IssuerError::WrongAudience {
            claim: config.audience_claim.clone(),
            found: Quoted::new(found.clone()),
            expected: config.audience.clone(),
        })
    }

    /// Returns the token's times if it is valid at `now`, allowing for clock skew.
    pub(super) fn times(&self, now: Timestamp) -> Result<Times, IssuerError> {
        let not_a_time =
            |name| IssuerError::bad_claim(name, "must be a number of seconds since 1970");
        let seconds = |name| match self.get(name) {
            Value::Null => Ok(None),
            value => value.as_f64().map(Some).ok_or_else(|| not_a_time(name)),
        };
        let expires = seconds("exp")?.ok_or_else(|| not_a_time("exp"))?;
        let starts = [seconds("iat")?, seconds("nbf")?];
        let skew = CLOCK_SKEW_MAX.as_secs_f64();
        let now = Duration::from_millis(now.0).as_secs_f64();
        // JSON has no infinity or NaN, so these comparisons are well defined.
        if expires + skew <= now {
            return Err(IssuerError::Expired);
        }
        if let Some(start) = starts.into_iter().flatten().find(|start| start - skew > now) {
            return Err(IssuerError::Premature((start - now) as u64));
        }
        let timestamp = |seconds: f64| Timestamp((seconds.max(0.0) * 1000.0) as u64);
        let issued_at = starts.into_iter().flatten().next().map(timestamp);
        Ok(Times { issued_at, expires_at: timestamp(expires) })
    }

    /// Returns the user id from the claim whose name is `name`.
    pub(super) fn user(&self, name: &str) -> Result<UserId, IssuerError> {
        // If the user id is an email address, refuse an address that is marked as unverified.
        // Without verification, anyone can enter another person's address.
        let verified = self.get("email_verified");
        if name == "email" && (verified == false || verified == "false") {
            return Err(IssuerError::bad_claim(
                name,
                "is an address that the user has not verified",
            ));
        }
        let text = match self.get(name) {
            Value::String(text) => text.clone(),
            // RFC 7519 requires `sub` to be a string. Other claims may be numbers, because they
            // often hold a database's row id.
            Value::Number(number) if name != "sub" && number.is_u64() => number.to_string(),
            _ => return Err(IssuerError::bad_claim(name, "must hold the user id as a string")),
        };
        UserId::parse(&text).map_err(|error| IssuerError::bad_claim(name, error))
    }

    /// Returns the claim `device`, with which the issuer names the user's device.
    pub(super) fn device(&self) -> Result<Option<&str>, IssuerError> {
        match self.get("device") {
            Value::Null => Ok(None),
            Value::String(name) if name.len() <= NAME_BYTES_MAX => Ok(Some(name)),
            _ => {
                let reason = format!("must be a string of at most {NAME_BYTES_MAX} bytes");
                Err(IssuerError::bad_claim("device", reason))
            }
        }
    }

    /// Returns the best display name that the token has (OpenID Connect Core 1.0, section 5.1).
    pub(super) fn display_name(&self, times: &Times) -> Option<IssuerName> {
        let text = |claim| self.get(claim).as_str().unwrap_or_default();
        let issued_at = times.issued_at.unwrap_or(times.expires_at);
        let full_name = format!("{} {}", text("given_name"), text("family_name"));
        // Make sure that a real name always wins over a username, by giving a username an issue
        // time far older than that of any real name.
        //
        // The account keeps the name with the latest issue time. A provider may put the real name
        // only into its ID tokens, and just a username into its other tokens. With their true issue
        // times, the display name would alternate between the two.
        let long_ago = Timestamp(issued_at.0 / 1000);
        let real_names = [text("name"), &full_name].map(|name| (name, issued_at));
        let usernames = USERNAME_CLAIMS.map(|claim| (text(claim), long_ago));
        real_names.into_iter().chain(usernames).find_map(|(name, issued_at)| {
            let mut name = display_name::normalize(name);
            // Truncate a long name instead of refusing the token. The user cannot shorten the
            // claim, and would otherwise be locked out.
            name.truncate(name.floor_char_boundary(NAME_BYTES_MAX));
            (!name.is_empty()).then_some(IssuerName { name, issued_at })
        })
    }
}
