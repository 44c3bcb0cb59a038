# NEVER RUN, only linted: see docs/guides/phones.md.
#
# Builds the Kotlin package for Android and the Swift package for iOS, and keeps them with the run. It
# publishes nothing.
name: phones

on:
  workflow_dispatch:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  android:
    # The image has the Android SDK and NDK.
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/setup-java@v4
        with:
          distribution: temurin
          java-version: 17
      - uses: gradle/actions/setup-gradle@v4
        with:
          gradle-version: "8.14"
      - run: source .ci/toolchain
      - run: rustup target add aarch64-linux-android armv7-linux-androideabi x86_64-linux-android
      - run: cargo install --locked cargo-ndk
      - name: Generate the bindings
        run: cargo xtask bindings build
      - name: Build the library for each processor
        working-directory: clients/ffi
        # From version 28 on, the NDK aligns libraries for pages of 16 KB.
        run: >
          ANDROID_NDK_HOME="$ANDROID_NDK_LATEST_HOME"
          cargo ndk --platform 26 -t arm64-v8a -t armeabi-v7a -t x86_64
          -o ../kotlin/android/src/main/jniLibs build --locked --release
      - run: gradle --project-dir clients/kotlin jar :synod-client-android:assembleRelease
      - uses: actions/upload-artifact@v4
        with:
          name: synod-client-android
          path: clients/kotlin/android/build/outputs/aar/
          if-no-files-found: error

  ios:
    runs-on: macos-15
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: source .ci/toolchain
      - name: Generate the bindings
        run: cargo xtask bindings build
      - run: clients/swift/build-xcframework.sh
      - name: Link a program for macOS, and build the package for iOS
        working-directory: clients/swift
        run: swift build && xcodebuild -scheme Synod -destination generic/platform=iOS build
      - uses: actions/upload-artifact@v4
        with:
          name: synod-client-swift
          path: |
            clients/swift/Package.swift
            clients/swift/Sources/
            clients/swift/lib/SynodFFI.xcframework/
          if-no-files-found: error
