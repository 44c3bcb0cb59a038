//! Uploads the files of queued messages with the tus protocol, so that an upload continues where it
//! was after a lost connection or a restart.
//!
//! A file is copied into the client's directory first. The application may then delete or change
//! the original. The copy also ensures that an upload which resumes with the same key encrypts the
//! same bytes.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chat::AssetId;
use chat::limits::{FILE_NAME_BYTES_MAX, MEDIA_TYPE_BYTES_MAX};
use serde::{Deserialize, Serialize};
use transport::http::{Method, Response};

use super::files::{FileKey, SEGMENT_BYTES, TAG_BYTES, attachment_uri, header};
use super::session::create_private_dir;
use super::shared::{blocking, exchange};
use super::{MediaInfo, NewFile, Result, SynodError};
use crate::rest::RestRequest;
use crate::{Client, RestError, entropy};

const UPLOADS_PATH: &str = "/v1/uploads";

/// A file of a queued message.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct StagedFile {
    /// The file name of the copy. The full path is not stored, because iOS can move an app's
    /// directory.
    pub(super) copy: String,
    pub(super) name: String,
    pub(super) media_type: String,
    pub(super) size: u64,
    pub(super) media: MediaInfo,
    pub(super) upload: Option<Upload>,
    /// How many bytes the cluster has, as last seen.
    pub(super) uploaded: u64,
}

/// An upload that the cluster has created.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Upload {
    pub(super) location: String,
    /// The file's encryption key in hexadecimal, if the file is encrypted.
    pub(super) key: Option<String>,
    pub(super) is_complete: bool,
}

impl StagedFile {
    /// Checks `file`, and makes a durable copy of it in `directory`. This does blocking IO.
    pub(super) fn copy_from(file: NewFile, directory: &Path) -> Result<StagedFile> {
        let path = Path::new(&file.path);
        let default_name = || path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let name = file.name.unwrap_or_else(default_name);
        let media_type = file.media_type.unwrap_or_default();
        if name.len() > FILE_NAME_BYTES_MAX || media_type.len() > MEDIA_TYPE_BYTES_MAX {
            let detail =
                format!("may have a name and a type of at most {FILE_NAME_BYTES_MAX} bytes");
            return Err(SynodError::invalid("files", detail));
        }
        // Accept only regular files. Opening a pipe would block, and copying a device might never
        // end.
        let is_regular = path.metadata().map_err(|it| SynodError::of_file(path, it))?.is_file();
        if !is_regular {
            return Err(SynodError::of_file(path, "not a regular file"));
        }
        let mut source = File::open(path).map_err(|error| SynodError::of_file(path, error))?;
        create_private_dir(directory)?;
        let copy = hex::encode(entropy::random_bytes::<16>());
        let mut write_copy = || {
            let mut target = tempfile::NamedTempFile::new_in(directory)?;
            let size = io::copy(&mut source, target.as_file_mut())?;
            target.persist(directory.join(&copy))?.sync_all()?;
            for directory in directory.ancestors().take(2) {
                File::open(directory)?.sync_all()?;
            }
            io::Result::Ok(size)
        };
        let size = write_copy().map_err(|error| SynodError::of_file(directory, error))?;
        let media = file.media.unwrap_or_default();
        Ok(StagedFile { copy, name, media_type, size, media, upload: None, uploaded: 0 })
    }

    /// Returns the file's existing upload if it can be continued. That requires the upload to be
    /// encrypted if `is_encrypted` is true, and unencrypted otherwise.
    pub(super) fn usable_upload(&self, is_encrypted: bool) -> Option<&Upload> {
        self.upload.as_ref().filter(|upload| upload.key.is_some() == is_encrypted)
    }

    /// Returns the URI and the description with which a message refers to the uploaded file.
    pub(super) fn attachment(&self) -> Option<(String, chat::Attachment)> {
        let upload = self.upload.as_ref()?;
        let asset = upload.asset()?;
        let (name, media_type) = (self.name.clone(), self.media_type.clone());
        let described = chat::Attachment { asset, name, media_type, size: self.size };
        Some((attachment_uri(asset, upload.key.as_deref(), self.media), described))
    }

    /// Returns the number of bytes to upload, which for an encrypted file includes the tag of each
    /// segment.
    pub(super) fn stored_size(&self, is_encrypted: bool) -> u64 {
        let segments = self.size.div_ceil(SEGMENT_BYTES - TAG_BYTES).max(1);
        self.size + if is_encrypted { segments * TAG_BYTES } else { 0 }
    }

    /// Creates an upload. If `is_encrypted`, the upload gets a new key, and the cluster learns only
    /// the file's size, not its name or type.
    pub(super) async fn create_upload(
        &self,
        client: &Client,
        is_encrypted: bool,
    ) -> Result<Upload> {
        let mut request = tus_request(Method::POST, UPLOADS_PATH);
        request.headers.push(("upload-length", self.stored_size(is_encrypted).to_string()));
        let fields = [("filename", &self.name), ("filetype", &self.media_type)];
        let fields = fields.iter().filter(|(_, value)| !is_encrypted && !value.is_empty());
        let fields = Vec::from_iter(
            fields.map(|(name, value)| format!("{name} {}", STANDARD.encode(value))),
        );
        request.headers.extend((!fields.is_empty()).then(|| ("upload-metadata", fields.join(","))));
        let response = exchange(client, &request).await?;
        let location =
            header(&response, "location").and_then(|url| url.get(url.find(UPLOADS_PATH)?..));
        let upload = Upload {
            location: location.unwrap_or_default().to_owned(),
            key: is_encrypted.then(|| hex::encode(entropy::random_bytes::<32>())),
            is_complete: false,
        };
        upload.asset().ok_or_else(|| SynodError::unknown("the node named no upload"))?;
        Ok(upload)
    }
}

impl Upload {
    /// Returns the asset id in the upload's location, which is `/v1/uploads/{node}-{asset}`.
    fn asset(&self) -> Option<AssetId> {
        self.location.rsplit_once('-')?.1.parse().ok()
    }

    /// Asks how many bytes the cluster has. Returns `None` if the upload has expired.
    pub(super) async fn offset(&self, client: &Client) -> Result<Option<u64>> {
        match exchange(client, &tus_request(Method::HEAD, &self.location)).await {
            Err(RestError::Refused { status: 404 | 410, .. }) => Ok(None),
            // Treat any other refusal as temporary, because a response to HEAD has no body that
            // could say whether to try again.
            Err(error @ RestError::Refused { .. }) => Err(SynodError::unavailable(error)),
            response => offset_of(&response?).map(Some),
        }
    }

    /// Sends the part of the file `copy` that starts at `offset`, and returns the next offset.
    pub(super) async fn append(&self, client: &Client, copy: PathBuf, offset: u64) -> Result<u64> {
        let key = self.key.as_deref().map(FileKey::parse).transpose()?;
        let part = blocking(move || read_part(&copy, key.as_ref(), offset)).await?;
        let mut request = tus_request(Method::PATCH, &self.location);
        request.headers.push(("content-type", "application/offset+octet-stream".to_owned()));
        request.headers.push(("upload-offset", offset.to_string()));
        request.body = Some(part.into());
        match exchange(client, &request).await {
            // Treat these refusals as temporary. They mean that an earlier attempt has moved the
            // offset or is still running, or that the upload has expired.
            Err(error @ RestError::Refused { status: 404 | 409 | 410 | 423, .. }) => {
                Err(SynodError::unavailable(error))
            }
            response => Some(offset_of(&response?)?)
                .filter(|next| *next > offset)
                .ok_or_else(|| SynodError::unknown("the upload makes no progress")),
        }
    }

    /// Returns the request that deletes the upload, which frees its share of the user's quota.
    pub(super) fn cancellation(&self) -> RestRequest<'static> {
        match self.asset().filter(|_| self.is_complete) {
            Some(asset) => RestRequest::new(Method::DELETE, format!("/v1.0/asset/{asset}"), None),
            None => tus_request(Method::DELETE, &self.location),
        }
    }
}

fn tus_request(method: Method, path: &str) -> RestRequest<'static> {
    let headers = vec![("tus-resumable", "1.0.0".to_owned())];
    RestRequest { headers, ..RestRequest::new(method, path, None) }
}

fn offset_of(response: &Response) -> Result<u64> {
    let offset = header(response, "upload-offset").and_then(|offset| offset.parse().ok());
    offset.ok_or_else(|| SynodError::unknown("the node named no offset"))
}

/// Returns the bytes to upload from `offset` to the end of the segment that contains it.
fn read_part(path: &Path, key: Option<&FileKey>, offset: u64) -> Result<Vec<u8>> {
    let index = offset / SEGMENT_BYTES;
    let plain_bytes = SEGMENT_BYTES - if key.is_some() { TAG_BYTES } else { 0 };
    let mut segment = Vec::new();
    let mut read = || {
        let mut file = File::open(path)?;
        file.seek(SeekFrom::Start(index * plain_bytes))?;
        (&file).take(plain_bytes).read_to_end(&mut segment)?;
        io::Result::Ok((index + 1) * plain_bytes >= file.metadata()?.len())
    };
    let is_last = read().map_err(|error| SynodError::of_file(path, error))?;
    key.map_or(Ok(()), |key| key.seal(index, is_last, &mut segment))?;
    segment.drain(..segment.len().min((offset % SEGMENT_BYTES) as usize));
    Ok(segment)
}
