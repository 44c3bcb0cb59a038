#!/bin/sh
# NEVER RUN: it needs macOS and Xcode. See docs/guides/phones.md.
#
# Builds `lib/SynodFFI.xcframework` for iOS, its simulator and macOS on Apple silicon. Run
# `cargo xtask bindings build` first, which generates the header.
set -eu
cd "$(dirname "$0")"
export CARGO_TARGET_DIR="$PWD/../../target/bindings" IPHONEOS_DEPLOYMENT_TARGET=16.0 MACOSX_DEPLOYMENT_TARGET=13.0
set --
for target in aarch64-apple-ios aarch64-apple-ios-sim aarch64-apple-darwin; do
    rustup target add "$target"
    cargo rustc --manifest-path ../ffi/Cargo.toml --locked --release --lib --crate-type staticlib --target "$target"
    set -- "$@" -library "$CARGO_TARGET_DIR/$target/release/libsynod.a" -headers Sources/SynodFFI
done
rm -rf lib/SynodFFI.xcframework
xcodebuild -create-xcframework "$@" -output lib/SynodFFI.xcframework
