// swift-tools-version: 6.0

import PackageDescription

let package = Package(
    name: "notes",
    platforms: [.macOS(.v13)],
    dependencies: [.package(path: "../../client/swift")],
    targets: [.executableTarget(name: "notes", dependencies: [.product(name: "Troupe", package: "swift")])]
)
