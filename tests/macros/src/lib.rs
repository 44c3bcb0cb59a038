//! Provides the `#[cluster_test]` attribute for the tests in `tests/integration`.

use proc_macro::{Delimiter, Group, TokenStream, TokenTree};

/// Turns an `async fn` without arguments into a test whose clusters run in virtual time.
///
/// `async fn name() { … }` becomes `#[test] fn name() { tests::run(async || { … }) }`.
#[proc_macro_attribute]
pub fn cluster_test(_arguments: TokenStream, function: TokenStream) -> TokenStream {
    let mut signature: Vec<TokenTree> = function.into_iter().collect();
    let body = signature.pop();
    signature.retain(|token| token.to_string() != "async");

    let mut closure = parse("async ||");
    closure.extend(body);
    let mut call = parse("::tests::run");
    call.extend([TokenTree::from(Group::new(Delimiter::Parenthesis, closure))]);

    let mut test = parse("#[test]");
    test.extend(signature);
    test.extend([TokenTree::from(Group::new(Delimiter::Brace, call))]);
    test
}

fn parse(code: &str) -> TokenStream {
    code.parse().expect("the code is valid")
}
