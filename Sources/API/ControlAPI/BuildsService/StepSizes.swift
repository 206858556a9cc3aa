internal import FoundationEssentials
internal import ImageDiff
internal import Interfaces
internal import Protos
internal import Transfer

/// Adds the sizes of the steps' layers to a report, and their change since the project's previous build.
struct StepSizes: Sendable {
    private typealias Size = (bytes: Int64, files: Int)

    /// A node that hangs delays the report no longer.
    private static let timeout: Duration = .seconds(3)
    private static let batchSize: Int = 32

    let builds: RecordedBuilds

    func add(to report: inout Peerbuild_V1_ExplainResponse) async {
        guard report.vertices.contains(where: { !$0.layers.isEmpty }) else { return }
        let previous: Peerbuild_V1_ExplainResponse? = await previous(of: report.ref)
        var earlier: [String: [Peerbuild_V1_RecordedLayer]] = [:]
        for (step, index) in zip(report.vertices, previous.map { report.counterparts(in: $0) } ?? []) {
            earlier[step.digest] = index.flatMap { previous?.vertices[$0].layers }
        }
        var seen: Set<Data> = []
        let layers: [Peerbuild_V1_RecordedLayer] = (report.vertices.flatMap(\.layers) + earlier.values.joined())
            .filter { seen.insert($0.id).inserted }
        let found: [Size?] = await builds.manifests(of: layers, within: Self.timeout) {
            ($0.contentBytes, $0.fileCount)
        }
        let sizes: [Data: Size] = Dictionary(uniqueKeysWithValues: zip(layers.map(\.id), found)).compactMapValues(
            \.self)
        func size(of layers: [Peerbuild_V1_RecordedLayer]) -> Size? {
            let known: [Size] = layers.compactMap { sizes[$0.id] }
            guard !layers.isEmpty, known.count == layers.count else { return nil }
            return known.reduce((0, 0)) { ($0.bytes + $1.bytes, $0.files + $1.files) }
        }
        var unknown: Int = 0
        for (index, step) in report.vertices.enumerated() where !step.layers.isEmpty {
            guard let own = size(of: step.layers) else {
                unknown += 1
                continue
            }
            report.vertices[index].bytesAdded = UInt64(clamping: own.bytes)
            report.vertices[index].filesAdded = UInt64(clamping: own.files)
            if let old = earlier[step.digest].flatMap(size) {
                report.vertices[index].bytesChange = own.bytes - old.bytes
            }
        }
        report.previous = previous?.ref ?? ""
        if unknown > 0 {
            report.notes.append("steps without a size, because no node has sent their layers' file lists: \(unknown)")
        }
    }

    /// Returns the report of the last successful build of the same project.
    private func previous(of reference: String) async -> Peerbuild_V1_ExplainResponse? {
        guard let build = await builds.builds([reference]).first else { return nil }
        var rest: ArraySlice<String> = await builds.references(before: build.entry.created)[...]
        while !rest.isEmpty {
            let batch: [RecordedBuilds.Build] = await builds.builds(Array(rest.prefix(Self.batchSize)))
            if let found = batch.first(where: { $0.project == build.project && !$0.record.hasError }) {
                return await builds.report(of: found)
            }
            rest = rest.dropFirst(Self.batchSize)
        }
        return nil
    }
}
