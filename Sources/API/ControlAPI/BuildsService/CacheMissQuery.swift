internal import CacheMiss
internal import ClusterModel
internal import Foundation
internal import Interfaces
internal import OCI
internal import Protos
internal import SwiftProtobuf
internal import Tasks

/// Explains the cache misses of a finished build from the cluster's history (`peerbuild why`).
///
/// It works on any node.
struct CacheMissQuery: Sendable {
    /// The number of newest records that are searched for similar builds.
    static let recordsMax = 256
    /// The number of builds that are searched for a step's name, and of similar builds that are compared.
    static let searchedMax = 16
    static let comparedMax = 4
    /// The most steps per answer.
    static let stepsMax = 50
    /// The most steps whose causes are summed, and the most that one cause names.
    private static let causedStepsMax: Int = 1_000
    private static let namedMax: Int = 5
    /// The values of arguments with these words in their names are hidden, even if the record has them.
    private static let hiddenWords = ["key", "auth"]

    private struct Record {
        let entry: HistoryEntry
        let blob: Digest
        let fingerprint: BuildFingerprint
        let arguments: [String: String?]
    }

    let history: VisibleHistory

    /// Explains the steps that match `step`: a vertex digest, part of a name, or empty for all steps that ran.
    ///
    /// `build` defaults to the newest build with such a step, and `against` to the most similar earlier builds.
    ///
    /// - Throws: `BuildError`, with advice, if the query cannot be answered.
    func answer(step: String, build: String?, against: String? = nil) async throws -> Peerbuild_V1_WhyResponse {
        let outlines = await finishedBuilds()
        let (record, requested, places) = try await find(step, in: build, outlines)
        var earlier: [BuildComparison.Build] = []
        if let against {
            earlier = [try await read(try await self.record(of: against))]
        } else {
            let before = outlines.filter { $0.created < record.entry.created }
            earlier = await builds(like: record.fingerprint, in: record.entry.scope, among: before)
        }
        let comparison = BuildComparison(requested, earlier: earlier)
        var response = Peerbuild_V1_WhyResponse()
        response.ref = record.entry.reference
        response.stepsLeftOut = UInt32(clamping: places.count - Self.stepsMax)
        for place in places.prefix(Self.stepsMax) {
            let step = requested.inputs.steps[place]
            let (against, reasons) = comparison.reasons(ofStep: place)
            var message = Peerbuild_V1_WhyResponse.Step()
            message.digest = step.digest
            message.name = step.name
            message.node = step.node
            message.outcome = step.outcome.rawValue
            message.against = against ?? ""
            message.reasons = reasons.map(Self.message)
            response.steps.append(message)
        }
        if step.isEmpty { response.causes = await causes(of: places, in: requested, record.entry, comparison) }
        return response
    }

    private static func message(_ reason: CacheMissReason) -> Peerbuild_V1_WhyResponse.Reason {
        .with {
            $0.kind = reason.kind.rawValue
            $0.subject = reason.subject
            $0.text = reason.text
            $0.origin = reason.origin
        }
    }

    private func causes(
        of places: [Int], in build: BuildComparison.Build, _ entry: HistoryEntry, _ comparison: BuildComparison
    ) async -> [Peerbuild_V1_WhyResponse.Cause] {
        var seconds: [String: Double] = [:]
        if let record = HistoryRecord.message(entry), let report = await ReportQuery.stored(entry, record, in: history)
        {
            for vertex in report.vertices { seconds[vertex.digest] = vertex.seconds }
        }
        let causes: [Peerbuild_V1_WhyResponse.Cause] = comparison.causes(ofSteps: places.prefix(Self.causedStepsMax))
            .map { cause in
                let steps: [StepRecord] = cause.steps.map { build.inputs.steps[$0] }
                return .with {
                    $0.reasons = cause.reasons.map(Self.message)
                    $0.steps = steps.prefix(Self.namedMax).map(\.name)
                    $0.stepCount = UInt32(steps.count)
                    $0.seconds = steps.reduce(0) { $0 + (seconds[$1.digest] ?? 0) }
                }
            }
        return Array(causes.sorted { $0.seconds > $1.seconds }.prefix(Self.stepsMax))
    }

    /// Returns the most frequent reason for the runs of a step, which are given newest first.
    func usualCause(of runs: [(build: HistoryEntry, step: String)]) async -> String? {
        let builds: [BuildComparison.Build?] = await runs.concurrentMap { run -> BuildComparison.Build? in
            guard let record = Self.record(run.build) else { return nil }
            return try? await read(record)
        }
        var reasons: [CacheMissReason] = []
        for (index, run) in runs.dropLast().enumerated() {
            guard let build = builds[index], let earlier = builds[index + 1],
                let place = build.inputs.places(of: run.step).first
            else { continue }
            reasons += BuildComparison(build, earlier: [earlier]).reasons(ofStep: place).reasons.filter {
                $0.kind != .more
            }
        }
        func count(_ reason: CacheMissReason) -> Int {
            reasons.count { $0.kind == reason.kind && $0.subject == reason.subject }
        }
        return reasons.min { count($0) > count($1) }.map { ($0.origin.isEmpty ? "" : "at \($0.origin), ") + $0.text }
    }

    /// Explains the steps of a dry run that would run and have no reason yet.
    ///
    /// The first `stepsMax` of them are compared with similar builds.
    func addReasons(
        to report: inout DryRunReport, inputs recorded: RecordedInputs?, attributes: [String: String],
        in scope: CacheScope
    ) async {
        let open = report.steps.indices.filter {
            report.steps[$0].status == .wouldRun && report.steps[$0].reasons.isEmpty
        }
        for index in open { report.steps[index].reasons = [.init(kind: "not-cached", text: "no cache has its result")] }
        guard !open.isEmpty, let recorded, var inputs = BuildInputs(decoding: recorded.bytes),
            let fingerprint = BuildFingerprint(words: recorded.fingerprint)
        else { return }
        let places = open.prefix(Self.stepsMax).compactMap { index in
            inputs.steps.firstIndex { $0.digest == report.steps[index].digest }.map { (index, $0) }
        }
        for (_, place) in places { inputs.steps[place].outcome = .ran }
        let arguments = Self.arguments(in: SecretRedaction.redactingSecrets(attributes))
        let comparison = BuildComparison(
            BuildComparison.Build(reference: "", inputs: inputs, arguments: arguments),
            earlier: await builds(like: fingerprint, in: scope, among: finishedBuilds()))
        for (index, place) in places {
            report.steps[index].reasons = comparison.reasons(ofStep: place).reasons.map {
                .init(kind: $0.kind.rawValue, subject: $0.subject, text: $0.text, origin: $0.origin)
            }
        }
    }

    private func finishedBuilds() async -> [HistoryEntry] {
        await history.outlines(noOlderThan: .zero).filter { !$0.isDeleted && $0.completed != nil }
    }

    /// Reads the builds to compare with, the most similar first.
    private func builds(
        like fingerprint: BuildFingerprint, in scope: CacheScope, among outlines: [HistoryEntry]
    ) async -> [BuildComparison.Build] {
        // Only builds whose results it could read explain a miss.
        let ranked = await records(of: outlines.filter { $0.scope.contains(scope) }).compactMap { other in
            fingerprint.rank(of: other.fingerprint).map { (rank: $0, record: other) }
        }.sorted { ($0.rank, $0.record.entry.created) > ($1.rank, $1.record.entry.created) }
        var builds: [BuildComparison.Build] = []
        for other in ranked.prefix(Self.comparedMax) {
            // Its holders may be gone by now.
            if let read = try? await read(other.record) { builds.append(read) }
        }
        return builds
    }

    private func find(
        _ step: String, in build: String?, _ outlines: [HistoryEntry]
    ) async throws -> (Record, BuildComparison.Build, [Int]) {
        let records =
            if let build { [try await record(of: build)] } else { await records(of: outlines.suffix(Self.searchedMax)) }
        var newest: BuildComparison.Build?
        for record in records.sorted(by: { $0.entry.completed ?? 0 > $1.entry.completed ?? 0 }) {
            let read = build == nil ? try? await read(record) : try await read(record)
            guard let read else { continue }
            let places = read.inputs.places(of: step)
            if !places.isEmpty || step.isEmpty { return (record, read, places) }
            newest = newest ?? read
        }
        guard let newest else {
            throw BuildError("the history has no finished build; run a build first")
        }
        let names = newest.inputs.steps.filter { $0.outcome != .read }.prefix(Self.stepsMax).map { "\n  " + $0.name }
        let place = build == nil ? "no recent build has a" : "the build has no"
        throw BuildError(
            "\(place) step with \"\(step.prefix(100))\" in its name; use part of one of these names "
                + "from build \(newest.reference), or choose another build with --build:" + names.joined())
    }

    /// Reads the records, newest first.
    private func records(of outlines: [HistoryEntry]) async -> [Record] {
        await history.entries(of: outlines.suffix(Self.recordsMax).map(\.reference)).compactMap(Self.record)
            .sorted { $0.entry.created > $1.entry.created }
    }

    private func record(of reference: String) async throws -> Record {
        guard HistoryEntry.isReference(reference), let entry = await history.entries(of: [reference]).first,
            !entry.isDeleted
        else {
            throw BuildError(
                "no live node has a record of build \(reference.prefix(100)); "
                    + "`peerbuild history ls` lists builds, and the default is the last one")
        }
        guard entry.completed != nil else {
            throw BuildError("build \(reference) is still running; try again when it has finished")
        }
        guard let record = Self.record(entry) else {
            throw BuildError(
                "the record of build \(reference) has no step inputs: it had no steps, or more than "
                    + "\(BuildInputs.stepsMax); choose another build")
        }
        return record
    }

    private static func record(_ entry: HistoryEntry) -> Record? {
        guard let message = try? Moby_Buildkit_V1_BuildHistoryRecord(serializedBytes: entry.document),
            let words = message.exporterResponse[RecordedInputs.key]?.split(separator: " ").map(String.init),
            let blob = words.first.flatMap({ Digest($0) }),
            let fingerprint = BuildFingerprint(words: Array(words.dropFirst()))
        else { return nil }
        return Record(
            entry: entry, blob: blob, fingerprint: fingerprint, arguments: arguments(in: message.frontendAttrs))
    }

    /// The build arguments in redacted frontend attributes; the value is nil if it is hidden.
    private static func arguments(in attributes: [String: String]) -> [String: String?] {
        var arguments: [String: String?] = [:]
        for (option, value) in attributes where option.hasPrefix("build-arg:") {
            let name = String(option.dropFirst("build-arg:".count))
            let isHidden =
                value.contains(SecretRedaction.mask) || hiddenWords.contains { name.lowercased().contains($0) }
            arguments[name] = .some(isHidden ? nil : value)
        }
        return arguments
    }

    private func read(_ record: Record) async throws -> BuildComparison.Build {
        guard let blob = record.entry.blobs.first(where: { $0.digest == record.blob }),
            blob.size <= BuildInputs.bytesMax, let bytes = await history.contents(of: blob),
            Digest.of(bytes) == record.blob, let inputs = BuildInputs(decoding: bytes)
        else {
            throw BuildError(
                "cannot read the step inputs of build \(record.entry.reference) from any live node; "
                    + "try again when its coordinator is back, or choose another build")
        }
        return BuildComparison.Build(reference: record.entry.reference, inputs: inputs, arguments: record.arguments)
    }
}

extension BuildInputs {
    /// The indexes of the steps with this digest or with this text in their names; for an empty text, the steps that
    /// ran.
    fileprivate func places(of text: String) -> [Int] {
        guard !text.isEmpty else {
            return steps.indices.filter { [.ran, .shared, .failed].contains(steps[$0].outcome) }
        }
        if let place = steps.firstIndex(where: { $0.digest == text }) { return [place] }
        // Progress output pads step numbers with spaces.
        func plain(_ text: String) -> String { text.lowercased().split(separator: " ").joined(separator: " ") }
        let sought = plain(text)
        let found = steps.indices.filter { plain(steps[$0].name).contains(sought) }
        let made = found.filter { steps[$0].outcome != .read }
        return made.isEmpty ? found : made
    }
}
