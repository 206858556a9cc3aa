// swift-tools-version: 6.3
import PackageDescription

// docs/dev/code-map.md describes the targets and the direction of imports. `scripts/lint` builds with
// `--explicit-target-dependency-import-check error`, which makes an undeclared import a failure.

/// Settings of all Swift targets: Swift 6 mode, no warnings, explicit imports.
let own: [SwiftSetting] = [
    .treatAllWarnings(as: .error),
    .enableUpcomingFeature("ExistentialAny"),
    .enableUpcomingFeature("InternalImportsByDefault"),
    .enableUpcomingFeature("MemberImportVisibility"),
]

/// Settings of the cores: optimised in debug builds too.
///
/// Simulations and tests run them millions of times. A failed precondition still prints its values.
let core = own + [.unsafeFlags(["-O", "-assert-config", "Debug"], .when(configuration: .debug))]

/// The scripts compile tests without debug information, which is faster; failures and traps still name their line.
let testDebugInfo: [SwiftSetting] =
    Context.environment["PEERBUILD_TEST_DEBUG_INFO"] == "0" ? [.unsafeFlags(["-Xfrontend", "-gnone"])] : []

/// Links Swift's runtime statically; as shared libraries it costs 12,000 symbol lookups at each start.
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

/// A target whose sources are in `folder/name`.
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
    .testTarget(name: name, dependencies: dependencies, exclude: exclude, swiftSettings: own + testDebugInfo)
}

let package = Package(
    name: "peerbuild",
    products: [
        .executable(name: "peerbuild", targets: ["PeerBuild"]),
        .executable(name: "peerbuild-fuzz", targets: ["Fuzz"]),
        .executable(name: "peerbuild-simulate", targets: ["Simulate"]),
    ],
    dependencies: [
        .package(url: "https://github.com/apple/swift-argument-parser", exact: "1.8.2"),
        .package(url: "https://github.com/apple/swift-collections", exact: "1.6.0"),
        .package(url: "https://github.com/apple/swift-log", exact: "1.16.2"),
        .package(url: "https://github.com/apple/swift-protobuf", exact: "1.39.0"),
        .package(url: "https://github.com/grpc/grpc-swift-2", exact: "2.4.3"),
        .package(url: "https://github.com/grpc/grpc-swift-protobuf", exact: "2.4.1"),
        .package(url: "https://github.com/LebJe/TOMLKit", exact: "0.6.0"),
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
        library("CISAL", "libisal", apt: "libisal-dev"),
        library("CNGHTTP2", "libnghttp2", apt: "libnghttp2-dev"),
        library("CMicroHTTPD", "libmicrohttpd", apt: "libmicrohttpd-dev"),
        library("CJose", "jose", apt: "libjose-dev"),
        library("CYAML", "yaml-0.1", apt: "libyaml-dev"),
        .systemLibrary(name: "CExpat", path: "Sources/System/Libraries/CExpat"),
        .target(name: "CCommit", path: "Sources/System/CCommit"),
        .target(
            name: "CCompatibility", path: "Sources/System/CCompatibility",
            linkerSettings: [.linkedLibrary("m"), .linkedLibrary("stdc++")]),
        .target(name: "CLinux", path: "Sources/System/CLinux", linkerSettings: [.linkedLibrary("resolv")]),
        .target(name: "CRE2", path: "Sources/System/CRE2", linkerSettings: [.linkedLibrary("re2")]),
        .target(name: "DashboardAssets", path: "Sources/Services/DashboardAssets", exclude: ["site"]),

        // System interfaces.
        target("Admission", in: "Sources/System", ["IPAddresses"]),
        target("Files", in: "Sources/System", ["CLinux"]),
        target("HTTP", in: "Sources/System", ["Admission", "CCurl", "IPAddresses"]),
        target(
            "HTTPServing", in: "Sources/System",
            ["Admission", "CLinux", "CMicroHTTPD", "Files", "IPAddresses", "Tasks"]),
        target("IPAddresses", in: "Sources/System", [], settings: core),
        target("Isolation", in: "Sources/System", ["CLinux", "Files", "Tasks"]),
        target("Processes", in: "Sources/System", ["CLinux", "Files"]),
        target("Rootless", in: "Sources/System", ["CLinux", "Files", "Processes"]),
        target("Signatures", in: "Sources/System", ["CJose", "CSodium", "Files", "Processes", "Tasks"]),
        target("Sockets", in: "Sources/System", ["CLinux", "Files", "IPAddresses"]),
        target("Tasks", in: "Sources/System", []),
        target("Telemetry", in: "Sources/System", ["Tasks", "Varints"]),
        target("UVLoop", in: "Sources/System", ["CLinux", "CUV", "IPAddresses"]),
        target("Varints", in: "Sources/System", [], settings: core),

        // Values and formats.
        target("Authorization", in: "Sources/Model", ["Admission", "ClusterModel", "GoFormats", "IPAddresses"]),
        target("ClusterModel", in: "Sources/Model", ["GoFormats", "IPAddresses", "OCI", "Varints"], settings: core),
        target("ClusterSettings", in: "Sources/Model", ["ClusterModel", "OCI"]),
        target("DNS", in: "Sources/Model", ["ClusterModel"]),
        target("GoFormats", in: "Sources/Model", ["CRE2"], settings: core),
        target(
            "Interfaces", in: "Sources/Model",
            [
                "Admission", "Authorization", "ClusterModel", "GoFormats", "LLB", "OCI", "PathPatterns",
                "SourcePolicies", "Tasks", "Transfer", protobuf,
            ]),
        target("LLB", in: "Sources/Model", ["GoFormats", "OCI", protobuf]),
        target("OCI", in: "Sources/Model", ["COpenSSL", "GoFormats"], settings: core),
        target("PathPatterns", in: "Sources/Model", ["GoFormats"], settings: core),
        target("SourcePolicies", in: "Sources/Model", ["GoFormats", "LLB", protobuf]),
        target("TextFiles", in: "Sources/Model", ["GoFormats"]),

        // Encrypted connections between nodes.
        target("ClusterKeys", in: "Sources/Transport", ["ClusterModel"], settings: core),
        target("ReplicatedState", in: "Sources/Transport", ["ClusterModel", "OCI"], settings: core),
        target("Sodium", in: "Sources/Transport", ["ClusterKeys", "ClusterModel", "CSodium", "Files", "GoFormats"]),
        target(
            "Wire", in: "Sources/Transport",
            [
                "Admission", "ClusterKeys", "ClusterModel", "COpenSSL", "DNS", "IPAddresses", "Sodium", "UVLoop", deque,
                logging,
            ]),

        // Decision logic: no I/O, clock or tasks.
        target("CacheMap", ["ClusterModel", "OCI"], settings: core),
        target("Gossip", ["ClusterModel"], settings: core),
        target("Scheduler", ["Admission", "CacheMap", "ClusterModel", "LLB", "OCI", "Solver"]),
        target("Solver", ["CacheMap", "ClusterModel", "LLB", "OCI", "Transfer", protobuf]),
        target("Transfer", ["ClusterModel", "GoFormats", "OCI", "PathPatterns", "Varints"], settings: core),

        // Containers and file operations.
        target(
            "Worker",
            [
                "Admission", "Archive", "ClusterModel", "CSeccomp", "CYAML", "DNS", "Files", "GoFormats", "HTTP",
                "HTTPServing", "Interfaces", "IPAddresses", "Isolation", "LLB", "OCI", "PathPatterns", "Processes",
                "Snapshots", "Sockets", "Tasks", "Transfer",
            ]),

        // Storage.
        target("Archive", in: "Sources/Storage", ["CISAL", "CZstd", "Files", "OCI", "Tasks", "Transfer"]),
        target(
            "ContentStore", in: "Sources/Storage", ["CDeflate", "COpenSSL", "ClusterModel", "Files", "OCI", "Tasks"]),
        target("ImageDiff", in: "Sources/Storage", ["Archive", "Files", "OCI", "Registry", "Transfer"]),
        target(
            "LayerTransfer", in: "Sources/Storage", ["ClusterModel", "CZstd", "OCI", "Snapshots", "Tasks", "Transfer"]),
        target(
            "Registry", in: "Sources/Storage",
            ["ClusterModel", "GoFormats", "HTTP", "Interfaces", "IPAddresses", "OCI", "TextFiles", logging]),
        target(
            "Snapshots", in: "Sources/Storage",
            ["Archive", "ClusterModel", "ContentStore", "Files", "OCI", "Tasks", "Transfer"]),

        // Frontends, sources and exporters.
        target(
            "DockerfileFrontend", in: "Sources/Frontend",
            ["GoFormats", "IPAddresses", "LLB", "OCI", "PathPatterns", "Tasks", protobuf]),
        target(
            "GitSource", in: "Sources/Source",
            [
                "ClusterModel", "Files", "GoFormats", "HTTP", "Interfaces", "Isolation", "OCI", "Processes",
                "Signatures", "Snapshots", "Tasks", "Worker",
            ]),
        target(
            "ImageSource", in: "Sources/Source",
            [
                "Admission", "Archive", "ClusterModel", "ContentStore", "Files", "GoFormats", "HTTP", "Interfaces",
                "OCI", "Registry", "Signatures", "Snapshots", "Tasks", "Telemetry", "Transfer",
            ]),
        target(
            "Exporters", in: "Sources/Exporter",
            [
                "Archive", "CDeflate", "ClusterModel", "ContentStore", "CZlib", "CZstd", "Files", "GoFormats", "HTTP",
                "ImageSource", "Interfaces", "OCI", "Registry", "Snapshots", "Tasks", "Telemetry", "Transfer",
            ]),
        target(
            "Provenance", in: "Sources/Exporter",
            ["ClusterModel", "GoFormats", "LLB", "OCI", "SourcePolicies", protobuf]),

        // Cache.
        target("CacheMiss", in: "Sources/Cache", ["LLB", "OCI", "Transfer", protobuf]),
        target("CacheRecords", in: "Sources/Cache", ["CacheMap", "ClusterModel", "CSQLite", "OCI"]),
        target(
            "GarbageCollection", in: "Sources/Cache",
            ["Authorization", "ClusterModel", "GoFormats", "Interfaces", "OCI"]),
        target(
            "ImageCatalog", in: "Sources/Cache",
            ["Authorization", "ClusterModel", "GoFormats", "Interfaces", "OCI"]),
        target(
            "RemoteCache", in: "Sources/Cache",
            [
                "CExpat", "ClusterModel", "ContentStore", "Exporters", "GitSource", "GoFormats", "HTTP", "ImageSource",
                "Interfaces", "LLB", "OCI", "Processes", "Registry", "Sodium", "Tasks", "TextFiles", "Transfer",
            ]),

        // Services that the nodes share.
        target(
            "Bucket", in: "Sources/Services",
            [
                "Authorization", "CacheMap", "Cluster", "ClusterCache", "ClusterModel", "ContentStore", "GoFormats",
                "HTTP", "Interfaces", "LayerTransfer", "OCI", "RemoteCache", "ReplicatedState", "Scheduler",
                "Snapshots", "Sodium", "Solver", "Tasks", "Transfer", logging,
            ]),
        target(
            "CacheMounts", in: "Sources/Services",
            [
                "Authorization", "CacheMap", "Cluster", "ClusterCache", "ClusterModel", "Files", "Gossip", "Interfaces",
                "LLB", "OCI", "Scheduler", "Snapshots", "Solver", "Tasks", "Transfer", "Worker", logging,
            ]),
        target(
            "Cluster", in: "Sources/Services",
            [
                "CacheMap", "ClusterKeys", "ClusterModel", "Files", "GoFormats", "Gossip", "Interfaces", "OCI",
                "ReplicatedState", "Scheduler", "Sodium", "Solver", "Tasks", "Telemetry", "Transfer", "UVLoop", "Wire",
                logging, protobuf,
            ]),
        target(
            "ClusterCache", in: "Sources/Services",
            [
                "Admission", "Authorization", "CacheMap", "CacheRecords", "Cluster", "ClusterModel", "ContentStore",
                "DashboardModel", "Files", "GarbageCollection", "GoFormats", "Gossip", "ImageSource", "Interfaces",
                "LayerTransfer", "OCI", "Processes", "Registry", "Scheduler", "Snapshots", "Solver", "Tasks",
                "Telemetry", "Transfer", "Worker", logging, protobuf,
            ]),
        target(
            "Contexts", in: "Sources/Services",
            [
                "Authorization", "Cluster", "ClusterCache", "ClusterModel", "Files", "Gossip", "Interfaces", "OCI",
                "Snapshots", "Solver", "Tasks", "Telemetry", "Transfer", logging, protobuf,
            ]),
        target(
            "Dashboard", in: "Sources/Services",
            [
                "Admission", "Cluster", "ClusterModel", "DashboardAssets", "DashboardModel", "Gossip", "HTTP",
                "HTTPServing", "Interfaces", "OCI", "Tasks", protobuf,
            ]),
        target("DashboardModel", in: "Sources/Services", ["ClusterModel", "GoFormats", "Interfaces", "LLB", "OCI"]),
        target(
            "History", in: "Sources/Services",
            [
                "Admission", "Authorization", "CacheRecords", "Cluster", "ClusterCache", "ClusterModel", "ContentStore",
                "Files", "Gossip", "Interfaces", "OCI", "Tasks", logging, protobuf,
            ]),
        target(
            "Login", in: "Sources/Services",
            [
                "Authorization", "Cluster", "ClusterKeys", "ClusterModel", "GoFormats", "Gossip", "HTTP", "HTTPServing",
                "Interfaces", "OCI", "Signatures", "Sodium", "Tasks", "TextFiles", logging, protobuf,
            ]),
        target(
            "SavedImages", in: "Sources/Services",
            [
                "Authorization", "CacheMap", "Cluster", "ClusterCache", "ClusterModel", "ContentStore", "GoFormats",
                "Gossip", "HTTPServing", "ImageCatalog", "Interfaces", "OCI", "Tasks", logging, protobuf,
            ]),

        // The node: the path of a build.
        target(
            "Coordinator", in: "Sources/Node",
            [
                "Admission", "Authorization", "CacheMap", "CacheMiss", "CacheMounts", "CacheRecords", "Cluster",
                "ClusterCache", "ClusterModel", "ContentStore", "Contexts", "DashboardModel", "DockerfileFrontend",
                "Execution", "Exporters", "Files", "GitSource", "GoFormats", "Gossip", "ImageSource", "Interfaces",
                "LLB", "OCI", "PathPatterns", "Processes", "Provenance", "Registry", "RemoteCache", "Scheduler",
                "Snapshots", "Solver", "SourcePolicies", "Tasks", "Telemetry", "TextFiles", "Transfer", "Worker",
                logging, protobuf,
            ]),
        target(
            "Daemon", in: "Sources/Node",
            [
                "Admission", "Authorization", "Bucket", "CacheMap", "CacheMounts", "CacheRecords", "Cluster",
                "ClusterCache", "ClusterKeys", "ClusterModel", "ClusterSettings", "ContentStore", "Contexts",
                "Coordinator", "Dashboard", "DashboardModel", "Execution", "Files", "GarbageCollection", "GitSource",
                "GoFormats", "Gossip", "History", "HTTP", "HTTPServing", "ImageSource", "Interfaces", "Login", "OCI",
                "Processes", "Provenance", "Registry", "SavedImages", "Scheduler", "Snapshots", "Sodium", "Tasks",
                "Telemetry", "TextFiles", "Wire", "Worker", logging, protobuf,
            ]),
        target(
            "Execution", in: "Sources/Node",
            [
                "Admission", "Authorization", "CacheMap", "CacheRecords", "Cluster", "ClusterCache", "ClusterModel",
                "ContentStore", "DashboardModel", "Exporters", "Files", "GitSource", "GoFormats", "Gossip",
                "ImageSource", "Interfaces", "LLB", "OCI", "Registry", "RemoteCache", "Scheduler", "Snapshots",
                "Solver", "Tasks", "Telemetry", "Transfer", "Worker", logging, protobuf,
            ]),

        // BuildKit's API, and its client.
        target(
            "Client", in: "Sources/API",
            [
                "FileSync", "GoFormats", "GRPCTransport", "Interfaces", "LLB", "OCI", "Protos", "Registry", "Tasks",
                "Telemetry", "TextFiles", grpcCore, grpcProtobuf, protobuf,
            ]),
        target(
            "ControlAPI", in: "Sources/API",
            [
                "Admission", "Authorization", "CacheMap", "CacheMiss", "ClusterModel", "DashboardModel",
                "DockerfileFrontend",
                "FileSync", "GarbageCollection", "GoFormats", "GRPCTransport", "ImageDiff", "Interfaces", "LLB", "OCI",
                "Protos",
                "SourcePolicies", "Tasks", "Telemetry", "Transfer", grpcCore, grpcProtobuf, logging, protobuf,
            ]),
        target(
            "FileSync", in: "Sources/API",
            ["Files", "GoFormats", "Interfaces", "OCI", "PathPatterns", "Protos", "Tasks", "Transfer", deque, protobuf]),
        target(
            "GRPCTransport", in: "Sources/API",
            [
                "Admission", "Authorization", "ClusterModel", "CNGHTTP2", "COpenSSL", "CZlib", "Files", "GoFormats",
                "HTTP", "IPAddresses", "Sockets", "Tasks", "TextFiles", deque, grpcCore,
            ]),
        target("Protos", in: "Sources/API", ["Interfaces", "LLB", grpcCore, grpcProtobuf, protobuf]),
        target("TraceExport", in: "Sources/API", ["GRPCTransport", "HTTP", "Tasks", "Telemetry", grpcCore, logging]),

        // The command line.
        .executableTarget(
            name: "PeerBuild",
            dependencies: [
                "Admission", "Authorization", "Bucket", "CCommit", "CCompatibility", "Client", "ClusterKeys",
                "ClusterModel", "ClusterSettings", "ControlAPI", "COpenSSL", "Daemon", "Dashboard",
                "DockerfileFrontend", "Execution", "Exporters", "Files", "GarbageCollection", "GoFormats",
                "GRPCTransport", "History", "HTTP", "HTTPServing", "ImageDiff", "Interfaces", "LLB", "Login", "OCI",
                "Processes", "Protos", "Provenance", "Registry", "Rootless", "Sockets", "Sodium", "Tasks", "Telemetry",
                "TextFiles", "TOMLKit", "TraceExport", "Worker", argumentParser, grpcCore, logging, protobuf,
            ],
            swiftSettings: own, linkerSettings: [staticRuntime]),

        // Programs for contributors.
        target(
            "BuildSimulation", in: "Tools",
            [
                "CacheMap", "CacheMounts", "Cluster", "ClusterCache", "ClusterModel", "Coordinator", "Execution",
                "GarbageCollection", "GitSource", "GoFormats", "Gossip", "Interfaces", "LayerTransfer", "LLB", "OCI",
                "Scheduler", "Simulation", "Snapshots", "Solver", "Tasks", "Telemetry", "Transfer", "Worker", logging,
                protobuf,
            ], settings: core),
        tool(
            "Fuzz", in: "Tools",
            [
                "Archive", "ArchiveFixtures", "Authorization", "Bucket", "CacheMap", "CacheMiss", "CacheMounts",
                "Cluster", "ClusterCache", "ClusterKeys", "ClusterModel", "ContentStore", "Contexts", "ControlAPI",
                "Coordinator", "Daemon", "DashboardModel", "DNS", "DockerfileFrontend", "Execution", "Files",
                "FileSync", "Gossip", "GRPCTransport", "History", "HTTP", "HTTPServing", "ImageCatalog", "ImageSource",
                "Interfaces", "LLB", "OCI", "Protos", "Provenance", "Registry", "RemoteCache", "ReplicatedState",
                "SavedImages", "Scheduler", "Signatures", "Snapshots", "Sodium", "Solver", "Tasks", "Transfer", "Wire",
                "Worker", grpcCore, logging, protobuf,
            ]),
        tool(
            "Simulate", in: "Tools",
            ["BuildSimulation", "CacheMap", "GoFormats", "Gossip", "Simulation", argumentParser]),
        target(
            "Simulation", in: "Tools",
            ["CacheMap", "ClusterKeys", "ClusterModel", "GoFormats", "Gossip", "OCI", "ReplicatedState"], settings: core
        ),
        tool("LinkBenchmark", in: "Benchmarks/node", ["ClusterModel", "Sodium", "Wire", logging]),
        tool(
            "TransferBench", in: "Benchmarks/transfer",
            ["ClusterModel", "LayerTransfer", "OCI", "Snapshots", "Sodium", "Transfer", "Wire", logging]),

        // Tests.
        tests("AdmissionTests", ["Admission", "ClusterModel"]),
        target(
            "ArchiveFixtures", in: "Tests", ["Archive", "CDeflate", "CZstd", "LayerTransfer", "Snapshots", "Transfer"]),
        tests("ArchiveTests", ["Archive", "ArchiveFixtures", "ClusterModel", "OCI", "Transfer"]),
        tests("AuthorizationTests", ["Authorization", "ClusterModel"]),
        tests(
            "BucketTests",
            [
                "Authorization", "Bucket", "CacheMap", "ClusterCache", "ClusterModel", "ImageCatalog", "Interfaces",
                "LayerTransfer", "OCI",
            ]),
        tests("BuildSimulationTests", ["BuildSimulation", "SeedFixtures", "Simulation"]),
        tests("CacheMapTests", ["CacheMap", "ClusterModel", "Gossip", "OCI", "SeedFixtures", "Simulation"]),
        tests("CacheMissTests", ["CacheMiss", "LLB", "OCI", "Transfer", protobuf]),
        tests(
            "CacheMountsTests",
            [
                "Authorization", "CacheMap", "CacheMounts", "Cluster", "ClusterCache",
                "ClusterModel", "Contexts", "Coordinator", "Daemon", "Execution", "Files", "Gossip", "Interfaces",
                "LLB", "NodeFixtures", "OCI", "Snapshots", "Solver", "Tasks", "Transfer", "Wire", "Worker", protobuf,
            ]),
        tests("CacheRecordsTests", ["CacheMap", "CacheRecords", "ClusterModel", "OCI"]),
        tests("ClientTests", ["Client", "Interfaces", "LLB", "Protos", grpcCore, protobuf]),
        tests(
            "ClusterCacheTests",
            [
                "Authorization", "CacheMap", "CacheRecords", "Cluster", "ClusterCache", "ClusterModel", "ContentStore",
                "Coordinator", "Daemon", "Execution", "Exporters", "Files", "GarbageCollection", "Gossip", "HTTP",
                "ImageSource", "Interfaces", "LLB", "NodeFixtures", "OCI", "Registry", "RegistryFixtures",
                "RemoteCache", "Snapshots", "Sodium", "Solver", "Tasks", "Wire", "Worker", logging, protobuf,
            ]),
        tests("ClusterKeysTests", ["ClusterKeys", "ClusterModel", "SeedFixtures"]),
        tests("ClusterModelTests", ["ClusterModel", "OCI"]),
        tests("ClusterSettingsTests", ["ClusterModel", "ClusterSettings", "OCI", "SeedFixtures"]),
        tests(
            "ClusterTests",
            [
                "CacheMap", "CacheRecords", "Cluster", "ClusterCache", "ClusterKeys", "ClusterModel", "Coordinator",
                "Daemon", "Gossip", "History", "Interfaces", "LLB", "NodeFixtures", "OCI", "Sodium", "Solver", "Tasks",
                "Wire", logging, protobuf,
            ]),
        tests("ContentStoreTests", ["ClusterModel", "ContentStore", "OCI", "Tasks"]),
        tests(
            "ContextsTests",
            [
                "ClusterModel", "Contexts", "Files", "Interfaces", "NodeFixtures", "OCI", "Protos", "Snapshots",
                "Transfer", protobuf,
            ]),
        tests(
            "ControlAPITests",
            [
                "Admission", "Authorization", "CacheMap", "ClusterModel", "ControlAPI", "FileSync", "GarbageCollection",
                "GoFormats", "GRPCTransport", "ImageDiff", "Interfaces", "LLB", "OCI", "Protos", "SeedFixtures",
                "SourcePolicies",
                "Tasks", "Telemetry", "Transfer", grpcCore, logging, protobuf,
            ]),
        tests(
            "DaemonTests",
            [
                "Admission", "Authorization", "CacheMap", "CacheMounts", "CacheRecords", "Cluster", "ClusterCache",
                "ClusterModel", "ContentStore", "Contexts", "Coordinator", "Daemon", "Dashboard", "Execution",
                "Exporters", "Files",
                "GarbageCollection", "GitSource", "Gossip", "History", "HTTP", "HTTPServing", "ImageCatalog",
                "ImageSource", "Interfaces", "LLB", "Login", "NodeFixtures", "OCI", "Provenance", "Registry",
                "RegistryFixtures", "RemoteCache", "SavedImages", "Scheduler", "Snapshots", "Sodium", "Solver",
                "SourcePolicies", "StepFixtures", "Tasks", "Transfer", "Wire", "Worker", logging, protobuf,
            ]),
        tests("DashboardModelTests", ["ClusterModel", "DashboardModel", "Interfaces", "OCI", "SeedFixtures"]),
        tests("DockerfileFrontendTests", ["DockerfileFrontend", "LLB", "OCI"], exclude: ["Golden"]),
        tests(
            "EndToEndTests",
            [
                "Archive", "Client", "ClusterModel", "ControlAPI", "Files", "GRPCTransport", "HTTP", "Interfaces",
                "OCI", "Protos", "Provenance", "RegistryFixtures", "RemoteCache", "Snapshots", "StepFixtures",
                "Transfer", grpcCore,
            ]),
        tests("FilesTests", ["Files", "Rootless"]),
        tests("FileSyncTests", ["Files", "FileSync", "Interfaces", "OCI", "Protos", protobuf]),
        tests(
            "GarbageCollectionTests",
            [
                "Authorization", "CacheMap", "ClusterModel", "GarbageCollection", "GoFormats", "Interfaces", "OCI",
                "SeedFixtures",
            ]),
        tests(
            "GitSourceTests",
            [
                "ClusterModel", "Files", "GitSource", "HTTP", "Interfaces", "OCI", "Processes", "RegistryFixtures",
                "Snapshots", "Tasks",
            ]),
        tests("GoFormatsTests", ["GoFormats"]),
        tests("GossipTests", ["ClusterKeys", "ClusterModel", "Gossip", "Simulation"]),
        tests("GRPCTransportTests", ["GRPCTransport", grpcCore]),
        tests(
            "HistoryTests",
            [
                "Admission", "Cluster", "ClusterModel", "ContentStore", "Daemon", "History", "Interfaces",
                "NodeFixtures", "OCI", "Tasks", logging, protobuf,
            ]),
        tests("HTTPServingTests", ["Admission", "Files", "HTTP", "HTTPServing"]),
        tests("HTTPTests", ["Admission", "HTTP", "IPAddresses", "RegistryFixtures"]),
        tests("IPAddressesTests", ["IPAddresses"]),
        tests("ImageCatalogTests", ["Authorization", "ClusterModel", "ImageCatalog", "Interfaces", "OCI"]),
        tests("ImageDiffTests", ["Archive", "ClusterModel", "ImageDiff", "OCI", "Transfer"]),
        tests(
            "ImageTests",
            [
                "Archive", "ClusterModel", "ContentStore", "Exporters", "Files", "GoFormats", "HTTP", "ImageSource",
                "Interfaces", "OCI", "Registry", "RegistryFixtures", "Snapshots", "Tasks", "Transfer", logging,
            ]),
        tests("LLBTests", ["LLB", "OCI", protobuf]),
        tests(
            "LoginTests",
            [
                "Authorization", "Cluster", "ClusterKeys", "ClusterModel", "Daemon", "Gossip", "Interfaces", "Login",
                "NodeFixtures", "Signatures", "Sodium",
            ]),
        // A test target, because it needs `@testable` imports, which a release build does not allow.
        tests(
            "NodeFixtures",
            [
                "Authorization", "CacheMap", "CacheMounts", "CacheRecords", "Cluster", "ClusterCache", "ClusterModel",
                "Contexts", "Coordinator", "Daemon", "Execution", "FileSync", "HTTP", "ImageSource", "Interfaces",
                "LLB", "OCI", "Protos",
                "Registry", "RegistryFixtures", "Sodium", "Tasks", "Wire", "Worker", logging, protobuf,
            ]),
        tests("OCITests", ["GoFormats", "OCI"]),
        tests("PathPatternsTests", ["PathPatterns"]),
        tests(
            "PeerBuildTests",
            [
                "Admission", "Authorization", "CacheMounts", "Client", "ClusterModel", "Daemon", "DNS", "Execution",
                "Files", "GarbageCollection", "GoFormats", "History", "HTTP", "ImageDiff", "Interfaces", "IPAddresses",
                "Isolation", "LLB", "OCI", "PeerBuild", "Processes", "Protos", "Provenance", "Registry",
                "RegistryFixtures", "SourcePolicies", "Tasks", "Worker", argumentParser, protobuf,
            ]),
        tests(
            "ProvenanceTests", ["ClusterModel", "GoFormats", "LLB", "OCI", "Provenance", "SourcePolicies", protobuf]),
        target("RegistryFixtures", in: "Tests", ["OCI"]),
        tests("RegistryTests", ["HTTP", "Interfaces", "OCI", "Registry", "RegistryFixtures", logging]),
        tests(
            "RemoteCacheTests",
            [
                "ClusterModel", "ContentStore", "Exporters", "GitSource", "GoFormats", "HTTP", "ImageSource",
                "Interfaces", "LLB", "OCI", "Registry", "RegistryFixtures", "RemoteCache", "Solver", "Transfer",
                logging, protobuf,
            ]),
        tests("ReplicatedStateTests", ["ClusterModel", "ReplicatedState", "SeedFixtures", "Simulation"]),
        tests(
            "SavedImagesTests",
            [
                "Admission", "Authorization", "Cluster", "ClusterCache", "ClusterModel", "ContentStore", "Coordinator",
                "Daemon", "Execution", "GoFormats", "HTTP", "HTTPServing", "ImageCatalog", "Interfaces", "LLB",
                "NodeFixtures", "OCI", "RegistryFixtures", "SavedImages", "Sodium", "Tasks", "Wire", logging, protobuf,
            ]),
        tests(
            "SchedulerTests",
            ["Admission", "CacheMap", "ClusterModel", "LLB", "OCI", "Scheduler", "SeedFixtures", "Solver"]),
        target("SeedFixtures", in: "Tests", []),
        target("StepFixtures", in: "Tests", []),
        tests(
            "SnapshotsTests",
            [
                "Archive", "ArchiveFixtures", "ClusterModel", "ContentStore", "Files", "LayerTransfer", "OCI",
                "Snapshots", "Tasks", "Transfer",
            ]),
        tests("SodiumTests", ["ClusterKeys", "ClusterModel", "Sodium"]),
        tests(
            "SolverTests", ["CacheMap", "ClusterModel", "LLB", "OCI", "SeedFixtures", "Solver", "Transfer", protobuf]),
        tests("SourcePoliciesTests", ["LLB", "SourcePolicies", protobuf]),
        tests("TasksTests", ["Tasks"]),
        tests("TelemetryTests", ["HTTP", "Telemetry", "TraceExport"]),
        tests("TransferTests", ["ClusterModel", "OCI", "PathPatterns", "Transfer"]),
        tests("UVLoopTests", ["UVLoop"]),
        tests("WireTests", ["ClusterKeys", "ClusterModel", "DNS", "Sodium", "UVLoop", "Wire", logging]),
        tests(
            "WorkerTests",
            [
                "Admission", "ClusterModel", "ContentStore", "Files", "Interfaces", "Isolation", "LLB", "OCI",
                "Processes", "Snapshots", "Tasks", "Transfer", "Worker",
            ]),
    ],
    swiftLanguageModes: [.v6]
)

// SwiftPM links all test targets into one program, so it compiles them all for any test. PEERBUILD_TARGETS, a
// comma-separated list, reduces the package to those targets and their dependencies. `scripts/test --target` sets it.
if let names = Context.environment["PEERBUILD_TARGETS"], !names.isEmpty {
    var selected: Set<String> = []
    var pending = names.split(separator: ",").map(String.init)
    while let name = pending.popLast() {
        guard selected.insert(name).inserted, let target = package.targets.first(where: { $0.name == name })
        else { continue }
        for case .byNameItem(let dependency, _) in target.dependencies { pending.append(dependency) }
    }
    package.targets.removeAll { !selected.contains($0.name) }
    package.products.removeAll { !selected.isSuperset(of: ($0 as? Product.Executable)?.targets ?? []) }
}
