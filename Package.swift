// swift-tools-version: 6.3
import PackageDescription

// The module tree of docs/explanation/architecture.md. Arrows point down only; `scripts/lint` builds with
// `--explicit-target-dependency-import-check error`, which makes an undeclared import a failure.

/// Settings of every target of ours: Swift 6 mode, no warnings, explicit imports.
let own: [SwiftSetting] = [
    .treatAllWarnings(as: .error),
    .enableUpcomingFeature("ExistentialAny"),
    .enableUpcomingFeature("InternalImportsByDefault"),
    .enableUpcomingFeature("MemberImportVisibility"),
]

/// Settings of the cores: optimised in debug builds too.
///
/// Simulations and tests run them millions of times. A failed precondition still says its values.
let core = own + [.unsafeFlags(["-O", "-assert-config", "Debug"], .when(configuration: .debug))]

/// Swift's runtime as a part of the executable: as libraries it costs each start 12,000 look-ups of symbols.
///
/// Objects that were compiled for the shared Foundation do not name the archives that the static one needs.
let staticRuntime: LinkerSetting = .unsafeFlags(
    [
        "-static-stdlib", "-use-ld=lld", "-lCoreFoundation", "-l_FoundationICU", "-l_FoundationCShims",
        "-l_FoundationCollections", "-lswiftSynchronization",
    ], .when(configuration: .release))

let logging: Target.Dependency = .product(name: "Logging", package: "swift-log")
let protobuf: Target.Dependency = .product(name: "SwiftProtobuf", package: "swift-protobuf")
let grpcCore: Target.Dependency = .product(name: "GRPCCore", package: "grpc-swift-2")
let grpcProtobuf: Target.Dependency = .product(name: "GRPCProtobuf", package: "grpc-swift-protobuf")
let argumentParser: Target.Dependency = .product(name: "ArgumentParser", package: "swift-argument-parser")
let deque: Target.Dependency = .product(name: "DequeModule", package: "swift-collections")

/// A target in the folder of its name, which lies in `Sources`, in one of its groups, or in `Tools`.
func target(
    _ name: String, in folder: String = "Sources", _ dependencies: [Target.Dependency], settings: [SwiftSetting] = own
) -> Target {
    .target(name: name, dependencies: dependencies, path: "\(folder)/\(name)", swiftSettings: settings)
}

/// An executable that only developers run.
func tool(_ name: String, in folder: String, _ dependencies: [Target.Dependency]) -> Target {
    .executableTarget(name: name, dependencies: dependencies, path: "\(folder)/\(name)", swiftSettings: own)
}

/// One of Debian's C libraries: its headers as a module, no code.
func library(_ name: String, _ pkgConfig: String, apt package: String) -> Target {
    .systemLibrary(
        name: name, path: "Sources/System/Libraries/\(name)", pkgConfig: pkgConfig, providers: [.apt([package])])
}

func tests(_ name: String, _ dependencies: [Target.Dependency], exclude: [String] = []) -> Target {
    .testTarget(name: name, dependencies: dependencies, exclude: exclude, swiftSettings: own)
}

let package = Package(
    name: "peerbuild",
    products: [
        .executable(name: "peerbuild", targets: ["PeerBuild"]),
        .executable(name: "peerbuild-fuzz", targets: ["Fuzz"]),
        .executable(name: "peerbuild-gossip-bench", targets: ["GossipBench"]),
        .executable(name: "peerbuild-simulate", targets: ["Simulate"]),
    ],
    dependencies: [
        .package(url: "https://github.com/apple/swift-argument-parser", from: "1.8.2"),
        .package(url: "https://github.com/apple/swift-collections", from: "1.6.0"),
        .package(url: "https://github.com/apple/swift-log", from: "1.16.2"),
        .package(url: "https://github.com/apple/swift-protobuf", from: "1.39.0"),
        .package(url: "https://github.com/grpc/grpc-swift-2", from: "2.4.3"),
        .package(url: "https://github.com/grpc/grpc-swift-protobuf", from: "2.4.1"),
        .package(url: "https://github.com/LebJe/TOMLKit", from: "0.6.0"),
    ],
    targets: [
        // C libraries and system calls: no logic.
        library("CUV", "libuv", apt: "libuv1-dev"),
        library("CCurl", "libcurl", apt: "libcurl4-openssl-dev"),
        library("COpenSSL", "openssl", apt: "libssl-dev"),
        library("CSodium", "libsodium", apt: "libsodium-dev"),
        library("CSeccomp", "libseccomp", apt: "libseccomp-dev"),
        library("CSQLite", "sqlite3", apt: "libsqlite3-dev"),
        library("CZstd", "libzstd", apt: "libzstd-dev"),
        library("CZlib", "zlib", apt: "zlib1g-dev"),
        library("CDeflate", "libdeflate", apt: "libdeflate-dev"),
        library("CNGHTTP2", "libnghttp2", apt: "libnghttp2-dev"),
        library("CMicroHTTPD", "libmicrohttpd", apt: "libmicrohttpd-dev"),
        library("CYAML", "yaml-0.1", apt: "libyaml-dev"),
        .target(name: "CLinux", path: "Sources/System/CLinux", linkerSettings: [.linkedLibrary("resolv")]),
        .target(name: "CRE2", path: "Sources/System/CRE2", linkerSettings: [.linkedLibrary("re2")]),
        .target(name: "DashboardAssets", path: "Sources/Node/DashboardAssets", exclude: ["site"]),

        // System interfaces.
        target("Admission", in: "Sources/System", []),
        target("Files", in: "Sources/System", ["CLinux"]),
        target("HTTP", in: "Sources/System", ["CCurl"]),
        target("HTTPServing", in: "Sources/System", ["Admission", "CLinux", "CMicroHTTPD", "Tasks"]),
        target("Processes", in: "Sources/System", ["CLinux", "Files"]),
        target("Rootless", in: "Sources/System", ["CLinux", "Files", "Processes"]),
        target("Signatures", in: "Sources/System", ["Files", "Processes", "Tasks"]),
        target("Tasks", in: "Sources/System", []),
        target("Telemetry", in: "Sources/System", []),
        target("UVLoop", in: "Sources/System", ["CLinux", "CUV"]),

        // Values and formats.
        target("ClusterModel", in: "Sources/Model", ["OCI"], settings: core),
        target("Interfaces", in: "Sources/Model", ["ClusterModel", "LLB", "OCI", "SourcePolicies"]),
        target("LLB", in: "Sources/Model", ["OCI", protobuf]),
        target("OCI", in: "Sources/Model", ["COpenSSL"], settings: core),
        target("PathPatterns", in: "Sources/Model", [], settings: core),
        target("SourcePolicies", in: "Sources/Model", ["LLB"]),

        // Encrypted connections between nodes.
        target("ClusterKeys", in: "Sources/Transport", ["ClusterModel"], settings: core),
        target("Sodium", in: "Sources/Transport", ["ClusterKeys", "COpenSSL", "CSodium"]),
        target(
            "Wire", in: "Sources/Transport",
            ["Admission", "ClusterKeys", "ClusterModel", "Sodium", "UVLoop", logging]),

        // Decision logic: no I/O, clock or tasks.
        target("CacheMap", ["ClusterModel", "OCI"], settings: core),
        target("Gossip", ["ClusterModel"], settings: core),
        target("Solver", ["CacheMap", "ClusterModel", "LLB", "OCI", "SourcePolicies", protobuf]),
        target("Transfer", ["ClusterModel", "OCI", "PathPatterns"], settings: core),

        // Containers and file operations.
        target(
            "Worker",
            [
                "Archive", "CLinux", "ClusterModel", "CSeccomp", "Files", "Interfaces", "LLB", "OCI", "PathPatterns",
                "Processes", "Snapshots", "Tasks", "Transfer",
            ]),

        // Storage.
        target("Archive", in: "Sources/Storage", ["CZlib", "CZstd", "OCI", "Transfer"]),
        target("ContentStore", in: "Sources/Storage", ["CDeflate", "CLinux", "Files", "OCI", "Tasks"]),
        target("ImageDiff", in: "Sources/Storage", ["Archive", "OCI", "Registry", "Transfer"]),
        target("Registry", in: "Sources/Storage", ["HTTP", "Interfaces", "OCI", logging]),
        target(
            "Snapshots", in: "Sources/Storage",
            ["Archive", "CLinux", "ClusterModel", "ContentStore", "CZstd", "Files", "OCI", "Tasks", "Transfer"]),

        // Frontends, sources and exporters.
        target("DockerfileFrontend", in: "Sources/Frontend", ["LLB", "OCI", "PathPatterns"]),
        target(
            "GitSource", in: "Sources/Source",
            ["ClusterModel", "Files", "HTTP", "Interfaces", "OCI", "Processes", "Signatures", "Snapshots", "Tasks"]),
        target(
            "Images", in: "Sources/Source",
            [
                "Archive", "CDeflate", "CLinux", "ClusterModel", "ContentStore", "CZlib", "CZstd", "Files", "HTTP",
                "Interfaces", "OCI", "Registry", "Signatures", "Snapshots", "Tasks", "Telemetry", "Transfer",
            ]),
        target("Provenance", in: "Sources/Exporter", ["LLB", "OCI", protobuf]),

        // Cache.
        target("CacheMiss", in: "Sources/Cache", ["LLB", "OCI", "Transfer", protobuf]),
        target("CacheRecords", in: "Sources/Cache", ["CacheMap", "ClusterModel", "CSQLite", "OCI"]),
        target("GarbageCollection", in: "Sources/Cache", ["ClusterModel", "Interfaces", "OCI"]),
        target("RemoteCache", in: "Sources/Cache", ["HTTP", "Images", "Interfaces", "OCI", "Registry"]),

        // The node.
        target(
            "Cluster", in: "Sources/Node",
            [
                "CacheMap", "ClusterKeys", "ClusterModel", "Gossip", "Interfaces", "OCI", "Sodium", "Solver", "Tasks",
                "Telemetry", "Wire", logging, protobuf,
            ]),
        target(
            "Coordinator", in: "Sources/Node",
            [
                "CacheMap", "CacheMiss", "CacheRecords", "Cluster", "ClusterModel", "ContentStore", "DashboardModel",
                "DockerfileFrontend", "Execution", "Files", "GitSource", "Gossip", "Images", "Interfaces", "LLB", "OCI",
                "PathPatterns", "Provenance", "Registry", "RemoteCache", "Snapshots", "Solver", "SourcePolicies",
                "Tasks", "Telemetry", "Transfer", "Worker", logging, protobuf,
            ]),
        target(
            "Daemon", in: "Sources/Node",
            [
                "CacheMap", "CacheRecords", "CLinux", "Cluster", "ClusterKeys", "ClusterModel", "ContentStore",
                "Coordinator", "Dashboard", "DashboardAssets", "DashboardModel", "Execution", "Files",
                "GarbageCollection", "GitSource", "Gossip", "History", "HTTP", "HTTPServing", "Images", "Interfaces",
                "OCI", "Registry", "Snapshots", "Sodium", "Solver", "Tasks", "Telemetry", "Transfer", "Wire", "Worker",
                logging, protobuf,
            ]),
        target(
            "Dashboard", in: "Sources/Node",
            ["Cluster", "ClusterModel", "DashboardModel", "Gossip", "Interfaces", "OCI", "Tasks"]),
        target("DashboardModel", in: "Sources/Node", ["ClusterModel", "Interfaces", "OCI"]),
        target(
            "Execution", in: "Sources/Node",
            [
                "CacheMap", "CacheRecords", "Cluster", "ClusterModel", "ContentStore", "DashboardModel", "Files",
                "GarbageCollection", "GitSource", "Gossip", "Images", "Interfaces", "LLB", "OCI", "PathPatterns",
                "Registry", "RemoteCache", "Snapshots", "Solver", "Tasks", "Telemetry", "Transfer", "Worker", logging,
                protobuf,
            ]),
        target(
            "History", in: "Sources/Node",
            ["Cluster", "ClusterModel", "ContentStore", "Files", "Gossip", "Interfaces", "OCI", "Tasks", logging]),

        // BuildKit's API, and its client.
        target(
            "Client", in: "Sources/API",
            [
                "FileSync", "GRPCTransport", "LLB", "OCI", "Protos", "Tasks", "Telemetry", grpcCore, grpcProtobuf,
                protobuf,
            ]),
        target(
            "ControlAPI", in: "Sources/API",
            [
                "CacheMiss", "DashboardModel", "FileSync", "GarbageCollection", "GRPCTransport", "Interfaces", "LLB",
                "OCI", "Protos", "SourcePolicies", "Tasks", "Telemetry", grpcCore, grpcProtobuf, logging, protobuf,
            ]),
        target("FileSync", in: "Sources/API", ["Files", "PathPatterns", "Protos", protobuf]),
        target(
            "GRPCTransport", in: "Sources/API",
            ["Admission", "CLinux", "CNGHTTP2", "COpenSSL", "CZlib", "Tasks", deque, grpcCore]),
        target("Protos", in: "Sources/API", ["LLB", grpcCore, grpcProtobuf, protobuf]),
        target("TraceExport", in: "Sources/API", ["GRPCTransport", "HTTP", "Tasks", "Telemetry", grpcCore, logging]),

        // The command line.
        .executableTarget(
            name: "PeerBuild",
            dependencies: [
                "Admission", "Client", "ClusterModel", "ControlAPI", "Daemon", "Dashboard", "DockerfileFrontend",
                "GarbageCollection", "HTTP", "HTTPServing", "ImageDiff", "Interfaces", "OCI", "Protos", "Provenance",
                "Registry", "Rootless", "Sodium", "Telemetry", "TOMLKit", "TraceExport", "Worker", argumentParser,
                logging,
            ],
            swiftSettings: own, linkerSettings: [staticRuntime]),

        // Programs for contributors.
        tool(
            "Fuzz", in: "Tools",
            [
                "Archive", "CacheMap", "ClusterKeys", "ClusterModel", "Gossip", "OCI", "Snapshots", "Sodium",
                "Transfer", "Wire",
            ]),
        tool("GossipBench", in: "Tools", ["Cluster", "ClusterModel", "Gossip", "Sodium", "UVLoop", "Wire", logging]),
        tool("LinkBenchmark", in: "Tools", ["ClusterModel", "Sodium", "Wire", logging]),
        tool("Simulate", in: "Tools", ["CacheMap", "Gossip", "Simulation", argumentParser]),
        target(
            "Simulation", in: "Tools",
            [
                "CacheMap", "ClusterKeys", "ClusterModel", "GarbageCollection", "Gossip", "Interfaces", "LLB", "OCI",
                "Solver", protobuf,
            ], settings: core),
        tool(
            "TransferBench", in: "Tools",
            [
                "CacheMap", "CacheRecords", "ClusterModel", "ContentStore", "OCI", "Snapshots", "Sodium", "Transfer",
                "Wire", logging,
            ]),

        // Tests.
        tests("AdmissionTests", ["Admission"]),
        tests("ArchiveTests", ["Archive", "ClusterModel", "OCI", "Transfer"]),
        tests("CacheMapTests", ["CacheMap", "ClusterModel", "Gossip", "OCI", "Simulation"]),
        tests("CacheMissTests", ["CacheMiss", "LLB", "OCI", "Transfer", protobuf]),
        tests("CacheRecordsTests", ["CacheMap", "CacheRecords", "ClusterModel", "OCI"]),
        tests("ClientTests", ["Client", "Protos", grpcCore]),
        tests("ClusterKeysTests", ["ClusterKeys", "ClusterModel"]),
        tests("ClusterModelTests", ["ClusterModel", "OCI"]),
        tests("ContentStoreTests", ["ContentStore", "OCI"]),
        tests(
            "ControlAPITests",
            [
                "ControlAPI", "FileSync", "GarbageCollection", "GRPCTransport", "Interfaces", "LLB", "OCI", "Protos",
                "SourcePolicies", grpcCore, logging, protobuf,
            ]),
        tests(
            "DaemonTests",
            [
                "CacheMap", "CacheRecords", "Cluster", "ClusterKeys", "ClusterModel", "ContentStore", "Coordinator",
                "Daemon", "Execution", "Files", "GarbageCollection", "Gossip", "History", "HTTP", "Images",
                "Interfaces", "LLB", "OCI", "Provenance", "Registry", "RegistryFixtures", "RemoteCache", "Snapshots",
                "Sodium", "Solver", "SourcePolicies", "Tasks", "Wire", "Worker", logging, protobuf,
            ]),
        tests("DashboardModelTests", ["ClusterModel", "DashboardModel", "Interfaces", "OCI"]),
        tests("DockerfileFrontendTests", ["DockerfileFrontend", "LLB", "OCI"], exclude: ["Golden"]),
        tests("EndToEndTests", ["Client", "ClusterModel", "OCI", "Protos", "Provenance", "RegistryFixtures", grpcCore]),
        tests("FilesTests", ["Files", "Rootless"]),
        tests("FileSyncTests", ["CLinux", "FileSync", "Protos", protobuf]),
        tests("GarbageCollectionTests", ["CacheMap", "ClusterModel", "GarbageCollection", "Interfaces", "OCI"]),
        tests("GitSourceTests", ["GitSource", "Interfaces", "OCI", "RegistryFixtures", "Snapshots"]),
        tests("GossipTests", ["ClusterKeys", "ClusterModel", "Gossip", "Simulation"]),
        tests("GRPCTransportTests", ["GRPCTransport", grpcCore]),
        tests("HistoryTests", ["ClusterModel", "ContentStore", "History", "Interfaces", "OCI", logging]),
        tests("HTTPServingTests", ["HTTP", "HTTPServing"]),
        tests("HTTPTests", ["HTTP", "RegistryFixtures"]),
        tests("ImageDiffTests", ["Archive", "ImageDiff", "OCI", "Transfer"]),
        tests(
            "ImagesTests",
            [
                "Archive", "ClusterModel", "ContentStore", "HTTP", "Images", "Interfaces", "OCI", "Registry",
                "RegistryFixtures", "Snapshots", logging,
            ]),
        tests("LLBTests", ["LLB", "OCI", protobuf]),
        tests("OCITests", ["OCI"]),
        tests("PathPatternsTests", ["PathPatterns"]),
        tests(
            "PeerBuildTests",
            [
                "Client", "GarbageCollection", "HTTP", "ImageDiff", "Interfaces", "OCI", "PeerBuild", "Protos",
                "Provenance", "Registry", "Worker", argumentParser, protobuf,
            ]),
        tests("ProvenanceTests", ["LLB", "OCI", "Provenance", protobuf]),
        target("RegistryFixtures", in: "Tests", []),
        tests("RegistryTests", ["HTTP", "Interfaces", "OCI", "Registry", "RegistryFixtures", logging]),
        tests(
            "RemoteCacheTests",
            ["HTTP", "Images", "Interfaces", "OCI", "Registry", "RegistryFixtures", "RemoteCache", logging]),
        tests("SnapshotsTests", ["Archive", "ClusterModel", "ContentStore", "Files", "OCI", "Snapshots", "Transfer"]),
        tests("SodiumTests", ["ClusterKeys", "Sodium"]),
        tests("SolverTests", ["CacheMap", "ClusterModel", "LLB", "OCI", "Simulation", "Solver", protobuf]),
        tests("SourcePoliciesTests", ["LLB", "SourcePolicies"]),
        tests("TasksTests", ["Tasks"]),
        tests("TelemetryTests", ["Telemetry", "TraceExport"]),
        tests("TransferTests", ["ClusterModel", "OCI", "PathPatterns", "Transfer"]),
        tests("UVLoopTests", ["UVLoop"]),
        tests("WireTests", ["ClusterKeys", "ClusterModel", "Sodium", "UVLoop", "Wire", logging]),
        tests(
            "WorkerTests",
            ["ClusterModel", "Files", "Interfaces", "LLB", "OCI", "Processes", "Snapshots", "Transfer", "Worker"]),
    ],
    swiftLanguageModes: [.v6]
)
