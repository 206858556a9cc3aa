internal import FoundationEssentials
internal import GoFormats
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
        let old: [Peerbuild_V1_VertexReport] = previous?.vertices ?? []
        let counterparts: [Int?] = previous.map { report.counterparts(in: $0) } ?? []
        var seen: Set<Data> = []
        let layers: [Peerbuild_V1_RecordedLayer] = (report.vertices + old).flatMap(\.layers)
            .filter { seen.insert($0.id).inserted }
        let found: [Size?] = await builds.manifests(of: layers, within: Self.timeout) { manifest, _ in
            (manifest.contentBytes, manifest.fileCount)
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
            // All that a new step writes is a change.
            if previous != nil, let before = counterparts[index].map({ size(of: old[$0].layers)?.bytes }) ?? 0 {
                report.vertices[index].bytesChange = own.bytes - before
            }
        }
        let gone: Set<Int> = Set(old.indices).subtracting(counterparts.compactMap(\.self))
        if let bytes = size(of: gone.flatMap { old[$0].layers })?.bytes, bytes > 0 {
            report.notes.append("steps that only the previous build had wrote \(ByteSize.format(bytes))")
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
