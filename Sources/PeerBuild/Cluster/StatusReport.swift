internal import Client
internal import Foundation
internal import GoFormats
internal import Interfaces
internal import Protos

/// The output of `status --format json`.
///
/// Scripts rely on the field names.
struct StatusReport: Encodable, Hashable {
    var members: [Member]
    var builds: [Build]
    var counters = Counters()
    var gossip = GossipStatus()
    var links: [Link] = []

    struct Member: Encodable, Hashable {
        var name: String
        var address: String
        var state: String
        var incarnation: UInt64
        var slots: UInt32
        var running: UInt32
        var queued: UInt32
        var labels: [String: String]
        var platforms: [String]
        var cacheKeys: UInt64
        var cacheBytes: UInt64
        var version: String
        /// The age of the member's load record in seconds.
        ///
        /// Negative until the first record arrives.
        var loadAgeSeconds = -1.0
        var alternatives: [String] = []
        /// Problems in addition to the state, such as `stalled`, `udp-blocked` or `disk-low`.
        var conditions: [String] = []
        /// The CPU utilization, from 0 to 1.
        var cpuBusy = 0.0
        /// The available memory in bytes, or 0 if unknown.
        var memoryFree: UInt64 = 0
        /// The free bytes of the root directory's file system, or 0 if unknown.
        var diskFree: UInt64 = 0
    }

    /// A cluster key without its secret.
    struct Key: Encodable, Hashable {
        var fingerprint: String
        /// `seals`, `opens` or `retired`.
        var state: String
        var generation: UInt64
        /// RFC 3339.
        ///
        /// Empty unless the key is retired.
        var retiredUntil: String

        init(_ key: Peerbuild_V1_Key) {
            fingerprint = key.fingerprint
            state = key.state
            generation = key.generation
            retiredUntil = key.retiredUntil
        }
    }

    struct Build: Encodable, Hashable {
        var ref: String
        var home: String
        var vertices: UInt32
        var completed: UInt32
        var cached: UInt32
        var running: UInt32
        /// RFC 3339.
        var started: String
    }

    /// The counters of the responding node since it started.
    struct Counters: Encodable, Hashable {
        var verticesExecuted: UInt64 = 0
        var layerBytesPulled: UInt64 = 0
        var layerBytesServed: UInt64 = 0
        var layerBytesDeduplicated: UInt64 = 0
        var layerBytesResumed: UInt64 = 0
        var layerBytesLeftOut: UInt64 = 0
        var layerBytesPrefetched: UInt64 = 0
        var registryBytesPulled: UInt64 = 0
        var bloomHits: UInt64 = 0
        var bloomHitsDenied: UInt64 = 0
        /// Nested counters of the links to peers.
        var links: [String: GossipStatus.Node] = [:]
    }

    /// A link to a peer, with its counters since it was established.
    struct Link: Encodable, Hashable {
        var peer: String
        var address: String
        var dialed: Bool
        var cipher: String
        var ageSeconds: Double
        var openStreams: UInt32
        /// The bytes of encrypted records.
        var bytesOut: UInt64
        var bytesIn: UInt64
    }

    init(members: [Member], builds: [Build]) {
        self.members = members
        self.builds = builds
    }

    init(_ response: Peerbuild_V1_StatusResponse) {
        members = response.members.map {
            Member(
                name: $0.name, address: $0.address, state: $0.state, incarnation: $0.incarnation, slots: $0.slots,
                running: $0.running, queued: $0.queued, labels: $0.labels, platforms: $0.platforms,
                cacheKeys: $0.cacheKeys, cacheBytes: $0.cacheBytes, version: $0.version,
                loadAgeSeconds: ($0.loadAgeSeconds * 1_000).rounded() / 1_000, alternatives: $0.alternatives,
                conditions: $0.conditions, cpuBusy: ($0.cpuBusy * 1_000).rounded() / 1_000,
                memoryFree: $0.memoryFree, diskFree: $0.diskFree)
        }
        builds = response.builds.map {
            Build(
                ref: $0.ref, home: $0.coordinator, vertices: $0.vertices, completed: $0.completed, cached: $0.cached,
                running: $0.running, started: $0.started)
        }
        counters = Counters(response.counters)
        gossip = GossipStatus(response.gossip)
        links = response.links.map {
            Link(
                peer: $0.peer, address: $0.address, dialed: $0.dialed, cipher: $0.cipher,
                ageSeconds: ($0.ageSeconds * 1_000).rounded() / 1_000, openStreams: $0.openStreams,
                bytesOut: $0.bytesOut, bytesIn: $0.bytesIn)
        }
    }

    func table(columns: Int = Terminal.resultColumns) -> String {
        let platforms: TextTable.Overflow =
            Set(members.map(\.platforms)).count > 1 ? .below("PLATFORMS") : .hidden("PLATFORMS")
        var text = TextTable.format(
            Member.header, members.map(\.cells),
            overflowing: [
                .below("LABELS"), platforms, .hidden("KEYS"), .hidden("AGE"), .hidden("MEMORY FREE"), .below("ADDRESS"),
                .hidden("CPU"),
            ], columns: columns)
        for paragraph in (counters.moved.map { [$0] } ?? []) + gossip.warnings.map({ "warning: \($0)" }) {
            text += "\n\n" + TextTable.paragraph(paragraph, columns: columns)
        }
        guard !builds.isEmpty else { return text }
        let buildRows = builds.map { build in
            [
                build.ref, build.home, "\(build.completed)/\(build.vertices)", "\(build.cached)", "\(build.running)",
                build.started,
            ]
        }
        let header = ["BUILD", "COORDINATOR", "DONE", "CACHED", "RUNNING", "STARTED"]
        return text + "\n\n"
            + TextTable.format(
                header, buildRows, overflowing: [.below("STARTED"), .below("COORDINATOR")], columns: columns)
    }
}

extension StatusReport.Member {
    /// The headers of the columns in `cells`.
    static let header = [
        "NAME", "ADDRESS", "STATE", "AGE", "RUNNING", "QUEUED", "CPU", "MEMORY FREE", "DISK FREE", "KEYS", "CACHE",
        "PLATFORMS", "LABELS",
    ]

    /// The member's table row, with `-` for unknown values.
    var cells: [String] {
        let hasLoad = loadAgeSeconds >= 0
        var row = [name, address, ([state] + conditions).joined(separator: ",")]
        row.append(hasLoad ? String(format: "%.1fs", loadAgeSeconds) : "-")
        row += ["\(running)/\(slots)", "\(queued)"]
        row.append(hasLoad ? "\(Int((cpuBusy * 100).rounded()))%" : "-")
        row += [memoryFree, diskFree].map { $0 > 0 ? ByteSize.format(Int64(clamping: $0)) : "-" }
        row += ["\(cacheKeys)", ByteSize.format(Int64(clamping: cacheBytes))]
        row.append(platforms.joined(separator: ","))
        row.append(labels.sorted { $0.key < $1.key }.map { "\($0.key)=\($0.value)" }.joined(separator: ","))
        return row
    }
}

extension StatusReport.Counters {
    init(_ message: Peerbuild_V1_Counters) {
        verticesExecuted = message.verticesExecuted
        layerBytesPulled = message.layerBytesPulled
        layerBytesServed = message.layerBytesServed
        layerBytesDeduplicated = message.layerBytesDeduplicated
        layerBytesResumed = message.layerBytesResumed
        layerBytesLeftOut = message.layerBytesLeftOut
        layerBytesPrefetched = message.layerBytesPrefetched
        registryBytesPulled = message.registryBytesPulled
        bloomHits = message.bloomHits
        bloomHitsDenied = message.bloomHitsDenied
        for (name, count) in message.links {
            GossipStatus.put(count, at: name.split(separator: ".")[...], into: &links)
        }
    }

    /// One line with the bytes that the node has transferred and saved, or nil if all are zero.
    var moved: String? {
        let parts = [
            ("pulled", layerBytesPulled), ("served", layerBytesServed), ("from registries", registryBytesPulled),
            ("saved by sharing", layerBytesDeduplicated), ("by resuming", layerBytesResumed),
            ("by leaving out", layerBytesLeftOut),
        ]
        guard parts.contains(where: { $0.1 > 0 }) else { return nil }
        return "moved: " + parts.map { "\($0.0) \(ByteSize.format(Int64(clamping: $0.1)))" }.joined(separator: ", ")
    }
}
