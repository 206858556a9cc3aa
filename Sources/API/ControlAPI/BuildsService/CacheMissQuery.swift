internal import Protos
internal import Foundation
internal import OCI
package import Interfaces
package import CacheMiss
internal import SwiftProtobuf

/// Asks the cluster's history why steps of a build that has ended were not cached; any node can answer.
package struct CacheMissQuery: Sendable {
    /// Records that are searched for a step, or for like builds: the newest ones.
    package static let recordsMax = 256
    /// Builds whose steps are read in search of a step's name; like builds that are compared.
    package static let searchedMax = 16
    package static let comparedMax = 4
    /// Steps that one answer has.
    package static let stepsMax = 50
    /// Values of arguments with these words in their names are not shown, though records may have them.
    private static let hiddenWords = ["key", "auth"]

    /// The steps that were asked for, in the order of the build.
    package struct Answer: Sendable {
        /// The reference of the build.
        package let build: String
        package let steps: [Step]
        /// Steps beyond `stepsMax`.
        package let leftOut: Int
    }

    /// One step with its reasons.
    package struct Step: Sendable {
        /// Has its digest, name, outcome and node.
        package let record: StepRecord
        /// The reference of the build that it was compared with; nil when there was none, or no need.
        package let against: String?
        /// Empty for a step that was cached.
        package let reasons: [CacheMissReason]
    }

    /// The question has no answer; the text says why, and what to do.
    package struct Failure: Error, CustomStringConvertible {
        package let description: String
    }

    private struct Record {
        let entry: HistoryEntry
        let blob: Digest
        let fingerprint: BuildFingerprint
        let arguments: [String: String?]
    }

    private let history: any BuildHistory

    /// Nothing is read before `answer`.
    package init(history: any BuildHistory) { self.history = history }

    /// `step` is the digest of a vertex or a part of its name; empty for all steps that ran.
    ///
    /// Without `build` the newest build with such a step is taken; without `against` the earlier builds most like it.
    /// - Throws: `Failure`.
    package func answer(step: String, build: String? = nil, against: String? = nil) async throws -> Answer {
        let outlines = await history.outlines(noOlderThan: .zero).filter { !$0.isDeleted && $0.completed != nil }
        let (record, asked, places) = try await find(step, in: build, outlines)
        var earlier: [BuildComparison.Build] = []
        if let against {
            earlier = [try await read(try await self.record(of: against))]
        } else {
            let before = outlines.filter { $0.created < record.entry.created }
            let ranked = await records(of: before).compactMap { other in
                record.fingerprint.rank(of: other.fingerprint).map { (rank: $0, record: other) }
            }.sorted { ($0.rank, $0.record.entry.created) > ($1.rank, $1.record.entry.created) }
            for other in ranked.prefix(Self.comparedMax) {
                // Its nodes may have gone since they named it.
                if let read = try? await read(other.record) { earlier.append(read) }
            }
        }
        let comparison = BuildComparison(asked, earlier: earlier)
        let steps = places.prefix(Self.stepsMax).map { place in
            let (against, reasons) = comparison.reasons(ofStep: place)
            return Step(record: asked.inputs.steps[place], against: against, reasons: reasons)
        }
        return Answer(build: record.entry.reference, steps: steps, leftOut: places.count - steps.count)
    }

    private func find(
        _ step: String, in build: String?, _ outlines: [HistoryEntry]
    ) async throws -> (Record, BuildComparison.Build, [Int]) {
        let records =
            if let build { [try await record(of: build)] } else { await records(of: outlines.suffix(Self.searchedMax)) }
        var newest: BuildComparison.Build?
        for record in records {
            let read = build == nil ? try? await read(record) : try await read(record)
            guard let read else { continue }
            let places = read.inputs.places(of: step)
            if !places.isEmpty || step.isEmpty { return (record, read, places) }
            newest = newest ?? read
        }
        guard let newest else {
            throw Failure(description: "the history has no finished build; run a build first")
        }
        let names = newest.inputs.steps.filter { $0.outcome != .read }.prefix(Self.stepsMax).map { "\n  " + $0.name }
        let place = build == nil ? "no recent build has a" : "the build has no"
        throw Failure(
            description: "\(place) step with \"\(step.prefix(100))\" in its name; use part of one of these names "
                + "from build \(newest.reference), or choose another build with --build:" + names.joined())
    }

    /// The newest first.
    private func records(of outlines: [HistoryEntry]) async -> [Record] {
        await history.entries(of: outlines.suffix(Self.recordsMax).map(\.reference)).compactMap(Self.record)
            .sorted { $0.entry.created > $1.entry.created }
    }

    private func record(of reference: String) async throws -> Record {
        guard HistoryEntry.isReference(reference), let entry = await history.entries(of: [reference]).first,
            !entry.isDeleted
        else {
            throw Failure(
                description: "no live node has a record of build \(reference.prefix(100)); "
                    + "`buildx history ls` lists builds, and the default is the last one")
        }
        guard entry.completed != nil else {
            throw Failure(description: "build \(reference) is still running; try again when it has finished")
        }
        guard let record = Self.record(entry) else {
            throw Failure(
                description: "the record of build \(reference) has no step inputs: it had no steps, or more than "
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
        var arguments: [String: String?] = [:]
        for (option, value) in message.frontendAttrs where option.hasPrefix("build-arg:") {
            let name = String(option.dropFirst("build-arg:".count))
            let isHidden =
                value.contains(RecordedInputs.mask) || hiddenWords.contains { name.lowercased().contains($0) }
            arguments[name] = .some(isHidden ? nil : value)
        }
        return Record(entry: entry, blob: blob, fingerprint: fingerprint, arguments: arguments)
    }

    private func read(_ record: Record) async throws -> BuildComparison.Build {
        guard let blob = record.entry.blobs.first(where: { $0.digest == record.blob }),
            blob.size <= BuildInputs.bytesMax, let bytes = await history.contents(of: blob),
            Digest.of(bytes) == record.blob, let inputs = BuildInputs(decoding: bytes) else {
            throw Failure(
                description: "cannot read the step inputs of build \(record.entry.reference) from any live node; "
                    + "try again when its coordinator is back, or choose another build")
        }
        return BuildComparison.Build(reference: record.entry.reference, inputs: inputs, arguments: record.arguments)
    }
}

extension BuildInputs {
    /// The steps of a digest, or with a text in their names; for no text those that ran.
    fileprivate func places(of text: String) -> [Int] {
        guard !text.isEmpty else {
            return steps.indices.filter { [.ran, .shared, .failed].contains(steps[$0].outcome) }
        }
        if let place = steps.firstIndex(where: { $0.digest == text }) { return [place] }
        // Progress pads the numbers of steps.
        func plain(_ text: String) -> String { text.lowercased().split(separator: " ").joined(separator: " ") }
        let sought = plain(text)
        let found = steps.indices.filter { plain(steps[$0].name).contains(sought) }
        let made = found.filter { steps[$0].outcome != .read }
        return made.isEmpty ? found : made
    }
}
