//! Encodes and queries segments. A segment is the inverted index of consecutive messages of one
//! conversation, stored in one immutable file.
//!
//! The file is a list of terms in the `postcard` format. Each term comes with its postings: the
//! offsets of the messages that contain the term, as ascending little-endian `u16`s. A segment is
//! small, so a query reads all its terms.

use std::collections::{BTreeSet, HashMap};

use super::tokenizer::{SearchQuery, index_terms};

/// Encodes a segment from `texts`, which are pairs of a message's offset and its text. The offsets
/// must be strictly ascending.
pub(crate) fn encode<'a>(texts: impl Iterator<Item = (u16, &'a str)>) -> Vec<u8> {
    let messages: Vec<_> = texts.map(|(offset, text)| (offset, index_terms(text))).collect();
    let mut postings: HashMap<&str, Vec<u8>> = HashMap::new();
    for (offset, terms) in &messages {
        let offset = offset.to_le_bytes();
        for term in terms.split_terminator(' ') {
            let offsets = postings.entry(term).or_default();
            if !offsets.ends_with(&offset) {
                offsets.extend_from_slice(&offset);
            }
        }
    }
    postcard::to_stdvec(&postings).expect("strings and bytes can be encoded")
}

/// Returns the offsets of the messages that have every term of `query`, or `None` if `segment` is
/// malformed.
pub(crate) fn candidates(segment: &[u8], query: &SearchQuery) -> Option<BTreeSet<u16>> {
    let terms: Vec<(&[u8], &[u8])> = postcard::from_bytes(segment).ok()?;
    let having = |is_wanted: &dyn Fn(&[u8]) -> bool| -> BTreeSet<u16> {
        let postings = terms.iter().filter(|(term, _)| is_wanted(term));
        let offsets = postings.flat_map(|(_, offsets)| offsets.as_chunks().0);
        offsets.map(|offset| u16::from_le_bytes(*offset)).collect()
    };
    let exact = query.exact.iter().map(|word| having(&|term| term == word.as_bytes()));
    let prefix = query.prefix.iter().map(|word| having(&|term| term.starts_with(word.as_bytes())));
    exact.chain(prefix).reduce(|all, offsets| &all & &offsets)
}
