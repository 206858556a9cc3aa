internal import ClusterModel
internal import FoundationEssentials
internal import GoFormats
internal import Interfaces
internal import OCI
internal import Protos
internal import SwiftProtobuf

/// Makes the summary of a build's record, and a record that stands for a summary.
extension BuildSummary {
    /// The number of steps that are kept for their time, and again for their size.
    static let stepsMax: Int = 3
    private static let textBytesMax: Int = 56
    private static let tagsBytesMax: Int = 512

    /// `layers` are those of the first platform's image as it was exported.
    init(_ record: Moby_Buildkit_V1_BuildHistoryRecord, report: BuildReport, layers: [Descriptor]) {
        self.init()
        name = record.exporterResponse[HistoryRecord.nameKey] ?? ""
        client = Self.shortened(record.exporterResponse[HistoryRecord.identityKey] ?? "", to: 2 * Self.textBytesMax)
        commit = Self.shortened(record.frontendAttrs["vcs:revision"] ?? "", to: 64)
        var room: Int = Self.tagsBytesMax
        tags = record.tags.prefix { tag in
            room -= tag.utf8.count
            return room >= 0
        }
        if let (index, image) = record.result.results.min(by: { $0.key < $1.key }) {
            digest = image.digest
            let output: [String: String]? = record.exporters.dropFirst(Int(index)).first?.attrs
            pushed = output?["push"] == "true" && output?["name"]?.isEmpty == false
        }
        status = !record.hasError ? .completed : record.status == "canceled" ? .canceled : .failed
        time = Self.milliseconds(record.completedAt.timeIntervalSince1970 - record.createdAt.timeIntervalSince1970)
        (totalSteps, cachedSteps) = (record.numTotalSteps, record.numCachedSteps)
        (hits, misses) = (Int64(report.hits), Int64(report.misses.count))
        for step in report.misses {
            cpuTime += Self.milliseconds(step.usage?.cpuSeconds ?? 0)
            if !step.starts.isEmpty { slotTime += Self.milliseconds(step.seconds + (step.queuedSeconds ?? 0)) }
            cacheBytes += step.layers.reduce(0) { $0 + $1.bytes }
        }
        imageBytes = layers.reduce(0) { $0 &+ $1.size }
        steps = Self.steps(of: report, exported: record.exportsDelta ? [] : layers)
    }

    private static func steps(of report: BuildReport, exported: [Descriptor]) -> [Step] {
        let layers: [BuildReport.Layer] = report.images.min { $0.key < $1.key }?.value ?? []
        var sizes: [String: Int64] = [:]
        for (index, layer) in layers.enumerated() {
            // An export that has other layers than the steps leaves the size of their files.
            let bytes: Int64 = exported.count == layers.count ? exported[index].size : layer.bytes
            sizes[layer.vertex?.description ?? "", default: 0] &+= bytes
        }
        let missed: Set<String> = Set(report.misses.map(\.digest))
        let all: [(vertex: BuildReport.Vertex, time: Int64, bytes: Int64)] = report.vertices.map {
            ($0, missed.contains($0.digest) ? milliseconds($0.seconds) : 0, sizes[$0.digest] ?? 0)
        }
        let longest: ArraySlice<Int> = all.indices.filter { all[$0].time > 0 }.sorted { all[$0].time > all[$1].time }
            .prefix(stepsMax)
        let largest: ArraySlice<Int> = all.indices.filter { all[$0].bytes > 0 }.sorted { all[$0].bytes > all[$1].bytes }
            .prefix(stepsMax)
        return Set(longest + largest).sorted().map { index in
            .with {
                $0.id = Data(Digest(all[index].vertex.digest)?.bytes.prefix(6) ?? [])
                $0.name = shortened(URLCredentials.masked(in: all[index].vertex.name), to: textBytesMax)
                $0.time = all[index].time
                $0.bytes = all[index].bytes
            }
        }
    }

    private static func milliseconds(_ seconds: Double) -> Int64 {
        max(0, Int64(exactly: (seconds * 1_000).rounded()) ?? 0)
    }

    private static func shortened(_ text: String, to bytesMax: Int) -> String {
        guard text.utf8.count > bytesMax else { return text }
        var room: Int = bytesMax
        return text.prefix { character in
            room -= character.utf8.count
            return room >= 0
        } + "…"
    }
}

extension SummarizedBuild {
    /// What `history ls` shows of a build whose record has expired.
    var record: Moby_Buildkit_V1_BuildHistoryRecord {
        .with { record in
            record.ref = entry.reference
            let completed: Int64 = entry.completed ?? entry.created
            record.createdAt = StatusMessage.timestamp(completed &- summary.time &* 1_000_000)
            record.completedAt = StatusMessage.timestamp(completed)
            record.exporterResponse = [
                HistoryRecord.scopeKey: entry.scope.path, HistoryRecord.identityKey: summary.client,
                HistoryRecord.nameKey: summary.name,
            ].filter { !$0.value.isEmpty }
            if !summary.commit.isEmpty { record.frontendAttrs["vcs:revision"] = summary.commit }
            if !summary.tags.isEmpty || !summary.digest.isEmpty {
                record.exporters = [
                    .with {
                        $0.type = "image"
                        $0.attrs = ["name": summary.tags.joined(separator: ","), "push": "\(summary.pushed)"]
                    }
                ]
            }
            if !summary.digest.isEmpty { record.result.results[0] = .with { $0.digest = summary.digest } }
            if summary.status != .completed {
                record.error.code = summary.status == .canceled ? 1 : 2
                record.error.message =
                    summary.status == .canceled ? BuildError.cancelledMessage : "the error has expired with the record"
            }
            (record.numTotalSteps, record.numCachedSteps) = (summary.totalSteps, summary.cachedSteps)
            record.numCompletedSteps = summary.status == .completed ? summary.totalSteps : summary.cachedSteps
        }
    }
}

extension BuildReport {
    /// The number of steps that were cached, or shared with another build.
    var hits: Int { vertices.count { $0.outcome.isCached || $0.outcome == .merged } }
    var misses: [Vertex] { vertices.filter { $0.outcome == .executed || $0.outcome == .failed } }
}

extension Moby_Buildkit_V1_BuildHistoryRecord {
    /// Whether an image may have the layers of an earlier one, instead of those of the steps.
    var exportsDelta: Bool { exporters.contains { $0.attrs["delta"] ?? "false" != "false" } }

    /// The names of its images, each with a tag.
    var tags: [String] {
        let names: [Substring] = exporters.compactMap { $0.attrs["name"] }.flatMap { $0.split(separator: ",") }
        return names.map { name -> String in
            name.split(separator: "/").last?.contains(":") == true ? String(name) : "\(name):latest"
        }
    }
}
