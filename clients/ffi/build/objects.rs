//! Wraps the types that other languages hold by reference, and forwards their methods.

use proc_macro2::TokenStream;
use quote::{format_ident, quote};
use syn::{
    FnArg, GenericArgument, ImplItem, ImplItemFn, ItemImpl, ItemStruct, PathArguments, ReturnType,
    Type,
};

use crate::{docs, is_object, is_public, text_of};

/// The methods that take a callback, which `src/callbacks.rs` wraps.
const WRITTEN_BY_HAND: [&str; 2] = ["consume", "download"];

/// The names of the optional parameters that a caller may leave out. Python requires such a
/// parameter to be the last one of its method.
const DEFAULTS_TO_NONE: [&str; 3] = ["after", "within", "ttl_seconds"];

/// The methods that may wait for a long time. Their wrappers take an extra argument, a
/// `Cancellation`.
const CANCELLABLE: [&str; 8] = [
    "enable",
    "finish",
    "forward",
    "restore",
    "send",
    "wait_for_approval",
    "wait_for_stop_request",
    "wait_until_sent",
];

/// Maps each generic subscription type to the name of its wrapper in `src/subscriptions.rs`. The
/// wrappers are needed because UniFFI has no generic types.
const SUBSCRIPTIONS: [(&str, &str); 7] = [
    ("Subscription<TimelineItem,TimelineStatus>", "TimelineSubscription"),
    ("Subscription<TimelineItem,ThreadStatus>", "ThreadSubscription"),
    ("Subscription<Conversation,ListStatus>", "ListSubscription"),
    ("Watcher<ConnectionState>", "ConnectionWatcher"),
    ("Watcher<UnreadTotal>", "UnreadWatcher"),
    ("Watcher<Vec<Presence>>", "PresenceWatcher"),
    ("Events", "EventSubscription"),
];

pub(crate) fn wrapper(item: &ItemStruct) -> TokenStream {
    let (docs, name) = (docs(&item.attrs), &item.ident);
    quote! {
        #docs
        #[derive(uniffi::Object)]
        pub struct #name(pub(crate) client::#name);

        impl From<client::#name> for #name {
            fn from(inner: client::#name) -> Self {
                Self(inner)
            }
        }
    }
}

pub(crate) fn methods(item: &ItemImpl) -> TokenStream {
    let name = &item.self_ty;
    let methods = Vec::from_iter(item.items.iter().filter_map(|item| match item {
        ImplItem::Fn(method) if is_object(name) && is_forwarded(method) => Some(forward(method)),
        _ => None,
    }));
    if methods.is_empty() {
        return TokenStream::new();
    }
    quote! {
        #[uniffi::export]
        impl #name { #(#methods)* }
    }
}

fn is_forwarded(method: &ImplItemFn) -> bool {
    is_public(&method.vis)
        && method.sig.receiver().is_some()
        && !WRITTEN_BY_HAND.iter().any(|name| method.sig.ident == name)
}

fn forward(method: &ImplItemFn) -> TokenStream {
    let (docs, name) = (docs(&method.attrs), &method.sig.ident);
    let (mut parameters, mut arguments, mut defaults) = (Vec::new(), Vec::new(), Vec::new());
    for input in &method.sig.inputs {
        let FnArg::Typed(input) = input else { continue };
        let syn::Pat::Ident(syn::PatIdent { ident, .. }) = &*input.pat else { continue };
        // The call can outlive the caller's stack frame, so the wrapper takes owned arguments
        // instead of references.
        let (owned, argument) = match &*input.ty {
            Type::Reference(it) if text_of(&it.elem) == "str" => (quote!(String), quote!(&#ident)),
            Type::Reference(syn::TypeReference { elem, .. }) => (quote!(#elem), quote!(&#ident)),
            other => (quote!(#other), quote!(#ident)),
        };
        if DEFAULTS_TO_NONE.iter().any(|optional| ident == optional) {
            defaults.push(quote!(#ident = None));
        }
        parameters.push(quote!(#ident: #owned));
        arguments.push(argument);
    }
    let mut call = quote!(self.0.#name(#(#arguments),*));
    if CANCELLABLE.iter().any(|cancellable| name == cancellable) {
        parameters.push(quote!(cancellation: Option<Arc<Cancellation>>));
        defaults.push(quote!(cancellation = None));
        call = quote!(Cancellation::guard(cancellation, #call));
    }
    let (output, conversion) = convert_output(&method.sig.output, quote!(output));
    let defaults =
        (!defaults.is_empty()).then(|| quote!(#[uniffi::method(default(#(#defaults),*))]));
    if method.sig.asyncness.is_none() {
        return quote! {
            #docs
            pub fn #name(&self, #(#parameters),*) #output { let output = #call; #conversion }
        };
    }
    quote! {
        #docs #defaults
        pub async fn #name(self: Arc<Self>, #(#parameters),*) #output {
            runtime::run(async move { let output = #call.await; #conversion }).await
        }
    }
}

/// Returns the wrapper's return type, and the expression that converts `value` to it.
fn convert_output(output: &ReturnType, value: TokenStream) -> (TokenStream, TokenStream) {
    let ReturnType::Type(_, returned) = output else { return (TokenStream::new(), value) };
    let success = success_type(returned);
    let text = text_of(success.unwrap_or(returned));
    let subscription = SUBSCRIPTIONS.iter().find(|(generic, _)| *generic == text);
    let wrapper = match subscription {
        Some((_, wrapper)) => Some(format_ident!("{wrapper}")),
        None => is_object(success.unwrap_or(returned)).then(|| format_ident!("{text}")),
    };
    match (success, wrapper) {
        (Some(_), Some(wrapper)) => (
            quote!(-> Result<Arc<#wrapper>, SynodError>),
            quote!(#value.map(|inner| Arc::new(inner.into()))),
        ),
        (None, Some(wrapper)) => (quote!(-> Arc<#wrapper>), quote!(Arc::new(#value.into()))),
        (Some(success), None) => (quote!(-> Result<#success, SynodError>), value),
        (None, None) => (quote!(-> #returned), value),
    }
}

/// Returns the `T` of `Result<T>`.
fn success_type(returned: &Type) -> Option<&Type> {
    let Type::Path(path) = returned else { return None };
    let segment = path.path.segments.last().filter(|segment| segment.ident == "Result")?;
    let PathArguments::AngleBracketed(arguments) = &segment.arguments else { return None };
    match arguments.args.first()? {
        GenericArgument::Type(success) => Some(success),
        _ => None,
    }
}
