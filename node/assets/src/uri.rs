//! Finds and normalizes the asset URIs in a message's attachments. External URIs pass through
//! unchanged.

use std::collections::BTreeSet;

use chat::{AssetId, Body};

/// What an attachment URI refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum UriTarget {
    /// An asset of this cluster, which may or may not exist.
    Asset(AssetId),
    /// An asset path with a malformed id.
    Invalid,
    /// Not an asset path.
    External,
}

/// Rewrites a message's asset URIs to the path at which every node serves them, and drops the
/// client's description of the assets.
///
/// Clients may prefix the path with a node's address, or send the URL of a resumable upload. The
/// host in the URI is ignored, for two reasons. A retry must normalize to the same text as the
/// first attempt, whichever node handles it. And a node does not know all the host names by which
/// clients reach it.
pub fn normalize_asset_uris(mut body: Body) -> Body {
    body.attachments.clear();
    for uri in &mut body.attachment_uris {
        if let Some(path) = normalized_path(uri) {
            *uri = path;
        }
    }
    body
}

/// Returns the asset path for an absolute asset URL or an upload URL, or `None` if `uri` needs no
/// rewriting.
fn normalized_path(uri: &str) -> Option<String> {
    let path = match uri.split_once("://") {
        Some(("https" | "http", rest)) => rest.split_at(rest.find('/')?).1,
        _ => uri,
    };
    let upload = path.strip_prefix("/v1/uploads/").and_then(|upload| upload.split_once('-'));
    if let Some((_, id)) = upload {
        let id: AssetId = id.parse().ok()?;
        return Some(format!("/v1.0/asset/{id}"));
    }
    let is_absolute_asset_url = path != uri && matches!(classify(path), UriTarget::Asset(_));
    is_absolute_asset_url.then(|| path.to_owned())
}

/// Returns the assets that a message references, or `None` if an asset URI has a malformed id.
pub fn referenced_assets(body: &Body) -> Option<BTreeSet<AssetId>> {
    let mut assets = BTreeSet::new();
    for uri in &body.attachment_uris {
        match classify(uri) {
            UriTarget::Asset(id) => {
                assets.insert(id);
            }
            UriTarget::Invalid => return None,
            UriTarget::External => {}
        }
    }
    Some(assets)
}

fn classify(uri: &str) -> UriTarget {
    let path = uri.split(['?', '#']).next().unwrap_or(uri);
    match AssetId::from_path(path) {
        Some(Ok(id)) => UriTarget::Asset(id),
        Some(Err(_)) => UriTarget::Invalid,
        None => UriTarget::External,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn asset_urls_are_normalized_to_paths_whatever_the_host() {
        const ID: &str = "30313233343536373839616263646566";
        let normalize = |uri: String| {
            let body = normalize_asset_uris(Body { attachment_uris: vec![uri], ..Body::default() });
            body.attachment_uris.concat()
        };
        for (uri, path) in [
            (format!("https://127.0.0.1:7400/v1.0/asset/{ID}"), format!("/v1.0/asset/{ID}")),
            (format!("http://[::1]:7403/asset/{ID}?size=small"), format!("/asset/{ID}?size=small")),
            (format!("https://chat.example/v1/uploads/2-{ID}"), format!("/v1.0/asset/{ID}")),
            (format!("/v1/uploads/2-{ID}"), format!("/v1.0/asset/{ID}")),
        ] {
            assert_eq!(normalize(uri.clone()), path, "{uri}");
            assert_eq!(normalize(path.clone()), path, "normalization is idempotent");
        }
        for external in [
            "https://example.com/asset/1".to_owned(),
            "https://example.com".to_owned(),
            format!("https://example.com/files/asset/{ID}"),
            format!("ftp://example.com/asset/{ID}"),
            format!("/asset/{ID}?from=https://example.com/asset/{ID}"),
            "/v1/uploads/2-1".to_owned(),
        ] {
            assert_eq!(normalize(external.clone()), external);
        }
    }

    #[test]
    fn uris_are_classified_as_asset_external_or_invalid() {
        let id: AssetId = "30313233343536373839616263646566".parse().expect("an id");
        for uri in [
            "/asset/30313233343536373839616263646566",
            "/v1.0/asset/30313233343536373839616263646566",
            "/asset/30313233343536373839616263646566?size=small",
            "/asset/30313233343536373839616263646566#top",
        ] {
            assert_eq!(classify(uri), UriTarget::Asset(id), "{uri}");
        }
        for uri in ["https://example.com/asset/1", "asset/1", "data:,x", "/v2/asset/1", ""] {
            assert_eq!(classify(uri), UriTarget::External, "{uri}");
        }
        for uri in ["/asset/", "/asset/7", "/v1.0/asset/3031323334353637383961626364656G"] {
            assert_eq!(classify(uri), UriTarget::Invalid, "{uri}");
        }
    }
}
