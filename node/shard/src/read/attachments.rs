//! Determines the file names of a message's attachments, in the same way as the web client. Search
//! and previews use these names.

use std::borrow::Cow;

use chat::Body;
use percent_encoding::percent_decode_str;

/// Returns the file name of the attachment at `uri`. It tries, in order: the name of the asset, the
/// `name` parameter, and the last path segment if the link points outside the cluster.
pub fn file_name<'a>(uri: &'a str, body: &'a Body) -> Option<Cow<'a, str>> {
    let address = uri.split(['?', '#']).next()?;
    let asset = body.attachments.iter().find(|file| address.ends_with(&file.asset.to_string()));
    let uploaded = asset.map(|file| Cow::from(&file.name)).filter(|name| !name.is_empty());
    uploaded.or_else(|| fragment_parameter(uri, "name")).or_else(|| {
        let (_, host_and_path) = address.split_once("://")?;
        let (_, segment) = host_and_path.trim_end_matches('/').rsplit_once('/')?;
        Some(percent_decode_str(segment).decode_utf8_lossy())
    })
}

/// Returns the parameter `name` from the fragment of `uri`. Clients describe an attached file with
/// form-encoded parameters in that fragment.
pub fn fragment_parameter<'a>(uri: &'a str, name: &str) -> Option<Cow<'a, str>> {
    let (_, fragment) = uri.split_once('#')?;
    url::form_urlencoded::parse(fragment.as_bytes())
        .find_map(|(key, value)| (key == name).then_some(value))
}
