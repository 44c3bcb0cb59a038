//! Reads lines from stdin asynchronously.

use std::io::{ErrorKind, Read as _};

use chat::limits::TEXT_BYTES_MAX;
use common::exit::Failure;
use tokio::sync::mpsc;

use crate::user::input::normalize_text;

const CHUNK_BYTES: usize = 4096;
/// Channel capacity. A full channel applies backpressure to the writer of stdin.
const QUEUED_CHUNKS_MAX: usize = 16;

/// Starts reading stdin on a blocking thread. The channel closes at end of input or on a read
/// error.
pub(super) fn spawn_reader() -> mpsc::Receiver<Vec<u8>> {
    let (sender, receiver) = mpsc::channel(QUEUED_CHUNKS_MAX);
    // The read may block forever; the process exits without waiting for it.
    tokio::task::spawn_blocking(move || {
        let mut bytes = [0; CHUNK_BYTES];
        loop {
            let chunk = match std::io::stdin().read(&mut bytes) {
                Ok(length) => bytes.iter().take(length).copied().collect::<Vec<u8>>(),
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(_) => return,
            };
            if chunk.is_empty() || sender.blocking_send(chunk).is_err() {
                return;
            }
        }
    });
    receiver
}

/// Splits stdin into non-empty lines.
pub(super) struct LineReader {
    chunks: mpsc::Receiver<Vec<u8>>,
    /// Bytes that have been read but not yet returned.
    buffer: Vec<u8>,
    /// The current line exceeded the message size limit, and its start was discarded.
    too_long: bool,
}

impl LineReader {
    pub(super) fn new(chunks: mpsc::Receiver<Vec<u8>>) -> LineReader {
        LineReader { chunks, buffer: Vec::new(), too_long: false }
    }

    /// Returns the next non-empty line, or `None` at end of input. A line that is too long or not
    /// UTF-8 yields an error, after which reading can continue. Cancel-safe.
    pub(super) async fn next_line(&mut self) -> Option<Result<String, Failure>> {
        loop {
            if let Some(end) = self.buffer.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.buffer.drain(..=end).collect();
                let too_long = std::mem::take(&mut self.too_long);
                match decode_line(line, too_long) {
                    Ok(text) if text.is_empty() => {}
                    line => return Some(line),
                }
            } else if let Some(chunk) = self.chunks.recv().await {
                self.buffer.extend(chunk);
                if self.buffer.len() > TEXT_BYTES_MAX && !self.buffer.contains(&b'\n') {
                    self.buffer.clear();
                    self.too_long = true;
                }
            } else if self.buffer.is_empty() && !self.too_long {
                return None;
            } else {
                // The last line may lack a newline.
                self.buffer.push(b'\n');
            }
        }
    }
}

fn decode_line(line: Vec<u8>, too_long: bool) -> Result<String, Failure> {
    let text = String::from_utf8(line)
        .map_err(|_| Failure::usage("a line that is not valid UTF-8 was not sent"))?;
    let text = text.trim_end_matches(['\r', '\n']);
    if too_long || text.len() > TEXT_BYTES_MAX {
        let message = format!("a line of more than {TEXT_BYTES_MAX} bytes was not sent");
        return Err(Failure::usage(message));
    }
    Ok(normalize_text(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn lines_span_chunks_and_each_invalid_line_yields_one_error() {
        let (sender, receiver) = mpsc::channel(64);
        let long = "x".repeat(TEXT_BYTES_MAX / 2 + 1);
        let long = long.as_str();
        let input = ["\u{feff}on", "e\n\ntwo\r\nth", long, long, "\nfour\n", "fi", "ve"];
        for chunk in input {
            sender.send(chunk.as_bytes().to_vec()).await.expect("the channel has capacity");
        }
        sender.send(b"\n\xff\nlast".to_vec()).await.expect("the channel has capacity");
        drop(sender);
        let mut lines = LineReader::new(receiver);
        let mut actual = Vec::new();
        while let Some(line) = lines.next_line().await {
            actual.push(line.unwrap_or_else(|failure| failure.message.chars().take(14).collect()));
        }
        let expected = ["one", "two", "a line of more", "four", "five", "a line that is", "last"];
        assert_eq!(actual, expected);
    }
}
