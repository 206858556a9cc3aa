internal import Bucket
internal import Foundation
internal import GoFormats
internal import Interfaces
internal import Protos

/// The output of `peerbuild status`.
///
/// Scripts rely on the field names of the JSON form.
extension Peerbuild_V1_StatusResponse {
    var json: JSONValue {
        let seeds = gossip.seeds.map { JSONValue(["name": $0.name, "addresses": $0.addresses, "error": $0.error]) }
        let lists = JSONValue([
            "seeds": seeds, "keyring": gossip.keys.map(\.json), "warnings": gossip.warnings, "notes": gossip.notes,
        ])
        let builds = builds.map {
            JSONValue([
                "ref": $0.ref, "home": $0.coordinator, "vertices": $0.vertices, "completed": $0.completed,
                "cached": $0.cached, "running": $0.running, "started": $0.started, "scope": $0.scope,
                "identity": $0.identity,
            ])
        }
        let links = links.map {
            JSONValue([
                "peer": $0.peer, "address": $0.address, "dialed": $0.dialed, "cipher": $0.cipher,
                "ageSeconds": $0.ageSeconds.roundedToThousandths, "openStreams": $0.openStreams,
                "bytesOut": $0.bytesOut, "bytesIn": $0.bytesIn,
            ])
        }
        let scopes = scopes.map {
            JSONValue([
                "scope": $0.scope, "cpuSeconds": $0.cpuSeconds.roundedToThousandths, "bytes": $0.bytes,
                "cacheHits": $0.cacheHits,
            ])
        }
        let activities = activities.map {
            JSONValue([
                "kind": $0.kind, "ref": $0.ref, "node": $0.node, "scope": $0.scope, "identity": $0.identity,
                "started": $0.started,
            ])
        }
        return JSONValue([
            "activities": activities, "members": members.map(\.json), "builds": builds, "counters": counters.json,
            "gossip": JSONValue(nesting: gossip.counters) + lists, "links": links, "scopes": scopes,
            "unansweredNodes": unansweredNodes,
        ])
    }

    func table(columns: Int = Terminal.resultColumns) -> String {
        let platforms: TextTable.Overflow =
            Set(members.map(\.platforms)).count > 1 ? .below("PLATFORMS") : .hidden("PLATFORMS")
        var text = TextTable.format(
            Peerbuild_V1_Member.header, members.map(\.cells),
            overflowing: [
                .below("LABELS"), platforms, .hidden("KEYS"), .hidden("AGE"), .hidden("MEMORY FREE"), .below("ADDRESS"),
                .hidden("CPU"),
            ], columns: columns)
        let totals = [counters.transfers, counters.bucket.isEmpty ? nil : BucketService.summary(of: counters.bucket)]
        for paragraph in totals.compactMap(\.self) + gossip.notes + gossip.warnings.map({ "warning: \($0)" }) {
            text += "\n\n" + TextTable.paragraph(paragraph, columns: columns)
        }
        if let versions { text += "\n\n" + TextTable.paragraph(versions, columns: columns) }
        if !scopes.isEmpty { text += "\n\n" + scopeTable(columns: columns) }
        if !activities.isEmpty { text += "\n\n" + activityTable(columns: columns) }
        if let notice = UnansweredNodes.notice(unansweredNodes) {
            text += "\n\n" + TextTable.paragraph("warning: " + notice, columns: columns)
        }
        guard !builds.isEmpty else { return text }
        let buildRows = builds.map { build in
            [
                build.ref, build.coordinator, "\(build.completed)/\(build.vertices)", "\(build.cached)",
                "\(build.running)", build.started, build.scope, build.identity,
            ]
        }
        let header = ["BUILD", "COORDINATOR", "DONE", "CACHED", "RUNNING", "STARTED", "SCOPE", "IDENTITY"]
        return text + "\n\n"
            + TextTable.format(
                header, buildRows,
                overflowing: [.below("IDENTITY"), .below("SCOPE"), .below("STARTED"), .below("COORDINATOR")],
                columns: columns)
    }

    /// The version of the live members, or each version with its members if they differ.
    private var versions: String? {
        let groups = Dictionary(grouping: members.filter { $0.state == "alive" && !$0.version.isEmpty }, by: \.version)
        guard groups.count > 1 else { return groups.keys.first.map { "version: \($0)" } }
        let parts = groups.sorted { $0.key < $1.key }.map { version, members in
            "\(version) (\(members.map(\.name).joined(separator: ", ")))"
        }
        return "versions: " + parts.joined(separator: ", ")
    }

    private func activityTable(columns: Int) -> String {
        let rows = activities.map { [$0.ref, $0.kind, $0.node, $0.scope, $0.identity, $0.started] }
        return TextTable.format(
            ["ACTIVITY", "KIND", "NODE", "SCOPE", "IDENTITY", "STARTED"], rows,
            overflowing: [.below("STARTED"), .below("IDENTITY"), .below("SCOPE")], columns: columns)
    }

    private static let scopeRowsMax = 20

    /// Lists the scopes that have used the most CPU time.
    private func scopeTable(columns: Int) -> String {
        let rows = scopes.sorted { $0.cpuSeconds > $1.cpuSeconds }.prefix(Self.scopeRowsMax)
            .sorted { $0.scope < $1.scope }
            .map { [$0.scope, String(format: "%.1fs", $0.cpuSeconds), ByteSize.format($0.bytes), "\($0.cacheHits)"] }
        let header = ["SCOPE", "CPU TIME", "CACHE", "CACHE HITS"]
        let rest = scopes.count > rows.count ? "\n\(scopes.count - rows.count) more scopes; use --format json" : ""
        return TextTable.format(header, rows, columns: columns) + rest
    }
}

extension Peerbuild_V1_Member {
    var json: JSONValue {
        JSONValue([
            "name": name, "address": address, "state": state, "incarnation": incarnation, "slots": slots,
            "running": running, "queued": queued, "labels": JSONValue(sorting: labels), "platforms": platforms,
            "cacheKeys": cacheKeys, "cacheBytes": cacheBytes, "version": version,
            "loadAgeSeconds": loadAgeSeconds.roundedToThousandths, "alternatives": alternatives,
            "conditions": conditions, "cpuBusy": cpuBusy.roundedToThousandths, "memoryFree": memoryFree,
            "diskFree": diskFree,
        ])
    }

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

extension Peerbuild_V1_Counters {
    var json: JSONValue {
        JSONValue([
            "verticesExecuted": verticesExecuted, "layerBytesPulled": layerBytesPulled,
            "layerBytesServed": layerBytesServed, "layerBytesDeduplicated": layerBytesDeduplicated,
            "layerBytesResumed": layerBytesResumed, "layerBytesLeftOut": layerBytesLeftOut,
            "layerBytesPrefetched": layerBytesPrefetched, "registryBytesPulled": registryBytesPulled,
            "bloomHits": bloomHits, "bloomHitsDenied": bloomHitsDenied, "links": JSONValue(nesting: links),
            "bucket": JSONValue(nesting: bucket),
        ])
    }

    /// A paragraph about the layers that the node has transferred, or nil if there were none.
    var transfers: String? {
        func size(_ bytes: UInt64) -> String { ByteSize.format(Int64(clamping: bytes)) }
        let avoided = layerBytesDeduplicated &+ layerBytesResumed &+ layerBytesLeftOut
        guard [layerBytesPulled, layerBytesServed, registryBytesPulled, avoided].contains(where: { $0 > 0 }) else {
            return nil
        }
        return "Since its start, this node has downloaded \(size(registryBytesPulled)) from registries and "
            + "\(size(layerBytesPulled)) from other nodes, and has sent \(size(layerBytesServed)) to other nodes."
            + (avoided > 0 ? " It skipped \(size(avoided)) that it already had or did not need." : "")
    }
}

extension Peerbuild_V1_Key {
    var json: JSONValue {
        JSONValue(["fingerprint": fingerprint, "state": state, "generation": generation, "retiredUntil": retiredUntil])
    }
}

extension JSONValue {
    /// Creates nested objects from counters whose names have a dot between levels.
    init(nesting counters: [String: UInt64]) {
        var members: [String: JSONValue] = [:]
        var levels: [String: [String: UInt64]] = [:]
        for (name, count) in counters {
            if case (let level, let rest?) = name.cut(at: ".") {
                levels[level, default: [:]][rest] = count
            } else {
                members[name] = count.json
            }
        }
        self.init(sorting: members.merging(levels.mapValues { JSONValue(nesting: $0) }) { $1 })
    }
}

extension Double {
    fileprivate var roundedToThousandths: Double { (self * 1_000).rounded() / 1_000 }
}
