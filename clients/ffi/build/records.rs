//! Declares to UniFFI the types that are passed by value between Rust and the other languages.

use proc_macro2::TokenStream;
use quote::quote;
use syn::{Field, ItemEnum, ItemStruct};

use crate::{docs, is_public, text_of};

/// Declares a struct to UniFFI, unless it has a private field.
///
/// If the struct is one that applications construct, its fields get default values. An application
/// then only needs to name the fields that it uses.
pub(crate) fn record(item: &ItemStruct) -> TokenStream {
    if !item.fields.iter().all(|field| is_public(&field.vis)) {
        return TokenStream::new();
    }
    let derives_default = item.attrs.iter().any(|attribute| {
        attribute.path().is_ident("derive") && text_of(attribute).contains("Default")
    });
    let fields = item.fields.iter().map(|field| {
        let default = match text_of(&field.ty).as_str() {
            // Only a struct that derives `Default` gets field defaults. `MessengerOptions` is the
            // exception: it has no `Default` because it needs a URL, but its other fields are
            // optional.
            _ if !derives_default && item.ident != "MessengerOptions" => None,
            "bool" => Some(quote!(false)),
            "String" if derives_default => Some(quote!("")),
            other if other.starts_with("Option<") => Some(quote!(None)),
            other if other.starts_with("Vec<") => Some(quote!([])),
            _ => None,
        };
        let default = default.map(|value| quote!(#[uniffi(default = #value)]));
        let field = declare_field(field);
        quote!(#default #field)
    });
    let (docs, name) = (docs(&item.attrs), &item.ident);
    quote! {
        #docs
        #[uniffi::remote(Record)]
        pub struct #name { #(#fields),* }
    }
}

pub(crate) fn enumeration(item: &ItemEnum) -> TokenStream {
    let variants = item.variants.iter().map(|variant| {
        let (docs, name) = (docs(&variant.attrs), &variant.ident);
        let fields = variant.fields.iter().map(declare_field);
        let fields = (!variant.fields.is_empty()).then(|| quote!({ #(#fields),* }));
        quote!(#docs #name #fields)
    });
    let (docs, name) = (docs(&item.attrs), &item.ident);
    let kind = if name == "SynodError" { quote!(Error) } else { quote!(Enum) };
    quote! {
        #docs
        #[uniffi::remote(#kind)]
        pub enum #name { #(#variants),* }
    }
}

fn declare_field(Field { attrs, ident, ty, .. }: &Field) -> TokenStream {
    let docs = docs(attrs);
    quote!(#docs #ident: #ty)
}
