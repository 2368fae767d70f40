// swift-tools-version: 6.0
// First run `client/bindings/uniffi/build.sh apple`, or `build.sh host` on Linux.

import PackageDescription

#if os(Linux)
let native: Target = .systemLibrary(name: "TroupeFFI", path: "Generated/TroupeFFI")
#else
let native: Target = .binaryTarget(name: "TroupeFFI", path: "Generated/TroupeFFI.xcframework")
#endif

let package = Package(
    name: "Troupe",
    platforms: [.iOS(.v16), .macOS(.v13)],
    products: [.library(name: "Troupe", targets: ["Troupe"])],
    targets: [
        native,
        .target(
            name: "Troupe",
            dependencies: ["TroupeFFI"],
            linkerSettings: [
                .linkedLibrary("sqlite3", .when(platforms: [.iOS, .macOS])),
                .linkedLibrary("troupe_ffi", .when(platforms: [.linux])),
            ]
        ),
    ]
)
