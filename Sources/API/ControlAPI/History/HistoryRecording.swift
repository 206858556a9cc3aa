internal import ClusterModel
internal import DashboardModel
internal import Foundation
internal import GRPCCore
internal import ImageDiff
internal import Interfaces
internal import LLB
internal import Logging
internal import OCI
internal import Protos
internal import SwiftProtobuf
internal import Synchronization
internal import Tasks
internal import Telemetry

/// Creates the history record of one build: its request, its result and its log.
///
/// A part that cannot be stored is omitted and logged; the build does not fail because of it.
final class HistoryRecording: Sendable {
    /// The timeout for each part, such as the build's events or its image's documents.
    ///
    /// The `Solve` response waits for the record, because clients read the record right afterwards.
    static let partTimeout = Duration.seconds(5)
    /// A build of at least this many nanoseconds waits for its record's replica: someone may have attached, and the
    /// wait is short in comparison.
    private static let longBuild: Int64 = 1_000_000_000
    /// The number of events per write.
    private static let eventBatchSize = 1_024
    /// A key in the record's `exporterResponse`: the build ended because its coordinator stopped, so its client may
    /// fail over.
    static let interruptedKey = "peerbuild.interrupted"

    private let build: any BuildHandle
    private let history: any BuildHistory
    private let logger: Logger
    /// Whether the client reads the record afterwards, at any node; buildx does for `--metadata-file`.
    private let needsReplica: Bool
    private let scope: CacheScope
    private let started: Moby_Buildkit_V1_BuildHistoryRecord
    /// The start of this attempt, in nanoseconds since 1970; the record shows that of the first one.
    let created: Int64
    private let result = Mutex<BuildResult?>(nil)

    /// Adds the running build to the history.
    init(
        _ request: BuildRequest, frontend: String, _ build: any BuildHandle, in history: any BuildHistory,
        logger: Logger
    ) {
        self.build = build
        self.history = history
        self.logger = logger
        needsReplica = request.client.isDetached || request.client.group != nil && !request.exporters.isEmpty
        scope = request.identity.scope
        let owner = [
            HistoryRecord.scopeKey: request.identity.scope.path, HistoryRecord.identityKey: request.identity.client,
            HistoryRecord.nameKey: BuildName.of(request),
        ]
        let created = UnixTime.now()
        self.created = created
        let earlierNanoseconds: Int64 = Int64(max(.zero, request.client.elapsed) / .nanoseconds(1))
        started = .with {
            $0.ref = request.reference
            $0.frontend = frontend
            $0.exporterResponse = owner.filter { !$0.value.isEmpty }
            $0.frontendAttrs = SecretRedaction.redactingSecrets(request.attributes)
            $0.exporters = request.exporters.map { exporter in
                .with {
                    $0.type = exporter.type.description
                    $0.attrs = SecretRedaction.redactingSecrets(exporter.attributes)
                }
            }
            $0.createdAt = StatusMessage.timestamp(created - earlierNanoseconds)
        }
        var entry = HistoryEntry(reference: request.reference, created: created)
        entry.scope = scope
        entry.document = (try? HistoryRecord.document(started)) ?? []
        history.begin(entry)
    }

    /// Stores the result of the frontend or client.
    func observe(_ result: BuildResult) { self.result.withLock { $0 = result } }

    /// Stores the record of the finished build; `error` is its failure.
    ///
    /// - Returns: the step counts; nil if the events could not be read.
    func finish(_ error: (any Error)?, isInterrupted: Bool = false) async -> StepCounts? {
        let span = Span.begin("create history record")
        defer { span?.end() }
        let completed = UnixTime.now()
        var draft = Draft(record: started)
        draft.record.completedAt = StatusMessage.timestamp(completed)
        let result = self.result.withLock(\.self)
        for (key, value) in result?.metadata ?? [:] where !key.hasPrefix(HistoryRecord.ownKeyPrefix) {
            draft.record.exporterResponse[key] = String(decoding: value, as: UTF8.self)
        }
        draft.record.exporterResponse[Self.interruptedKey] = isInterrupted ? "true" : nil
        let status = error.map { RecordedError.status(of: $0) }
        await part("the log", &draft) { try await self.addEvents(to: &$0, completed: completed, status?.message) }
        await part("the timeline", &draft) { try self.addTimeline(to: &$0) }
        let report: BuildReport = build.report
        await part("the report", &draft) { try self.add(report, to: &$0) }
        if let status { await part("the error", &draft) { try self.add(status, to: &$0) } }
        await part("the lineage", &draft) { try self.addLineage(to: &$0) }
        await part("the step inputs", &draft) { try await self.addInputs(to: &$0) }
        await part("the image", &draft) { try await self.addImages(to: &$0) }
        if let result { await part("the provenance", &draft) { try await self.addProvenance(of: result, to: &$0) } }
        do {
            var entry = HistoryEntry(reference: started.ref, created: created)
            entry.scope = scope
            entry.completed = completed
            entry.blobs = draft.blobs
            // If the record is still too large, the initial one is stored.
            entry.document = (try? HistoryRecord.document(draft.record)) ?? (try? HistoryRecord.document(started)) ?? []
            let summary: [UInt8] = try await summary(of: draft, report: report).serializedBytes()
            if entry.document.count + summary.count <= HistoryEntry.documentBytesMax { entry.document += summary }
            // A client that has its response does not fail over, so `attach` depends on the record alone.
            if !isInterrupted, needsReplica || completed - created >= Self.longBuild {
                try await history.finishReplicated(entry)
            } else {
                try await history.finish(entry)
            }
        } catch { warn("the build", error) }
        return draft.steps
    }

    private func summary(of draft: Draft, report: BuildReport) async -> Peerbuild_V1_SummarizedRecord {
        let image: StoredImage? = await RecordedDocuments.image(
            of: draft.record, platform: report.images.keys.min() ?? "", blobs: draft.blobs, in: history)
        return .with { $0.summary = BuildSummary(draft.record, report: report, layers: image?.layers ?? []) }
    }

    /// A record with its distinct blobs.
    private struct Draft: Sendable {
        var record: Moby_Buildkit_V1_BuildHistoryRecord
        var blobs: [HistoryBlob] = []
        var steps: StepCounts?

        mutating func add(_ blob: HistoryBlob) {
            if !blobs.contains(blob) { blobs.append(blob) }
        }

        mutating func add(_ blob: HistoryBlob, _ mediaType: String) -> Moby_Buildkit_V1_Descriptor {
            add(blob)
            return .with {
                $0.mediaType = mediaType
                $0.digest = blob.digest.description
                $0.size = blob.size
            }
        }
    }

    private func warn(_ what: String, _ error: any Error) {
        logger.warning(
            "cannot record \(what) in the build history", metadata: ["error": "\(error)"])
    }

    /// Adds a part to the record completely or not at all.
    private func part(
        _ what: String, _ draft: inout Draft, _ add: @escaping @Sendable (inout Draft) async throws -> Void
    ) async {
        let before = draft
        do {
            let timedOut = BuildError("timed out after \(Self.partTimeout)")
            draft = try await withTimeout(Self.partTimeout, orThrow: timedOut) {
                var draft = before
                try await add(&draft)
                return draft
            }
        } catch { warn(what, error) }
    }

    private func write(_ bytes: [UInt8]) throws -> HistoryBlob {
        let writer = try history.newBlob()
        try writer.write(bytes)
        return try writer.commit()
    }

    // MARK: Parts

    private func addEvents(to draft: inout Draft, completed: Int64, _ error: String?) async throws {
        let log = try history.newBlob()
        var (counts, trace, open, batch) = (StepCounts(), BuildTrace(), OpenVertices(), [BuildEvent]())
        for await event in build.events() {
            if case .status(let status) = event, status.name == StepAttempt.statusName { continue }
            counts.observe(event)
            trace.observe(event)
            open.observe(event)
            batch.append(event)
            guard batch.count >= Self.eventBatchSize else { continue }
            try log.write(try StatusLog.encoded(batch))
            batch = []
        }
        try Task.checkCancellation()
        try log.write(try StatusLog.encoded(batch + open.cancelled(at: completed)))
        draft.record.logs = draft.add(try log.commit(), StatusLog.mediaType)
        draft.steps = counts
        draft.record.numTotalSteps = Int32(clamping: counts.total)
        draft.record.numCachedSteps = Int32(clamping: counts.cached)
        draft.record.numCompletedSteps = Int32(clamping: counts.completed)
        draft.record.numWarnings = Int32(clamping: counts.warnings)
        let spans = trace.encoded(reference: started.ref, created: created, completed: completed, error: error)
        draft.record.trace = draft.add(try write(spans), BuildTrace.mediaType)
    }

    private func addTimeline(to draft: inout Draft) throws {
        guard let blob = try build.timelineText.map(write) else { return }
        draft.add(blob)
        draft.record.exporterResponse[DashboardHistory.timelineKey] = blob.digest.description
    }

    private func add(_ report: BuildReport, to draft: inout Draft) throws {
        let blob = try write(try ReportQuery.response(report).serializedBytes())
        draft.add(blob)
        draft.record.exporterResponse[ReportQuery.reportKey] = blob.digest.description
        draft.record.exporterResponse[ReportQuery.measurementsKey] = ReportQuery.measurements(of: report)
    }

    private func add(_ status: Google_Rpc_Status, to draft: inout Draft) throws {
        draft.record.externalError = draft.add(try write(try status.serializedBytes()), RecordedError.mediaType)
        draft.record.error = status
        // The details are in the blob.
        draft.record.error.details = []
    }

    private func addLineage(to draft: inout Draft) throws {
        guard let lineage = build.recordedLineage else { return }
        draft.record.exporterResponse[RecordedInputs.lineageKey] = ""
        guard !lineage.isEmpty else { return }
        let blob = try write(lineage)
        draft.add(blob)
        draft.record.exporterResponse[RecordedInputs.lineageKey] = blob.digest.description
    }

    private func addInputs(to draft: inout Draft) async throws {
        guard let inputs = await build.recordInputs() else { return }
        let blob = try write(inputs.bytes)
        draft.add(blob)
        draft.record.exporterResponse[RecordedInputs.key] =
            ([blob.digest.description] + inputs.fingerprint).joined(separator: " ")
    }

    /// Stores the documents of each image that an exporter produced.
    private func addImages(to draft: inout Draft) async throws {
        for (index, response) in build.exportResponses.sorted(by: { $0.key < $1.key }) {
            guard let text = response["containerimage.descriptor"], let json = Data(base64Encoded: text) else {
                continue
            }
            let image = try JSONDecoder().decode(Descriptor.self, from: json)
            for blob in try await history.keepImage(image, holders: build.exportNodes) { draft.add(blob) }
            let descriptor = Moby_Buildkit_V1_Descriptor.with {
                $0.mediaType = image.mediaType
                $0.digest = image.digest.description
                $0.size = image.size
                $0.annotations = image.annotations ?? [:]
            }
            if !draft.record.result.hasResultDeprecated { draft.record.result.resultDeprecated = descriptor }
            draft.record.result.results[Int64(index)] = descriptor
        }
    }

    private func addProvenance(of result: BuildResult, to draft: inout Draft) async throws {
        for (platform, statement) in try await build.recordProvenance(of: result).sorted(by: { $0.key < $1.key }) {
            var descriptor = draft.add(try write(statement.predicate), "application/vnd.in-toto+json")
            descriptor.annotations["in-toto.io/predicate-type"] = statement.predicateType
            if platform.isEmpty {
                draft.record.result.attestations.append(descriptor)
            } else {
                draft.record.results[platform, default: .init()].attestations.append(descriptor)
            }
        }
    }
}

/// Counts a build's steps by outcome.
struct StepCounts {
    private var steps: Set<Digest> = []
    private var cachedSteps: Set<Digest> = []
    private var completedSteps: Set<Digest> = []
    private(set) var warnings = 0
    /// The last step that failed and was not cancelled.
    ///
    /// Earlier failures, such as of a cache import, may have been harmless.
    private(set) var failed: VertexProgress?

    var total: Int { steps.count }
    var cached: Int { cachedSteps.count }
    var completed: Int { completedSteps.count }

    mutating func observe(_ event: BuildEvent) {
        switch event {
        case .vertex(let vertex):
            steps.insert(vertex.digest)
            if vertex.isCached { cachedSteps.insert(vertex.digest) }
            if vertex.completed != nil { completedSteps.insert(vertex.digest) }
            if !vertex.error.isEmpty, vertex.error != BuildError.cancelledMessage { failed = vertex }
        case .warning: warnings += 1
        case .status, .log: break
        }
    }
}
