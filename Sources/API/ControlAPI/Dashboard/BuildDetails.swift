internal import DashboardModel
internal import FoundationEssentials
internal import GoFormats
internal import Interfaces
internal import OCI
internal import Protos
internal import SwiftProtobuf

/// Reads what a build's page shows beside its steps: its summary and, while it has a record, warnings and Dockerfile.
struct BuildDetails: Sendable {
    private static let warningsMax: Int = 100
    private static let documentBytesMax: Int64 = 16 << 20
    private static let dockerfileBytesMax: Int = 256 << 10

    let history: VisibleHistory

    func answer(for reference: String) async throws -> ItemLine {
        let summary: SummarizedBuild? = try await history.summaries(.reference(reference)).first
        var answer: ItemLine = summary?.line ?? ItemLine("")
        guard let (entry, record) = await history.record(of: reference), !entry.isRunning else {
            guard summary != nil else {
                let missing: String = history.missingSummaries.map { "; " + $0 } ?? ""
                throw BuildError("no live node has a record or a summary of this build" + missing)
            }
            answer.add("expired", count: 1)
            return answer
        }
        if record.numWarnings > 0 { answer.add("warnings", objects: try await warnings(of: record)) }
        answer.add("dockerfile", await dockerfile(of: record, entry.blobs), bytesMax: Self.dockerfileBytesMax)
        return answer
    }

    private func warnings(of record: Moby_Buildkit_V1_BuildHistoryRecord) async throws -> [ItemLine] {
        var lines: [ItemLine] = []
        try await StatusLog.replay(record, from: history) { message in
            for warning in message.warnings.prefix(Self.warningsMax - lines.count) {
                var line: ItemLine = ItemLine("")
                line.add("text", String(decoding: warning.short, as: UTF8.self))
                lines.append(line)
            }
        }
        return lines
    }

    /// The provenance of a successful build has it, and the error of a failed one.
    private func dockerfile(of record: Moby_Buildkit_V1_BuildHistoryRecord, _ blobs: [HistoryBlob]) async -> String? {
        let platform: Moby_Buildkit_V1_BuildResultInfo? = record.results.min { $0.key < $1.key }?.value
        var file: JSONValue?
        if let statement = (record.result.attestations + (platform?.attestations ?? [])).first,
            let predicate = await contents(of: statement, blobs).flatMap({ JSONValue(parsing: $0) })
        {
            let details: JSONValue? =
                predicate["runDetails"]?["metadata"]?["buildkit_metadata"]
                ?? predicate["metadata"]?["https://mobyproject.org/buildkit@v1#metadata"]
            file = details?["source"]?["infos"]?.elements?.first
        } else if let bytes = await contents(of: record.externalError, blobs),
            let status = try? Google_Rpc_Status(serializedBytes: bytes),
            let source = status.details.first(where: { $0.typeURL == ErrorStatus.sourceType })
        {
            file = JSONValue(parsing: [UInt8](source.value))?["info"]
        }
        return file?["data"]?.string.flatMap { Data(base64Encoded: $0) }.map {
            URLCredentials.masked(in: String(decoding: $0, as: UTF8.self))
        }
    }

    private func contents(of descriptor: Moby_Buildkit_V1_Descriptor, _ blobs: [HistoryBlob]) async -> [UInt8]? {
        guard let blob = blobs.first(where: { $0.digest == Digest(descriptor.digest) }),
            blob.size <= Self.documentBytesMax
        else { return nil }
        return await history.contents(of: blob)
    }
}
