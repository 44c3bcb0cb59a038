// swift-tools-version: 6.0
//
// `cargo xtask bindings build` generates `Generated.swift` and `SynodFFI.h`, and puts the native
// library into `lib`. The branch for Apple's systems has NEVER BEEN RUN; see docs/guides/phones.md.
import PackageDescription

#if os(Linux)
let library = Target.systemLibrary(name: "SynodFFI")
let libraryDirectory = Context.packageDirectory + "/lib"
let linking: [LinkerSetting] = [
    .unsafeFlags(["-L", libraryDirectory, "-Xlinker", "-rpath", "-Xlinker", libraryDirectory])
]
#else
// `build-xcframework.sh` makes it.
let library = Target.binaryTarget(name: "SynodFFI", path: "lib/SynodFFI.xcframework")
let linking: [LinkerSetting] = [.linkedFramework("Security"), .linkedFramework("SystemConfiguration")]
#endif

let package = Package(
    name: "Synod",
    platforms: [.iOS(.v16), .macOS(.v13)],
    products: [.library(name: "Synod", targets: ["Synod"])],
    targets: [
        library,
        .target(name: "Synod", dependencies: ["SynodFFI"], linkerSettings: linking),
        // The program that `cargo xtask bindings test swift` runs against a cluster.
        .executableTarget(name: "Scenario", dependencies: ["Synod"]),
    ]
)
