internal import ClusterModel
internal import GoFormats
internal import HTTPServing

extension Node {
    /// Answers a request for `/api/v1/load`.
    func loadResponse(query: [String: String]) async -> HTTPServerResponse {
        let bytes = query["memory-above"].map { ByteSize.parse($0) }
        if case .some(nil) = bytes { return .text("memory-above must be a size, such as 4GiB", status: 400) }
        return await clusterLoad(memoryAboveBytes: bytes ?? nil).response(platform: query["platform"])
    }
}

extension ClusterLoad {
    /// The JSON document of `/api/v1/load`, for autoscalers: the totals and all platforms, or one `platform`.
    ///
    /// An unknown platform has zeros.
    func response(platform: String?) -> HTTPServerResponse {
        if let platform, platform.split(separator: "/").count != 2 {
            return .text("the platform must be OS/ARCHITECTURE, such as linux/arm64", status: 400)
        }
        let all = JSONValue(sorting: platforms.mapValues { Self.json($0) })
        let report = platform.map { Self.json(platforms[$0] ?? Counts()) } ?? Self.json(total, platforms: all)
        return HTTPServerResponse(type: "application/json", body: .bytes(report.compact))
    }

    /// The demand is the number of slots that the cluster could use now.
    private static func json(_ counts: Counts, platforms: JSONValue? = nil) -> JSONValue {
        let needs = counts.needs
        return JSONValue([
            "demand": counts.queued + counts.running, "largestStepMemoryBytes": Int(needs.largestBytes),
            "memoryDemandBytes": Int(needs.queuedBytes + needs.runningBytes), "platforms": platforms,
            "queued": counts.queued, "queuedCpus": Int(needs.queuedCPUs.rounded(.up)),
            "queuedMemoryBytes": Int(needs.queuedBytes), "running": counts.running, "slots": counts.slots,
        ])
    }
}
