// swift-tools-version: 6.3
import PackageDescription

// The module tree of docs/architecture.md. Arrows point down only; `scripts/lint` builds with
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

/// Settings of the code that a client runs once and ends: it names generic types by calls, not by mangled names.
///
/// For each protocol in such a name the runtime reads all conformances of the program (docs/performance.md).
let client =
    own + [
        .unsafeFlags(
            ["-Xfrontend", "-disable-concrete-type-metadata-mangled-name-accessors"], .when(configuration: .release))
    ]

/// Swift's runtime as a part of the executable: as libraries it costs each start 12,000 look-ups of symbols.
///
/// Objects that were compiled for the shared Foundation do not name the archives that the static one needs. Constants lie in
/// one segment with the code, so that a node releases both after its start (`StartupCode`).
let staticRuntime: LinkerSetting = .unsafeFlags(
    [
        "-static-stdlib", "-use-ld=lld", "-lCoreFoundation", "-l_FoundationICU", "-l_FoundationCShims",
        "-l_FoundationCollections", "-lswiftSynchronization", "-Xlinker", "--no-rosegment",
    ], .when(configuration: .release))

let logging: Target.Dependency = .product(name: "Logging", package: "swift-log")
let protobuf: Target.Dependency = .product(name: "SwiftProtobuf", package: "swift-protobuf")
let grpcCore: Target.Dependency = .product(name: "GRPCCore", package: "grpc-swift-2")
let grpcProtobuf: Target.Dependency = .product(name: "GRPCProtobuf", package: "grpc-swift-protobuf")
let deque: Target.Dependency = .product(name: "DequeModule", package: "swift-collections")

/// A target in the folder of its name, which lies in `Sources`, in one of its groups, or in `Tools`.
func target(
    _ name: String, in folder: String = "Sources", _ dependencies: [Target.Dependency], settings: [SwiftSetting] = own
) -> Target {
    .target(name: name, dependencies: dependencies, path: "\(folder)/\(name)", swiftSettings: settings)
}

/// An executable that only developers run.
func tool(_ name: String, _ dependencies: [Target.Dependency]) -> Target {
    .executableTarget(name: name, dependencies: dependencies, path: "Tools/\(name)", swiftSettings: own)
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
        .target(name: "CLinux", path: "Sources/System/CLinux", linkerSettings: [.linkedLibrary("resolv")]),

        // Values.
        target("OCI", in: "Sources/Values", ["COpenSSL"], settings: core),
        target("ClusterModel", in: "Sources/Values", ["OCI"], settings: core),
        target("PathPatterns", in: "Sources/Values", [], settings: core),
        target("Ports", ["ClusterModel", "LLB", "OCI", "SourcePolicies"]),
        target("DiskAccount", ["ClusterModel", "OCI", "Ports"]),
        target("LiveItems", ["ClusterModel", "OCI", "Ports"]),
        target("LLB", in: "Sources/Values", ["OCI", protobuf]),
        target("SourcePolicies", in: "Sources/Values", ["LLB"]),

        // Cores: no I/O, no clock, no task.
        target("ClusterKeys", in: "Sources/Keys", ["ClusterModel"], settings: core),
        target("Gossip", ["ClusterModel"], settings: core),
        target("CacheMap", ["ClusterModel", "OCI"], settings: core),
        target("Transfer", ["ClusterModel", "OCI", "PathPatterns"], settings: core),
        target("Solver", ["CacheMap", "ClusterModel", "LLB", "OCI", "SourcePolicies", protobuf]),
        target("DockerfileFrontend", ["LLB", "OCI", "PathPatterns"]),
        target("StepInputs", ["LLB", "OCI", "Transfer", protobuf]),
        target("Provenance", ["LLB", "OCI", protobuf]),

        // Adapters: one foreign thing each.
        target("Sodium", in: "Sources/Keys", ["ClusterKeys", "COpenSSL", "CSodium"]),
        target("Files", in: "Sources/System", ["CLinux"]),
        target("Processes", in: "Sources/System", ["CLinux", "Files"]),
        target("Rootless", in: "Sources/System", ["CLinux", "Files", "Processes"]),
        target("Signatures", in: "Sources/System", ["Files", "Processes", "Tasks"]),
        target("UVLoop", in: "Sources/System", ["CLinux", "CUV"]),
        target("Tasks", in: "Sources/System", []),
        target("Admission", in: "Sources/System", []),
        target("Telemetry", in: "Sources/System", []),
        target("Wire", ["Admission", "ClusterKeys", "ClusterModel", "Sodium", "UVLoop", logging]),
        target("GossipShell", in: "Sources/Node", ["ClusterModel", "Gossip", "Wire", logging]),
        target("ContentStore", in: "Sources/Layers", ["CDeflate", "CLinux", "Files", "OCI", "Tasks"]),
        target("Archive", in: "Sources/Layers", ["CZlib", "CZstd", "OCI", "Transfer"]),
        target("Records", in: "Sources/Layers", ["CacheMap", "ClusterModel", "CSQLite", "OCI"]),
        target(
            "Snapshots", in: "Sources/Layers",
            ["Archive", "CLinux", "ClusterModel", "ContentStore", "CZstd", "Files", "OCI", "Tasks", "Transfer"]),
        target("HTTP", in: "Sources/System", ["CCurl"]),
        target("HTTPServing", in: "Sources/System", ["Admission", "CLinux", "CMicroHTTPD", "Tasks"]),
        target("Registry", in: "Sources/Layers", ["HTTP", "OCI", "Ports", logging]),
        target(
            "Images", in: "Sources/Layers",
            [
                "Archive", "CDeflate", "CLinux", "ClusterModel", "ContentStore", "CZlib", "CZstd", "Files", "HTTP",
                "OCI", "Ports", "Registry", "Signatures", "Snapshots", "Tasks", "Telemetry", "Transfer",
            ]),
        target("ImageComparison", in: "Sources/Layers", ["Archive", "OCI", "Registry", "Transfer"]),
        target("CacheExchange", in: "Sources/Layers", ["HTTP", "Images", "OCI", "Ports", "Registry"]),
        target(
            "Git", in: "Sources/Layers",
            ["ClusterModel", "Files", "HTTP", "OCI", "Ports", "Processes", "Signatures", "Snapshots", "Tasks"]),
        target(
            "Worker",
            [
                "Archive", "CLinux", "ClusterModel", "CSeccomp", "Files", "LLB", "OCI", "PathPatterns", "Ports",
                "Processes", "Snapshots", "Tasks", "Transfer",
            ]),
        target("ClientProtocol", in: "Sources/BuildKit", ["LLB", grpcCore, grpcProtobuf, protobuf]),
        target("FileSync", in: "Sources/BuildKit", ["ClientProtocol", "Files", "PathPatterns", protobuf]),
        target(
            "HTTP2", in: "Sources/BuildKit",
            ["Admission", "CLinux", "CNGHTTP2", "COpenSSL", "CZlib", "Tasks", deque, grpcCore]),
        target("TraceExport", in: "Sources/BuildKit", ["HTTP", "HTTP2", "Tasks", "Telemetry", grpcCore, logging]),

        // One node, floor by floor.
        target(
            "Peers", in: "Sources/Node",
            [
                "CacheMap", "ClusterKeys", "ClusterModel", "Gossip", "GossipShell", "OCI", "Ports", "Sodium", "Solver",
                "Tasks", "Telemetry", "Wire", logging, protobuf,
            ]),
        target(
            "Executing", in: "Sources/Node",
            [
                "CacheExchange", "CacheMap", "ClusterModel", "ContentStore", "DiskAccount", "Files", "Git", "Gossip",
                "Images", "LiveItems", "LLB", "OCI", "PathPatterns", "Peers", "Ports", "Records", "Registry",
                "Snapshots", "Solver", "Tasks", "Telemetry", "Transfer", "Worker", logging, protobuf,
            ]),
        target(
            "History", in: "Sources/Node",
            ["ClusterModel", "ContentStore", "Files", "Gossip", "OCI", "Peers", "Ports", "Tasks", logging]),
        target(
            "LivePage", in: "Sources/Node",
            ["ClusterModel", "Gossip", "LiveItems", "OCI", "Peers", "Ports", "Tasks"]),
        target(
            "Home", in: "Sources/Node",
            [
                "CacheExchange", "CacheMap", "ClusterModel", "ContentStore", "DockerfileFrontend", "Executing", "Files",
                "Git", "Gossip", "Images", "LiveItems", "LLB", "OCI", "PathPatterns", "Peers", "Ports", "Provenance",
                "Records",
                "Registry", "Snapshots", "Solver", "SourcePolicies", "StepInputs", "Tasks", "Telemetry", "Transfer",
                "Worker",
                logging, protobuf,
            ]),
        target(
            "PeerRuntime", in: "Sources/Node",
            [
                "CacheMap", "CLinux", "ClusterKeys", "ClusterModel", "ContentStore", "DiskAccount", "Executing",
                "Files", "Git", "Gossip", "GossipShell", "History", "Home", "Images", "LiveItems", "LivePage", "OCI",
                "HTTP", "Peers", "Ports",
                "Records", "Registry", "Snapshots", "Sodium", "Solver", "Tasks", "Telemetry", "Transfer", "Wire",
                "Worker", logging, protobuf,
            ]),
        .target(name: "PageFiles", path: "Sources/Node/PageFiles", exclude: ["site"]),
        target(
            "Watching", in: "Sources/Node",
            ["HTTPServing", "LivePage", "PageFiles", "PeerRuntime", "Ports", "Tasks", "Telemetry"]),
        target("Why", in: "Sources/BuildKit", ["ClientProtocol", "OCI", "Ports", "StepInputs", protobuf]),
        target(
            "BuildKitAPI", in: "Sources/BuildKit",
            [
                "ClientProtocol", "DiskAccount", "FileSync", "HTTP2", "LiveItems", "LLB", "OCI", "Ports",
                "SourcePolicies", "Tasks",
                "StepInputs", "Telemetry", "Why",
                grpcCore, grpcProtobuf, logging, protobuf,
            ]),
        target(
            "BuildClient", in: "Sources/BuildKit",
            [
                "ClientProtocol", "FileSync", "HTTP2", "LLB", "OCI", "Tasks", "Telemetry", grpcCore, grpcProtobuf,
                protobuf,
            ], settings: client),
        .executableTarget(
            name: "PeerBuild",
            dependencies: [
                "Admission", "BuildClient", "BuildKitAPI", "ClientProtocol", "ClusterModel", "DiskAccount",
                "DockerfileFrontend", "HTTP", "HTTPServing", "ImageComparison", "LivePage", "OCI", "PeerRuntime",
                "Ports",
                "Provenance", "Registry", "Rootless", "Sodium", "Telemetry", "TOMLKit", "TraceExport", "Watching",
                "Worker",
                logging,
                .product(name: "ArgumentParser", package: "swift-argument-parser"),
            ],
            swiftSettings: client, linkerSettings: [staticRuntime]),
        // Mutated messages and archives into every decoder. Quick to build: cores, Wire and Snapshots, no gRPC.
        tool(
            "Fuzz",
            [
                "Archive", "CacheMap", "ClusterKeys", "ClusterModel", "Gossip", "OCI", "Snapshots", "Sodium",
                "Transfer", "Wire",
            ]),
        tool("GossipBench", ["ClusterModel", "Gossip", "GossipShell", "Sodium", "UVLoop", "Wire", logging]),
        tool(
            "TransferBench",
            [
                "CacheMap", "ClusterModel", "ContentStore", "OCI", "Records", "Snapshots", "Sodium", "Transfer", "Wire",
                logging,
            ]),
        target(
            "Simulation", in: "Tools",
            [
                "CacheMap", "ClusterKeys", "ClusterModel", "DiskAccount", "Gossip", "LLB", "OCI", "Ports", "Solver",
                protobuf,
            ], settings: core),
        tool(
            "Simulate",
            ["CacheMap", "Gossip", "Simulation", .product(name: "ArgumentParser", package: "swift-argument-parser")]),

        // What `scripts/bench link` runs.
        tool("LinkBenchmark", ["ClusterModel", "Sodium", "Wire", logging]),

        // A real registry and a small HTTP server for the tests that need one.
        .target(
            name: "RegistryFixtures", path: "Tests/RegistryFixtures", swiftSettings: own),
        tests("OCITests", ["OCI"]),
        tests("ClusterModelTests", ["ClusterModel", "OCI"]),
        tests("PathPatternsTests", ["PathPatterns"]),
        tests("DiskAccountTests", ["CacheMap", "ClusterModel", "DiskAccount", "OCI", "Ports"]),
        tests("LiveItemsTests", ["ClusterModel", "LiveItems", "OCI", "Ports"]),
        tests("FileSyncTests", ["ClientProtocol", "CLinux", "FileSync", protobuf]),
        tests("HTTP2Tests", ["HTTP2", grpcCore]),
        tests("LLBTests", ["LLB", "OCI", protobuf]),
        tests("SourcePoliciesTests", ["LLB", "SourcePolicies"]),
        tests("ClusterKeysTests", ["ClusterKeys", "ClusterModel"]),
        tests("GossipTests", ["ClusterKeys", "ClusterModel", "Gossip", "Simulation"]),
        tests("CacheMapTests", ["CacheMap", "ClusterModel", "Gossip", "OCI", "Simulation"]),
        tests("TransferTests", ["ClusterModel", "OCI", "PathPatterns", "Transfer"]),
        tests("SolverTests", ["CacheMap", "ClusterModel", "LLB", "OCI", "Simulation", "Solver", protobuf]),
        tests("DockerfileFrontendTests", ["DockerfileFrontend", "LLB", "OCI"], exclude: ["Golden"]),
        tests("ProvenanceTests", ["LLB", "OCI", "Provenance", protobuf]),
        tests("StepInputsTests", ["LLB", "OCI", "StepInputs", "Transfer", protobuf]),
        tests("SodiumTests", ["ClusterKeys", "Sodium"]),
        tests("AdmissionTests", ["Admission"]),
        tests("TasksTests", ["Tasks"]),
        tests("TelemetryTests", ["Telemetry", "TraceExport"]),
        tests("FilesTests", ["Files", "Rootless"]),
        tests("UVLoopTests", ["UVLoop"]),
        tests("WireTests", ["ClusterKeys", "ClusterModel", "Sodium", "UVLoop", "Wire", logging]),
        tests("ContentStoreTests", ["ContentStore", "OCI"]),
        tests("HistoryTests", ["ClusterModel", "ContentStore", "History", "OCI", "Ports", logging]),
        tests("ImageComparisonTests", ["Archive", "ImageComparison", "OCI", "Transfer"]),
        tests("ArchiveTests", ["Archive", "ClusterModel", "OCI", "Transfer"]),
        tests("SnapshotsTests", ["Archive", "ClusterModel", "ContentStore", "Files", "OCI", "Snapshots", "Transfer"]),
        tests("GitTests", ["Git", "OCI", "Ports", "RegistryFixtures", "Snapshots"]),
        tests("RecordsTests", ["CacheMap", "ClusterModel", "OCI", "Records"]),
        tests("HTTPTests", ["HTTP", "RegistryFixtures"]),
        tests("HTTPServingTests", ["HTTP", "HTTPServing"]),
        tests("RegistryTests", ["HTTP", "OCI", "Ports", "Registry", "RegistryFixtures", logging]),
        tests(
            "ImagesTests",
            [
                "Archive", "ClusterModel", "ContentStore", "Images", "OCI", "Ports", "Registry", "RegistryFixtures",
                "HTTP", "Snapshots", logging,
            ]),
        tests(
            "CacheExchangeTests",
            ["CacheExchange", "HTTP", "Images", "OCI", "Ports", "Registry", "RegistryFixtures", logging]),
        tests(
            "WorkerTests",
            ["ClusterModel", "Files", "LLB", "OCI", "Ports", "Processes", "Snapshots", "Transfer", "Worker"]),
        tests(
            "PeerRuntimeTests",
            [
                "CacheExchange", "CacheMap", "ClusterKeys", "ClusterModel", "ContentStore", "DiskAccount", "Executing",
                "Files", "Gossip", "History", "Home", "Images", "LLB", "OCI", "PeerRuntime", "Peers", "Ports",
                "HTTP", "Provenance", "Records", "Registry", "RegistryFixtures", "Snapshots", "Sodium", "Solver",
                "SourcePolicies", "Tasks", "Wire", "Worker", logging, protobuf,
            ]),
        tests(
            "BuildKitAPITests",
            [
                "BuildKitAPI", "ClientProtocol", "DiskAccount", "FileSync", "HTTP2", "LLB", "OCI", "Ports",
                "SourcePolicies", grpcCore, logging, protobuf,
            ]),
        tests("BuildClientTests", ["BuildClient", "ClientProtocol", grpcCore]),
        tests(
            "PeerBuildTests",
            [
                "BuildClient", "ClientProtocol", "DiskAccount", "ImageComparison", "OCI", "PeerBuild", "Ports",
                "HTTP", "Provenance", "Registry", "Worker",
                protobuf, .product(name: "ArgumentParser", package: "swift-argument-parser"),
            ]),
        tests(
            "EndToEndTests",
            ["BuildClient", "ClientProtocol", "ClusterModel", "OCI", "Provenance", "RegistryFixtures", grpcCore]),
    ],
    swiftLanguageModes: [.v6]
)
