//! Attachments: how a message describes them, how they are encrypted, and downloading them.
//!
//! The format is shared with the TypeScript SDK, and described in `docs/reference/files.md`.

use std::io::Write as _;
use std::path::Path;

use chat::AssetId;
use proto::frames;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use serde::{Deserialize, Serialize};
use tempfile::NamedTempFile;
use transport::http::{Method, Response};
use url::form_urlencoded;

use super::shared::{Shared, blocking, exchange};
use super::{Messenger, Result, SynodError};
use crate::RestError;
use crate::rest::RestRequest;

/// The size of each encrypted segment except the last, including its tag. Each request transfers
/// this much.
pub(super) const SEGMENT_BYTES: u64 = 1 << 20;
pub(super) const TAG_BYTES: u64 = 16;

/// A file to attach to a message.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewFile {
    /// Where the file is on this device. It can be deleted once the message is queued.
    pub path: String,
    /// The name that the recipients see. By default, the last part of the path.
    pub name: Option<String>,
    /// Its media type, such as `image/jpeg`. Without one, other clients offer it only as a download.
    pub media_type: Option<String>,
    /// Its dimensions or duration, so that the recipients can lay it out before it has loaded.
    pub media: Option<MediaInfo>,
}

impl NewFile {
    /// Returns the file at `path`, with this media type.
    pub fn new(path: impl Into<String>, media_type: impl Into<String>) -> NewFile {
        NewFile { path: path.into(), media_type: Some(media_type.into()), ..NewFile::default() }
    }
}

/// The dimensions or duration of a picture or a recording. The sender supplies these values, so
/// they may be wrong.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MediaInfo {
    /// In pixels.
    pub width: Option<u32>,
    /// In pixels.
    pub height: Option<u32>,
    /// In milliseconds.
    pub duration_ms: Option<u32>,
    /// Whether it is a voice note.
    pub is_voice: bool,
}

/// A file of a stored message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attachment {
    /// Where the file is. In an encrypted conversation it includes the file's key, so do not log it.
    pub uri: String,
    /// The name that its sender chose. It may be empty. Never use it as a path.
    pub name: String,
    /// The media type that its sender declared. It may be empty.
    pub media_type: String,
    /// Its size in bytes, if the message says so.
    pub size: Option<u64>,
    /// Its dimensions or duration.
    pub media: MediaInfo,
    /// Whether `uri` is a link to another server, which `Files::download` does not follow.
    pub is_link: bool,
}

impl Attachment {
    pub(super) fn all_of(body: &frames::MessageBody) -> Vec<Attachment> {
        let attachment = |uri: &String| {
            let asset = asset_of(uri);
            let mut described = body.attachments.iter();
            let described =
                described.find(|file| asset.is_some_and(|id| file.asset == id.as_bytes()[..]));
            let number = |name| parameter(uri, name)?.parse().ok().filter(|number| *number > 0);
            Attachment {
                uri: uri.clone(),
                name: described.map(|file| file.name.clone()).unwrap_or_default(),
                media_type: described.map(|file| file.media_type.clone()).unwrap_or_default(),
                size: described.map(|file| file.size),
                media: MediaInfo {
                    width: number("width"),
                    height: number("height"),
                    duration_ms: number("durationMs"),
                    is_voice: parameter(uri, "voice").is_some_and(|value| value == "true"),
                },
                is_link: asset.is_none(),
            }
        };
        body.attachment_uris.iter().take(chat::limits::ATTACHMENTS_MAX).map(attachment).collect()
    }
}

pub(super) fn asset_of(uri: &str) -> Option<AssetId> {
    AssetId::from_path(uri.split(['?', '#']).next()?)?.ok()
}

/// Returns a parameter of the URI's fragment, which the cluster stores without reading it.
fn parameter(uri: &str, name: &str) -> Option<String> {
    let mut parameters = form_urlencoded::parse(uri.split_once('#')?.1.as_bytes());
    parameters.find(|(found, _)| found == name).map(|(_, value)| value.into_owned())
}

/// Returns the URI by which a message refers to an uploaded file. `key` is in hexadecimal.
pub(super) fn attachment_uri(asset: AssetId, key: Option<&str>, media: MediaInfo) -> String {
    let numbers =
        [("width", media.width), ("height", media.height), ("durationMs", media.duration_ms)];
    let mut parameters = Vec::from_iter(key.map(|key| format!("key={key}")));
    parameters
        .extend(numbers.iter().filter_map(|(name, number)| Some(format!("{name}={}", (*number)?))));
    parameters.extend(media.is_voice.then(|| "voice=true".to_owned()));
    let separator = if parameters.is_empty() { "" } else { "#" };
    format!("/v1.0/asset/{asset}{separator}{}", parameters.join("&"))
}

/// The AES-256-GCM key of one file.
#[derive(Clone)]
pub(super) struct FileKey(LessSafeKey);

impl FileKey {
    pub(super) fn parse(hexadecimal: &str) -> Result<FileKey> {
        let bytes = hex::decode(hexadecimal).map_err(|_| damaged())?;
        Ok(FileKey(LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &bytes).map_err(|_| damaged())?)))
    }

    /// Encrypts a segment in place, and appends its tag.
    pub(super) fn seal(&self, index: u64, is_last: bool, segment: &mut Vec<u8>) -> Result<()> {
        self.0
            .seal_in_place_append_tag(nonce(index, is_last)?, Aad::empty(), segment)
            .map_err(|_| damaged())
    }

    /// Decrypts a segment in place, and removes its tag.
    fn open(&self, index: u64, is_last: bool, segment: &mut Vec<u8>) -> Result<()> {
        let opened = self.0.open_in_place(nonce(index, is_last)?, Aad::empty(), segment);
        let length = opened.map_err(|_| damaged())?.len();
        segment.truncate(length);
        Ok(())
    }
}

/// Returns the nonce for encrypting one segment of a file.
///
/// Each key encrypts one file that never changes, so the segment's index alone makes the nonce
/// unique. The nonce's last byte says whether the segment is the final one, so a node cannot drop
/// the end of the file without being detected.
fn nonce(index: u64, is_last: bool) -> Result<Nonce> {
    let mut nonce = [0; 12];
    nonce[7..11].copy_from_slice(&u32::try_from(index).map_err(|_| damaged())?.to_be_bytes());
    nonce[11] = u8::from(!is_last);
    Ok(Nonce::assume_unique_for_key(nonce))
}

fn damaged() -> SynodError {
    SynodError::refused("damaged_file", "the file is not what its message describes")
}

/// Downloads files. To send one, put it in [`NewMessage::files`](super::NewMessage::files).
///
/// ```no_run
/// # use synod_client::messenger::*;
/// # async fn example(messenger: Messenger, received: Message) -> Result<()> {
/// let files = vec![NewFile::new("holiday.jpg", "image/jpeg")];
/// messenger.messages().enqueue(&received.peer, NewMessage { files, ..NewMessage::default() }).await?;
///
/// let progress = |done, total| println!("{done} of {total} bytes");
/// messenger.files().download(&received.attachments[0], "received.jpg", progress).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Files(pub(super) Messenger);

impl Files {
    /// Downloads an attachment to `path`, and decrypts it if it is encrypted.
    ///
    /// The download holds 1 MiB in memory at a time, and continues on another node if one fails.
    /// After each part, it calls `on_progress` with the number of bytes downloaded and the total
    /// size.
    ///
    /// The file appears at `path` only when it is complete, and replaces any file that was there. A
    /// call that fails or is cancelled leaves nothing behind.
    ///
    /// # Errors
    /// The code `damaged_file` if the file cannot be decrypted, or is larger than its message says.
    pub async fn download(
        &self,
        attachment: &Attachment,
        path: &str,
        on_progress: impl Fn(u64, u64) + Send,
    ) -> Result<()> {
        let file = download(&self.0.shared, attachment, Path::new(path), on_progress).await?;
        file.persist(path).map(drop).map_err(|error| SynodError::of_file(Path::new(path), error))
    }
}

/// Downloads an attachment to a temporary file in the directory of `beside`.
pub(super) async fn download(
    shared: &Shared,
    attachment: &Attachment,
    beside: &Path,
    on_progress: impl Fn(u64, u64) + Send,
) -> Result<NamedTempFile> {
    let link = || SynodError::invalid("attachment", "is a link, and not a file in the cluster");
    let asset = asset_of(&attachment.uri).ok_or_else(link)?;
    let key = parameter(&attachment.uri, "key").as_deref().map(FileKey::parse).transpose()?;
    let directory =
        beside.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let mut file =
        NamedTempFile::new_in(directory).map_err(|it| SynodError::of_file(directory, it))?;
    for index in 0.. {
        let (mut segment, stored_size) = fetch_segment(shared, asset, index).await?;
        let count = stored_size.div_ceil(SEGMENT_BYTES).max(1);
        let overhead = if key.is_some() { TAG_BYTES } else { 0 };
        let size = stored_size.saturating_sub(count * overhead);
        let expected = stored_size.saturating_sub(index * SEGMENT_BYTES).min(SEGMENT_BYTES);
        if attachment.size.is_some_and(|claimed| size > claimed) || segment.len() as u64 != expected
        {
            return Err(damaged());
        }
        let (key, is_last) = (key.clone(), index + 1 >= count);
        file = blocking(move || {
            key.map_or(Ok(()), |key| key.open(index, is_last, &mut segment))?;
            file.write_all(&segment).map_err(|error| SynodError::of_file(file.path(), error))?;
            Ok(file)
        })
        .await?;
        on_progress(((index + 1) * (SEGMENT_BYTES - overhead)).min(size), size);
        if is_last {
            break;
        }
    }
    Ok(file)
}

/// Downloads one segment of an asset, and returns it with the size of the whole asset.
async fn fetch_segment(shared: &Shared, asset: AssetId, index: u64) -> Result<(Vec<u8>, u64)> {
    let mut request = RestRequest::new(Method::GET, format!("/v1.0/asset/{asset}"), None);
    let start = index * SEGMENT_BYTES;
    request.headers.push(("range", format!("bytes={start}-{}", start + SEGMENT_BYTES - 1)));
    let fetch = |client| async move {
        match exchange(&client, &request).await {
            // Status 416 (range not satisfiable) for the first segment means that the file is
            // empty.
            Err(RestError::Refused { status: 416, .. }) if index == 0 => Ok((Vec::new(), 0)),
            Err(error) => Err(error),
            Ok(response) => {
                let range = header(&response, "content-range");
                let size = range.and_then(|range| range.rsplit_once('/')?.1.parse().ok());
                Ok((response.body.to_vec(), size.unwrap_or(response.body.len() as u64)))
            }
        }
    };
    shared.with_client(fetch).await
}

pub(super) fn header<'a>(response: &'a Response, name: &str) -> Option<&'a str> {
    response.headers.get(name)?.to_str().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segment_opens_only_at_its_own_position() {
        let key = FileKey::parse(&"ab".repeat(32)).unwrap();
        let mut sealed = b"hello".to_vec();
        key.seal(3, false, &mut sealed).unwrap();
        assert_eq!(key.open(2, false, &mut sealed.clone()), Err(damaged()));
        assert_eq!(
            key.open(3, true, &mut sealed.clone()),
            Err(damaged()),
            "the file was cut short"
        );
        key.open(3, false, &mut sealed).unwrap();
        assert_eq!(sealed, b"hello");
        assert!(FileKey::parse("abcd").is_err());
    }

    #[test]
    fn uri_carries_the_key_and_the_shape() {
        let asset = AssetId::from_bytes(&[7; 16]).unwrap();
        let media =
            MediaInfo { width: Some(4), height: Some(3), duration_ms: None, is_voice: true };
        let uri = attachment_uri(asset, Some("ab"), media);
        assert_eq!(uri, format!("/v1.0/asset/{asset}#key=ab&width=4&height=3&voice=true"));
        let attachment_uris = vec![uri, "https://example.com/a#width=0&height=-1".to_owned()];
        let all =
            Attachment::all_of(&frames::MessageBody { attachment_uris, ..Default::default() });
        assert_eq!((all[0].media, all[0].is_link), (media, false));
        assert_eq!((all[1].media, all[1].is_link), (MediaInfo::default(), true));
    }
}
