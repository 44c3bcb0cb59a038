//! Formats the fields of spans in the text log.

use std::fmt;

use tracing::span::Record;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};
use tracing_subscriber::fmt::{FormatFields, FormattedFields};

/// A field formatter that keeps only the last value of a field that is recorded repeatedly, as the
/// JSON log does.
///
/// The default formatter appends every value, so a request's log line would grow with each read or
/// write that fails.
pub(super) struct LastValues;

impl<'writer> FormatFields<'writer> for LastValues {
    fn format_fields<R: RecordFields>(&self, writer: Writer<'writer>, fields: R) -> fmt::Result {
        DefaultFields::new().format_fields(writer, fields)
    }

    fn add_fields(
        &self,
        current: &'writer mut FormattedFields<Self>,
        fields: &Record<'_>,
    ) -> fmt::Result {
        let mut added = String::from(" ");
        self.format_fields(Writer::new(&mut added), fields)?;
        let name = added.split_inclusive('=').next().unwrap_or_default();
        if let Some((before, old)) = current.fields.rsplit_once(name) {
            let after = old.find(' ').map_or("", |end| &old[end..]);
            current.fields = format!("{before}{after}");
        }
        current.fields.push_str(&added);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tracing::field::Empty;

    use super::*;

    #[test]
    fn a_field_that_is_recorded_again_is_logged_once() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let log = tracing_subscriber::fmt().with_ansi(false).fmt_fields(LastValues);
        let log = log.with_writer(file.reopen().expect("it exists")).finish();
        tracing::subscriber::with_default(log, || {
            let span = tracing::error_span!("http", id = "shard=", shard = Empty).entered();
            span.record("shard", 1).record("shard", 2);
            tracing::warn!("failed");
        });
        let line = std::fs::read_to_string(file.path()).expect("it exists");
        assert!(line.contains(r#"http{id="shard=" shard=2}"#), "{line}");
    }
}
