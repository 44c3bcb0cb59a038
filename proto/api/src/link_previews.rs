//! Previews of the pages that messages link to.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::assets::image_media_type;

/// Asks for the preview of a page.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LinkPreviewRequest {
    /// The page's address. It must be public, and start with `https://`.
    #[schema(max_length = 2048)]
    pub url: String,
}

/// Describes a linked page.
///
/// In a message, the preview is supplied by the sender, so it may not match the real page. Always
/// show the host of `url` with it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LinkPreview {
    /// The page's address, as it was linked.
    #[schema(max_length = 2048)]
    pub url: String,
    /// The page's title. At most 512 bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 512, nullable = false)]
    pub title: Option<String>,
    /// A summary of the page. At most 512 bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 512, nullable = false)]
    pub description: Option<String>,
    /// A PNG, JPEG or WebP image, as a `data:` URL in base64.
    ///
    /// A node fetches images of up to 1 MiB, but a message accepts only 8 KiB. Scale the image down
    /// or omit it before sending.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub image: Option<String>,
}

impl From<&chat::LinkPreview> for LinkPreview {
    fn from(preview: &chat::LinkPreview) -> Self {
        let unless_empty = |text: &String| (!text.is_empty()).then(|| text.clone());
        let data_url =
            |media_type| format!("data:{media_type};base64,{}", STANDARD.encode(&preview.image));
        Self {
            url: preview.url.clone(),
            title: unless_empty(&preview.title),
            description: unless_empty(&preview.description),
            image: image_media_type(&preview.image).map(data_url),
        }
    }
}

impl LinkPreview {
    /// Returns the stored form, or `None` if `image` is not a `data:` URL in base64.
    pub(crate) fn into_stored(self) -> Option<chat::LinkPreview> {
        let image = match self.image {
            Some(url) => {
                STANDARD.decode(url.strip_prefix("data:")?.split_once(";base64,")?.1).ok()?
            }
            None => Vec::new(),
        };
        let (title, description) =
            (self.title.unwrap_or_default(), self.description.unwrap_or_default());
        Some(chat::LinkPreview { url: self.url, title, description, image })
    }
}
