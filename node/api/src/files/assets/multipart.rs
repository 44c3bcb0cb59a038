//! Streams the first file of a `multipart/form-data` body (RFC 7578) and ignores the rest of the
//! form.

use std::convert::Infallible;
use std::pin::pin;

use assets::DEFAULT_MEDIA_TYPE;
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use bytes::Bytes;
use futures::channel::mpsc;
use futures::{FutureExt as _, Stream, StreamExt as _};
use proto::{Problem, ProblemCode};

use super::file_name::{self, parameter};

/// Longest boundary (RFC 2046, 5.1.1).
const BOUNDARY_BYTES_MAX: usize = 70;
/// The maximum size of one part's header section, including any preamble before it. The limit is
/// needed because `multer` buffers both, and scans them again whenever input arrives.
const PART_HEADERS_BYTES_MAX: usize = 16 << 10;
/// Most bytes that may precede the file, such as other form fields.
const SKIPPED_BYTES_MAX: usize = 1 << 20;
/// Most bytes passed to the parser at once. The header limit is enforced with this granularity.
const FEED_BYTES_MAX: usize = 16 << 10;

/// Returns the boundary parameter of `media_type`, or `None` if it is not `multipart/form-data`.
pub(super) fn boundary(media_type: &str) -> Result<Option<String>, Problem> {
    let (essence, parameters) = media_type.split_once(';').unwrap_or((media_type, ""));
    if !essence.trim().eq_ignore_ascii_case("multipart/form-data") {
        return Ok(None);
    }
    let boundary = parameter(parameters, "boundary").unwrap_or_default();
    let is_valid_length = (1..=BOUNDARY_BYTES_MAX).contains(&boundary.len());
    if is_valid_length && !boundary.contains(['\r', '\n']) {
        Ok(Some(boundary))
    } else {
        Err(malformed("multipart/form-data requires a boundary of 1 to 70 characters"))
    }
}

/// Reads up to the first file part, and returns its name, its media type and a stream of its content.
///
/// # Errors
/// `invalid_request` if the form is malformed or has no file, and any error of the body stream.
pub(super) async fn first_file(
    body: impl Stream<Item = Result<Bytes, Problem>> + Send + Unpin,
    boundary: &str,
) -> Result<(String, String, impl Stream<Item = Result<Bytes, Problem>> + Send + Unpin), Problem> {
    let (parser, input) = mpsc::unbounded();
    let mut form = multer::Multipart::new(input, boundary);
    let mut feeder = ParserFeeder { body, unread: Bytes::new(), parser, budget: SKIPPED_BYTES_MAX };
    while let Some(mut part) = feeder.run(form.next_field()).await? {
        let header = |name| Some(String::from_utf8_lossy(part.headers().get(name)?.as_bytes()));
        if header(CONTENT_DISPOSITION).is_some_and(|disposition| is_file(&disposition)) {
            let media_type = header(CONTENT_TYPE).unwrap_or(DEFAULT_MEDIA_TYPE.into()).into_owned();
            let name = file_name::from_headers(part.headers());
            // Lift the parser's byte budget: from here on, the asset service limits the size of the
            // file.
            feeder.budget = usize::MAX;
            let content = futures::stream::unfold((feeder, part), |(mut feeder, mut part)| async {
                Some((feeder.run(part.chunk()).await.transpose()?, (feeder, part)))
            });
            return Ok((name, media_type, Box::pin(content)));
        }
        while feeder.run(part.chunk()).await?.is_some() {}
    }
    Err(malformed("the form contains no file; send a part with a filename, or one named file"))
}

/// Passes the body to `multer` only when `multer` needs more input.
///
/// If `multer` were given the body directly, it would buffer all data that is ready, and a fast
/// sender would get no backpressure.
struct ParserFeeder<S> {
    body: S,
    /// The rest of the last chunk of `body`.
    unread: Bytes,
    /// The channel that feeds the parser. It is unbounded, but holds at most one item, because the
    /// parser empties it on every poll.
    parser: mpsc::UnboundedSender<Result<Bytes, Infallible>>,
    /// How many more bytes may be passed to the parser.
    budget: usize,
}

impl<S: Stream<Item = Result<Bytes, Problem>> + Unpin> ParserFeeder<S> {
    /// Passes bytes of the request body to the multipart parser until the parser's future `step`
    /// completes.
    async fn run<T>(
        &mut self,
        step: impl Future<Output = multer::Result<T>>,
    ) -> Result<T, Problem> {
        let mut step = pin!(step);
        let initial_budget = self.budget;
        loop {
            if let Some(result) = step.as_mut().now_or_never() {
                return result.map_err(|error| malformed(&format!("malformed form: {error}")));
            }
            if self.budget == 0 {
                return Err(malformed("too much form data precedes the file"));
            }
            if initial_budget - self.budget > PART_HEADERS_BYTES_MAX {
                return Err(malformed("the preamble or the headers of a form part are too long"));
            }
            if self.unread.is_empty() {
                let chunk = self.body.next().await;
                self.unread =
                    chunk.ok_or_else(|| malformed("the multipart body is truncated"))??;
            }
            let length = self.unread.len().min(FEED_BYTES_MAX).min(self.budget);
            self.budget -= length;
            // This cannot fail, because `step` keeps the receiver alive.
            let _ = self.parser.unbounded_send(Ok(self.unread.split_to(length)));
        }
    }
}

/// Returns whether a part is a file: it has a filename or, because not every client sends one, it
/// is named `file`.
fn is_file(disposition: &str) -> bool {
    disposition.split_once(';').is_some_and(|(_, rest)| {
        parameter(rest, "filename").is_some()
            || parameter(rest, "filename*").is_some()
            || parameter(rest, "name").as_deref() == Some("file")
    })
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
        let file = first_file(futures::stream::iter(chunks), "x1").await;
        let (_, media_type, mut content) = file.map_err(|problem| problem.code)?;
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
            let expected =
                if is_file { Ok(b"bytes".to_vec()) } else { Err(ProblemCode::InvalidRequest) };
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

    /// Returns a body that begins with `start` and then continues forever. Its next chunk is always
    /// ready at once.
    fn endless(start: &'static str) -> impl Stream<Item = Result<Bytes, Problem>> {
        let filler = std::iter::repeat(Bytes::from(vec![b'a'; 1 << 20]));
        futures::stream::iter(std::iter::once(Bytes::from(start)).chain(filler).map(Ok))
    }

    #[tokio::test]
    async fn endless_preamble_headers_or_field_is_rejected() {
        for start in ["", "--x1\r\n", "--x1\r\nContent-Disposition: form-data; name=a\r\n\r\n"] {
            assert!(first_file(endless(start), "x1").await.is_err(), "{start}");
        }
    }

    #[tokio::test]
    async fn file_of_a_fast_sender_is_not_buffered() {
        let body = endless("--x1\r\nContent-Disposition: form-data; name=file\r\n\r\n");
        let (_, _, mut content) = first_file(body, "x1").await.expect("the form has a file");
        for _ in 0..2 * SKIPPED_BYTES_MAX / FEED_BYTES_MAX {
            let chunk = content.next().await.expect("a chunk").expect("no error");
            assert_eq!(chunk.len(), FEED_BYTES_MAX);
        }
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
