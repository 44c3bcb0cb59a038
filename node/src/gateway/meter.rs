//! Counts each call against what its address, its user and its device may do, and tells the client how it stands
//! (draft-ietf-httpapi-ratelimit-headers-10). Here calls wait whose user has taken more than a fair share, and so do the refusals
//! of an address that is refused without end.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderValue};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use parking_lot::Mutex;
use proto::Problem;
use tokio::time::{Instant, sleep_until};

use super::Parts;
use super::caller::Address;
use super::limits::{Class, Cost, Spender, Told, TooFast};
use super::problems::Failure;
use super::tokens::Identity;
use crate::config::Rate;
use crate::figures::CallFigures;

const POLICY: &str = "ratelimit-policy";
const STANDING: &str = "ratelimit";
/// The longest wait for a turn: with what the call takes then, less than clients wait for an answer.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// What one call was counted against. Goes with the request to whoever learns who calls.
#[derive(Clone)]
pub(super) struct Meter(Arc<Counted>);

struct Counted {
    class: Class,
    told: Mutex<Vec<Told>>,
    /// A user has paid for it with a turn.
    paid: AtomicBool,
}

impl Meter {
    /// Counts the call against its user and device, and waits for the user's turn.
    ///
    /// # Errors
    /// When either has spent its allowance, or that turn is more than [`WAIT_MAX`] away.
    pub(super) async fn caller(&self, parts: &Parts, who: &Identity) -> Result<(), Problem> {
        for told in parts.limits.caller(Instant::now(), self.0.class, who).into_iter().flatten() {
            self.0.told.lock().push(told);
            told.left?;
        }
        take_turn(parts, &Spender::User(who.user.clone())).await?;
        self.0.paid.store(true, Ordering::Relaxed);
        Ok(())
    }
}

/// Waits until `who` may have one more call.
async fn take_turn(parts: &Parts, who: &Spender) -> Result<(), TooFast> {
    let now = Instant::now();
    if let Some(turn) = parts.limits.turn(now, who).filter(|turn| turn.at > now + WAIT_MAX) {
        return Err(TooFast { retry_after: turn.at - now });
    }
    if let Some(turn) = parts.limits.spend(now, who, Cost::CALL) {
        sleep_until(turn.at).await;
    }
    Ok(())
}

/// Keeps a refusal back, so that whoever floods waits for it before they ask again.
async fn hold_refusal(parts: &Parts, address: Option<IpAddr>) {
    if take_turn(parts, &Spender::Refused(address)).await.is_err() {
        sleep_until(Instant::now() + WAIT_MAX).await;
    }
}

/// Around every call.
pub(super) async fn meter(
    State((parts, class, figures)): State<(Arc<Parts>, Class, Arc<CallFigures>)>,
    mut request: Request,
    next: Next,
) -> Response {
    let begun = Instant::now();
    let Address(address) = Address::of(request.extensions());
    let told = parts.limits.address(begun, class, address);
    let counted = Arc::new(Counted { class, told: Mutex::new(vec![told]), paid: false.into() });
    let mut response = match told.left {
        Ok(_) => {
            request.extensions_mut().insert(Meter(Arc::clone(&counted)));
            next.run(request).await
        }
        Err(too_fast) => Failure(Problem::from(too_fast)).into_response(),
    };
    figures.answered(response.status().as_u16(), begun.elapsed().as_secs_f64());
    if response.status().is_client_error() && !counted.paid.load(Ordering::Relaxed) {
        hold_refusal(&parts, address).await;
    }
    write(response.headers_mut(), &counted.told.lock());
    response
}

/// Around the answer to what is no call.
pub(super) async fn stray(
    State(parts): State<Arc<Parts>>,
    Address(address): Address,
    request: Request,
    next: Next,
) -> Response {
    hold_refusal(&parts, address).await;
    next.run(request).await
}

/// All policies that applied, and the allowance of which least is left.
fn write(headers: &mut HeaderMap, told: &[Told]) {
    let policies: Vec<String> = told.iter().map(policy).collect();
    let share = |told: &Told| match told.left {
        Ok(left) => left.count.saturating_mul(1 << 20) / u64::from(told.rate.burst),
        Err(_) => 0,
    };
    let Some(least) = told.iter().min_by_key(|told| share(told)) else { return };
    for (name, value) in [(POLICY, policies.join(", ")), (STANDING, standing(least))] {
        let value = HeaderValue::from_str(&value).expect("names and numbers are ASCII");
        headers.insert(name, value);
    }
}

/// So many in the time in which all of them come back.
fn policy(told: &Told) -> String {
    let Rate { per_second, burst } = told.rate;
    format!("\"{}\";q={burst};w={}", told.name, burst.div_ceil(per_second))
}

fn standing(told: &Told) -> String {
    let (count, wait) = match told.left {
        Ok(left) => (left.count, left.full_in),
        Err(too_fast) => (0, too_fast.retry_after),
    };
    format!("\"{}\";r={count};t={}", told.name, seconds(wait))
}

fn seconds(wait: Duration) -> u64 {
    wait.as_secs() + u64::from(wait.subsec_nanos() > 0)
}
