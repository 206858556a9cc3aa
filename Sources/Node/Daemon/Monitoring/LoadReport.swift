internal import Foundation
internal import HTTPServing

/// The JSON document of `/api/v1/load`, for autoscalers.
struct LoadReport: Encodable {
    private let queued, running, slots: Int
    /// Queued and running steps together: the slots that the cluster could use now.
    private let demand: Int
    private var platforms: [String: LoadReport]?

    private init(_ counts: ClusterLoad.Counts) {
        (queued, running, slots) = (counts.queued, counts.running, counts.slots)
        demand = counts.queued + counts.running
    }

    /// Responds with the totals and all platforms, or with one `platform`.
    ///
    /// An unknown platform has zeros.
    static func response(_ load: ClusterLoad, platform: String?) -> HTTPServerResponse {
        if let platform, platform.split(separator: "/").count != 2 {
            return .text("the platform must be OS/ARCHITECTURE, such as linux/arm64", status: 400)
        }
        var report = LoadReport(platform.map { load.platforms[$0] ?? ClusterLoad.Counts() } ?? load.total)
        if platform == nil { report.platforms = load.platforms.mapValues(LoadReport.init) }
        let encoder = JSONEncoder()
        encoder.outputFormatting = [.sortedKeys, .withoutEscapingSlashes]
        do {
            return HTTPServerResponse(type: "application/json", body: .bytes(Array(try encoder.encode(report))))
        } catch {
            return .text("cannot encode the load: \(error)", status: 500)
        }
    }
}
