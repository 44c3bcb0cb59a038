//! Declares the API of `synod_client::messenger` to UniFFI.
//!
//! UniFFI must be given the fields of every record and the signature of every method. Written by
//! hand, that would be a second copy of the whole API and its documentation, which would drift from
//! the first. So this script reads the client's source, and writes `api.rs`:
//!
//! - A public enum, and a struct whose fields are all public, is declared with its fields. UniFFI
//!   calls that a *remote type*, since another crate defines it.
//! - Each of the [`OBJECTS`] gets a wrapper, with a method that forwards each of its public methods.
//!
//! For example, `Groups::rename(&self, group_id: &str, name: &str)` becomes a method that takes two
//! strings, and runs the original on the library's runtime. The few methods that take a callback are
//! in `src/callbacks.rs`.

mod objects;
mod records;

use std::error::Error;
use std::path::{Path, PathBuf};

use proc_macro2::TokenStream;
use syn::{Attribute, Item, Visibility};

/// The types that other languages hold by reference.
const OBJECTS: [&str; 14] = [
    "Messenger",
    "Account",
    "ConversationList",
    "Conversations",
    "Encryption",
    "Files",
    "Groups",
    "KeyBackup",
    "MessageThread",
    "Messages",
    "Push",
    "StreamedAnswer",
    "Timeline",
    "Users",
];

fn main() -> Result<(), Box<dyn Error>> {
    let client = Path::new("../rust/src");
    println!("cargo:rerun-if-changed={}", client.display());
    // `conversation_list.rs` is included because it defines `ConversationFilter`.
    let mut files = vec![client.join("messenger.rs"), client.join("conversation_list.rs")];
    for entry in std::fs::read_dir(client.join("messenger"))? {
        files.push(entry?.path());
    }
    // That file's methods exist in Rust only.
    files.retain(|file| !file.ends_with("command_line.rs"));
    files.sort();
    let mut api = TokenStream::new();
    for file in files {
        api.extend(syn::parse_file(&std::fs::read_to_string(file)?)?.items.iter().map(declare));
    }
    let output = PathBuf::from(std::env::var("OUT_DIR")?).join("api.rs");
    Ok(std::fs::write(output, api.to_string())?)
}

fn declare(item: &Item) -> TokenStream {
    match item {
        Item::Struct(item) if is_object(&item.ident) => objects::wrapper(item),
        Item::Struct(item) if is_public(&item.vis) && item.generics.params.is_empty() => {
            records::record(item)
        }
        Item::Enum(item) if is_public(&item.vis) && item.generics.params.is_empty() => {
            records::enumeration(item)
        }
        Item::Impl(item) if item.trait_.is_none() => objects::methods(item),
        _ => TokenStream::new(),
    }
}

fn is_object(name: &impl quote::ToTokens) -> bool {
    OBJECTS.contains(&text_of(name).as_str())
}

fn is_public(visibility: &Visibility) -> bool {
    matches!(visibility, Visibility::Public(_))
}

/// Returns source code without its spaces, such as `Option<String>`.
fn text_of(code: &impl quote::ToTokens) -> String {
    code.to_token_stream().to_string().replace(' ', "")
}

/// Returns the doc comments among `attributes`, without the examples, which are in Rust.
fn docs(attributes: &[Attribute]) -> TokenStream {
    let mut is_in_example = false;
    let mut docs = TokenStream::new();
    for attribute in attributes.iter().filter(|attribute| attribute.path().is_ident("doc")) {
        let is_fence = text_of(attribute).contains("```");
        if !is_fence && !is_in_example {
            quote::ToTokens::to_tokens(attribute, &mut docs);
        }
        is_in_example ^= is_fence;
    }
    docs
}
