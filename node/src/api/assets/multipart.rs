//! Streaming parser for `multipart/form-data` (RFC 7578). It extracts the first file part and
//! ignores the rest of the form.

use bytes::{Buf as _, Bytes, BytesMut};
use futures::stream::{Stream, StreamExt as _};
use proto::{Problem, ProblemCode};

use super::DEFAULT_MEDIA_TYPE;

/// Longest boundary (RFC 2046, 5.1.1).
const BOUNDARY_BYTES_MAX: usize = 70;
/// Longest header section of one part.
const PART_HEADERS_BYTES_MAX: usize = 16 << 10;
/// Most bytes that may precede the file, such as other form fields.
const SKIPPED_BYTES_MAX: usize = 1 << 20;

/// Returns the boundary parameter of `media_type`, or `None` if it is not `multipart/form-data`.
pub(super) fn boundary(media_type: &str) -> Result<Option<String>, Problem> {
    let (essence, parameters) = media_type.split_once(';').unwrap_or((media_type, ""));
    if !essence.trim().eq_ignore_ascii_case("multipart/form-data") {
        return Ok(None);
    }
    let boundary = parameter(parameters, "boundary").unwrap_or_default();
    let is_valid_length = (1..=BOUNDARY_BYTES_MAX).contains(&boundary.len());
    match is_valid_length && !boundary.contains(['\r', '\n']) {
        true => Ok(Some(boundary)),
        false => Err(malformed("multipart/form-data requires a boundary of 1 to 70 characters")),
    }
}

/// Incremental reader of a multipart body.
pub(super) struct MultipartReader<S> {
    body: S,
    buffer: BytesMut,
    /// The bytes that end a part: CRLF, two hyphens and the boundary.
    delimiter: Vec<u8>,
    ended: bool,
}

impl<S: Stream<Item = Result<Bytes, Problem>> + Send + Unpin> MultipartReader<S> {
    pub(super) fn new(body: S, boundary: &str) -> Self {
        let delimiter = format!("\r\n--{boundary}").into_bytes();
        // Start with CRLF, because the first delimiter may open the body without a preceding line
        // break.
        Self { body, buffer: BytesMut::from(&b"\r\n"[..]), delimiter, ended: false }
    }

    /// Advances to the content of the first file part and returns its media type.
    ///
    /// # Errors
    /// `invalid_request` if the form is malformed or has no file, and any error of the body stream.
    pub(super) async fn seek_file(&mut self) -> Result<String, Problem> {
        let mut skipped = 0;
        loop {
            skipped += self.skip_part().await?;
            let headers = self.read_part_headers().await?;
            skipped += headers.len();
            if skipped > SKIPPED_BYTES_MAX {
                return Err(malformed("too much form data precedes the file"));
            }
            let headers = String::from_utf8_lossy(&headers);
            if is_file(&headers) {
                return Ok(header(&headers, "content-type")
                    .unwrap_or(DEFAULT_MEDIA_TYPE)
                    .to_owned());
            }
        }
    }

    /// Streams the content of the file, up to the delimiter that ends it.
    pub(super) fn into_content(self) -> impl Stream<Item = Result<Bytes, Problem>> + Send + Unpin {
        Box::pin(futures::stream::unfold(self, |mut form| async move {
            let chunk = form.next_chunk().await.transpose()?;
            Some((chunk, form))
        }))
    }

    async fn next_chunk(&mut self) -> Result<Option<Bytes>, Problem> {
        loop {
            if self.ended {
                return Ok(None);
            }
            if let Some(at) = find(&self.buffer, &self.delimiter) {
                self.ended = true;
                let last = self.buffer.split_to(at).freeze();
                return Ok((!last.is_empty()).then_some(last));
            }
            // The tail of the buffer may be the start of the delimiter.
            let safe_len = self.buffer.len().saturating_sub(self.delimiter.len() - 1);
            if safe_len > 0 {
                return Ok(Some(self.buffer.split_to(safe_len).freeze()));
            }
            self.fill_buffer().await?;
        }
    }

    /// Discards everything up to and including the next delimiter. Returns the number of bytes that
    /// preceded it.
    async fn skip_part(&mut self) -> Result<usize, Problem> {
        let mut skipped = 0;
        loop {
            if let Some(at) = find(&self.buffer, &self.delimiter) {
                self.buffer.advance(at + self.delimiter.len());
                return Ok(skipped + at);
            }
            let safe_len = self.buffer.len().saturating_sub(self.delimiter.len() - 1);
            self.buffer.advance(safe_len);
            skipped += safe_len;
            if skipped > SKIPPED_BYTES_MAX {
                return Err(malformed("too much form data precedes the file"));
            }
            self.fill_buffer().await?;
        }
    }

    /// Reads the header section of the part that starts at the current position.
    async fn read_part_headers(&mut self) -> Result<Bytes, Problem> {
        const END: &[u8] = b"\r\n\r\n";
        loop {
            if self.buffer.starts_with(b"--") {
                let detail =
                    "the form contains no file; send a part with a filename, or one named file";
                return Err(malformed(detail));
            }
            if let Some(at) = find(&self.buffer, END) {
                let headers = self.buffer.split_to(at).freeze();
                self.buffer.advance(END.len());
                return Ok(headers);
            }
            if self.buffer.len() > PART_HEADERS_BYTES_MAX {
                return Err(malformed("the headers of a form part are too long"));
            }
            self.fill_buffer().await?;
        }
    }

    async fn fill_buffer(&mut self) -> Result<(), Problem> {
        match self.body.next().await {
            Some(chunk) => self.buffer.extend_from_slice(&chunk?),
            None => return Err(malformed("the multipart body is truncated")),
        }
        Ok(())
    }
}

/// Returns the first position of `needle`, which must start with a carriage return.
fn find(haystack: &[u8], needle: &[u8]) -> Option<usize> {
    let mut from = 0;
    while let Some(at) = haystack[from..].iter().position(|byte| *byte == b'\r') {
        if haystack[from + at..].starts_with(needle) {
            return Some(from + at);
        }
        from += at + 1;
    }
    None
}

/// Returns whether a part is a file: it has a filename or, because not every client sends one, it
/// is named `file`.
fn is_file(headers: &str) -> bool {
    let disposition = header(headers, "content-disposition");
    let parameters = disposition.and_then(|value| value.split_once(';')).map(|(_, rest)| rest);
    parameters.is_some_and(|rest| {
        parameter(rest, "filename").is_some()
            || parameter(rest, "filename*").is_some()
            || parameter(rest, "name").as_deref() == Some("file")
    })
}

fn header<'a>(headers: &'a str, name: &str) -> Option<&'a str> {
    let mut lines = headers.split("\r\n").filter_map(|line| line.split_once(':'));
    lines.find(|(key, _)| key.trim().eq_ignore_ascii_case(name)).map(|(_, value)| value.trim())
}

/// Returns the value of a header parameter, which may be quoted.
fn parameter(text: &str, name: &str) -> Option<String> {
    let mut rest = text;
    loop {
        let (key, value) = rest.trim_start_matches([';', ' ', '\t']).split_once('=')?;
        let value = value.trim_start();
        let (value, after) = match value.strip_prefix('"') {
            Some(quoted) => quoted.split_once('"')?,
            None => value.split_once(';').unwrap_or((value, "")),
        };
        if key.trim().eq_ignore_ascii_case(name) {
            return Some(value.trim_end().to_owned());
        }
        rest = after;
    }
}

fn malformed(detail: &str) -> Problem {
    Problem::new(ProblemCode::InvalidRequest, detail)
}

#[cfg(test)]
mod tests {
    use super::*;

    const FORM: &[u8] = b"preamble\r\n--x1\r\ncontent-disposition: form-data; name=\"note\"\r\n\r\nhello\r\n\
        --x1\r\nContent-Disposition: form-data; name=\"f\"; filename=\"a;b.png\"\r\nContent-Type: image/png\r\n\r\n\
        \r\nfirst\r\n--x\r\n--x1 is not alone on its line\r\n--x1--\r\n";

    async fn read(form: &[u8], step: usize) -> Result<(String, Vec<u8>), ProblemCode> {
        let chunks: Vec<_> =
            form.chunks(step).map(|chunk| Ok(Bytes::copy_from_slice(chunk))).collect();
        let mut form = MultipartReader::new(futures::stream::iter(chunks), "x1");
        let media_type = form.seek_file().await.map_err(|problem| problem.code)?;
        let mut content = form.into_content();
        let mut bytes = Vec::new();
        while let Some(chunk) = content.next().await {
            bytes.extend_from_slice(&chunk.map_err(|problem| problem.code)?);
        }
        Ok((media_type, bytes))
    }

    #[tokio::test]
    async fn first_file_is_extracted_for_every_chunk_size() {
        for step in 1..FORM.len() {
            let (media_type, content) = read(FORM, step).await.expect("the form is valid");
            assert_eq!(media_type, "image/png");
            assert_eq!(content, b"\r\nfirst\r\n--x", "chunks of {step} bytes");
        }
    }

    #[tokio::test]
    async fn part_named_file_needs_no_filename() {
        for (parameters, is_file) in [
            ("; name=\"x\"; filename=\"a\"", true),
            ("; name=\"x\"; filename*=UTF-8''a", true),
            ("; name=\"file\"", true),
            ("; name=file", true),
            // Some clients also send a content type for plain fields.
            ("; name=\"note\"\r\nContent-Type: text/plain", false),
            ("", false),
        ] {
            let headers = format!("Content-Disposition: form-data{parameters}");
            let form = format!("--x1\r\n{headers}\r\n\r\nbytes\r\n--x1--\r\n");
            let read = read(form.as_bytes(), 64).await.map(|(_, content)| content);
            let expected = match is_file {
                true => Ok(b"bytes".to_vec()),
                false => Err(ProblemCode::InvalidRequest),
            };
            assert_eq!(read, expected, "{headers}");
        }
    }

    #[tokio::test]
    async fn malformed_or_truncated_form_is_rejected() {
        let ending = FORM.len() - 40;
        for form in [&FORM[..ending], b"", b"--x1--\r\n", b"--x1\r\n", b"nothing at all"] {
            assert_eq!(read(form, 7).await, Err(ProblemCode::InvalidRequest), "{form:?}");
        }
        let long = [b"--x1\r\n".to_vec(), vec![b'h'; PART_HEADERS_BYTES_MAX + 100]].concat();
        assert_eq!(read(&long, 4096).await, Err(ProblemCode::InvalidRequest));
        let before = [vec![b'p'; SKIPPED_BYTES_MAX + 100], FORM.to_vec()].concat();
        assert_eq!(read(&before, 65_536).await, Err(ProblemCode::InvalidRequest));
    }

    #[test]
    fn boundary_is_parsed_from_media_type() {
        let read = |text: &str| boundary(text).map_err(|problem| problem.code);
        assert_eq!(read("multipart/form-data; boundary=x1"), Ok(Some("x1".to_owned())));
        assert_eq!(
            read("Multipart/Form-Data; charset=utf-8; boundary=\"a b\""),
            Ok(Some("a b".to_owned()))
        );
        assert_eq!(read("image/png; boundary=x1"), Ok(None));
        for bad in ["multipart/form-data", "multipart/form-data; boundary="] {
            assert_eq!(read(bad), Err(ProblemCode::InvalidRequest));
        }
    }
}
