//! Makes the preview of a web page for a user who is about to send a link to it.
//!
//! A browser cannot read another site's page, so the node fetches it. The user chooses the address,
//! so every request, including each redirect and the image, uses the same HTTP client as webhooks.
//! That client refuses private addresses. Nothing is stored or cached, because a cache would reveal
//! to one user what others have linked to.

mod metadata;

use std::sync::Arc;
use std::time::Duration;

use api_types::link_previews::{LinkPreview, LinkPreviewRequest};
use axum::Json;
use axum::extract::State;
use chat::limits::PREVIEW_URL_BYTES_MAX;
use proto::{Problem, ProblemCode};
use runtime::outgoing::OutgoingHttp;
use runtime::pool::FairPool;
use tokio::time::{Instant, timeout_at};
use transport::outgoing::{Error, Request, Response};
use url::Url;

use self::metadata::Metadata;
use crate::ApiState;
use crate::caller::Caller;
use crate::extract::{ApiJson, invalid_field};
use crate::problems::ApiError;

/// How much of a page is read. The tags that describe it are near its start.
const PAGE_BYTES_MAX: usize = 1 << 20;
/// The maximum size of a preview's image. If the image is larger, the preview has none.
const IMAGE_BYTES_MAX: usize = 1 << 20;
/// The time allowed for fetching the page and its image together, including redirects.
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
const REDIRECTS_MAX: usize = 5;
/// The most previews that one node makes at once. Each may hold a page and an image in memory.
const FETCHES_MAX: usize = 32;

/// Make the preview of a link.
///
/// The node fetches the page, and returns its title, description and image. Send the result as the `linkPreview` of
/// a message, so that its readers need not contact the site. It is `not_allowed` unless the cluster setting
/// `link_previews` is on. The node learns the address, so in an encrypted conversation, ask the user first.
///
/// A user may ask for 20 previews at once, and then for one a second. A page that does not answer within five
/// seconds is `not_found`.
#[utoipa::path(
    post,
    path = "/v1/link-previews",
    operation_id = "createLinkPreview",
    tag = "Messages",
    request_body = LinkPreviewRequest,
    responses((status = 200, description = "What the page says about itself, which may be nothing.", body = LinkPreview)),
    extensions(("x-problem-codes" = json!(["not_allowed", "target_not_allowed", "not_found"]))),
)]
pub(crate) async fn create(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    ApiJson(request): ApiJson<LinkPreviewRequest>,
) -> Result<Json<LinkPreview>, ApiError> {
    if !state.cluster.settings().link_previews {
        let detail = "link previews are off; an operator can turn them on with `synod settings set link_previews=true`";
        return Err(Problem::new(ProblemCode::NotAllowed, detail).into());
    }
    if request.url.len() > PREVIEW_URL_BYTES_MAX {
        let reason = format!("must have at most {PREVIEW_URL_BYTES_MAX} bytes");
        return Err(invalid_field("url", reason).into());
    }
    let url = Url::parse(&request.url).map_err(|error| {
        invalid_field(
            "url",
            format!("must be a whole address, such as https://example.org/ ({error})"),
        )
    })?;
    state.limits.charge_link_preview(Instant::now(), &caller.user).map_err(Problem::from)?;
    let _permit = state.link_previews.fetches.try_acquire(&caller.user)?;
    let preview = state.link_previews.fetch_preview(url).await?;
    Ok(Json(LinkPreview { url: request.url, ..LinkPreview::from(&preview) }))
}

/// Fetches linked pages, a limited number at a time.
pub struct LinkPreviewFetcher {
    http: Arc<dyn OutgoingHttp>,
    fetches: FairPool,
}

impl LinkPreviewFetcher {
    /// Creates a fetcher. `http` decides which addresses it may reach.
    pub fn new(http: Arc<dyn OutgoingHttp>) -> Self {
        Self { http, fetches: FairPool::new("link previews", FETCHES_MAX) }
    }

    /// Fetches the page and builds its preview, leaving the preview's `url` field for the caller to
    /// set. An image that cannot be fetched is left out.
    async fn fetch_preview(&self, url: Url) -> Result<chat::LinkPreview, Problem> {
        let deadline = Instant::now() + FETCH_TIMEOUT;
        let (url, page) = self.fetch(url, "text/html", PAGE_BYTES_MAX, deadline).await?;
        let Metadata { title, description, image } =
            Metadata::parse(page.content_type.as_deref(), &page.body);
        let mut preview = chat::LinkPreview { title, description, ..chat::LinkPreview::default() };
        if let Some(image) = image.and_then(|image| url.join(&image).ok())
            && let Ok((_, image)) = self
                .fetch(image, "image/png, image/jpeg, image/webp", IMAGE_BYTES_MAX + 1, deadline)
                .await
            && image.body.len() <= IMAGE_BYTES_MAX
        {
            preview.image = image.body.into();
        }
        Ok(preview)
    }

    /// Follows redirects from `url`, and returns the last address with its successful response.
    async fn fetch(
        &self,
        mut url: Url,
        accept: &str,
        bytes_max: usize,
        deadline: Instant,
    ) -> Result<(Url, Response), Problem> {
        for _ in 0..=REDIRECTS_MAX {
            url.set_fragment(None);
            let headers = vec![
                ("accept", accept.to_owned()),
                ("user-agent", "synod-link-preview/1".to_owned()),
            ];
            let request = Request { url: url.to_string(), headers, body: Default::default() };
            let response = timeout_at(deadline, self.http.get(request, bytes_max)).await;
            let response =
                response.map_err(|_| unreadable("it took too long"))?.map_err(to_problem)?;
            match (response.status, &response.location) {
                (200..300, _) => return Ok((url, response)),
                (300..400, Some(location)) => {
                    url = url
                        .join(location)
                        .map_err(|_| unreadable("it redirects to an invalid address"))?;
                }
                (status, _) => return Err(unreadable(&format!("it answers with status {status}"))),
            }
        }
        Err(unreadable("it redirects too often"))
    }
}

fn to_problem(error: Error) -> Problem {
    match error {
        Error::InvalidUrl(_) | Error::PrivateAddress => Problem::new(
            ProblemCode::TargetNotAllowed,
            format!("the page may not be fetched: {error}"),
        )
        .with_field("url"),
        // Omit the error's details, which would reveal information about the node's own network,
        // such as its proxy.
        Error::Unreachable(_) | Error::Interrupted(_) => unreadable("it does not answer"),
    }
}

/// Builds the problem for a page that cannot be read. The site is at fault, not the cluster, so
/// this uses a problem code that does not make the client retry on another node.
fn unreadable(reason: &str) -> Problem {
    let detail =
        format!("the page cannot be read, because {reason}; send the link without a preview");
    Problem::new(ProblemCode::NotFound, detail).with_field("url")
}
