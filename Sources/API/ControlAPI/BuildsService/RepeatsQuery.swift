internal import ClusterModel
internal import ImageDiff
internal import Interfaces
internal import Protos
internal import SwiftProtobuf
internal import Tasks
internal import Transfer

/// Finds the steps that have cost most, and compares their last two runs (`peerbuild why --repeats`).
struct RepeatsQuery: Sendable {
    private typealias Run = (build: RecordedBuilds.Build, step: Peerbuild_V1_VertexReport)

    private static let stepsMax: Int = 5
    /// The number of a step's last runs whose causes are compared.
    private static let causesMax: Int = 9
    private static let timeout: Duration = .seconds(10)

    let builds: RecordedBuilds

    /// `text` is a part of the steps' names, or empty.
    func answer(step text: String, of project: BuildProject? = nil) async -> Peerbuild_V1_RepeatsResponse {
        let all: [RecordedBuilds.Build] = await builds.builds(builds.references()).filter {
            project == nil || $0.project == project
        }
        let reports: [Peerbuild_V1_ExplainResponse?] = await all.concurrentMap(limit: RecordedBuilds.readsMax) {
            await builds.report(of: $0)
        }
        let read: [(build: RecordedBuilds.Build, report: Peerbuild_V1_ExplainResponse)] = zip(all, reports).compactMap {
            build, report in report.map { (build, $0) }
        }
        var runs: [[Run]] = []
        for project in Dictionary(grouping: read, by: \.build.project).values {
            // Only the steps that the project still has count.
            let current: Peerbuild_V1_ExplainResponse = (project.first { !$0.build.record.hasError } ?? project[0])
                .report
            var steps: [Int: [Run]] = [:]
            for (build, report) in project {
                for (step, index) in zip(report.vertices, report.counterparts(in: current))
                where step.outcome == "executed" && !step.starts.isEmpty {
                    if let index { steps[index, default: []].append((build, step)) }
                }
            }
            runs += steps.values.filter { text.isEmpty || $0[0].step.name.lowercased().contains(text.lowercased()) }
        }
        let costliest: [[Run]] = runs.filter { $0.count > 1 }.sorted { Self.seconds($0) > Self.seconds($1) }
        var response: Peerbuild_V1_RepeatsResponse = Peerbuild_V1_RepeatsResponse()
        response.steps = await Array(costliest.prefix(Self.stepsMax)).concurrentMap { await describe($0) }
        response.builds = UInt32(clamping: read.count)
        response.periodSeconds = all.last.map { Double(UnixTime.now() - $0.entry.created) / 1e9 } ?? 0
        if response.builds < all.count {
            response.notes.append(
                "builds that are left out, because no live node has their reports: \(all.count - Int(response.builds))")
        }
        return response
    }

    private static func seconds(_ runs: [Run]) -> Double { runs.reduce(0) { $0 + $1.step.seconds } }

    /// `runs` are at least two, newest first.
    private func describe(_ runs: [Run]) async -> Peerbuild_V1_RepeatsResponse.Step {
        var step: Peerbuild_V1_RepeatsResponse.Step = Peerbuild_V1_RepeatsResponse.Step()
        step.name = runs[0].step.name
        step.project = runs[0].build.name
        step.scope = runs[0].build.entry.scope.path
        step.runs = UInt32(clamping: runs.count)
        step.seconds = Self.seconds(runs)
        step.exported = runs[0].step.exported
        step.usualCause =
            await CacheMissQuery(history: builds.history).usualCause(
                of: runs.prefix(Self.causesMax).map { ($0.build.entry, $0.step.digest) }) ?? ""
        let manifests: [LayerManifest] = await builds.manifests(
            of: runs.prefix(2).compactMap(\.step.layers.last), within: Self.timeout
        ) { manifest, _ in manifest }.compactMap(\.self)
        guard manifests.count == 2,
            let output = try? await Computation.run({ RepeatedOutput(manifests[0], after: manifests[1]) })
        else { return step }
        step.output = .with {
            $0.bytes = UInt64(clamping: manifests[0].contentBytes)
            $0.files = UInt64(clamping: manifests[0].fileCount)
            $0.bytesChange = manifests[0].contentBytes - manifests[1].contentBytes
            $0.repeatedBytes = UInt64(clamping: output.bytes)
            $0.repeatedFiles = UInt64(clamping: output.files)
            $0.directory = output.directory ?? ""
            $0.cacheDirectories = output.cacheDirectories
        }
        return step
    }
}
