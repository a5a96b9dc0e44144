// swift-tools-version: 6.0
import PackageDescription

let package = Package(
    name: "worker",
    platforms: [.macOS(.v15)],
    dependencies: [.package(name: "d-engine", path: "../../..")],
    targets: [
        .executableTarget(name: "worker", dependencies: [.product(name: "DEngine", package: "d-engine")], path: ".")
    ]
)
