internal import Cluster

/// The files of a node's replicated maps, in memory.
final class SimulatedMapStorage: MapStorage, @unchecked Sendable {
    private var files: [String: [UInt8]] = [:]

    func read(_ map: String) -> [UInt8]? { files[map] }
    func append(_ bytes: [UInt8], to map: String) { files[map]? += bytes }
    func replace(_ map: String, with bytes: @escaping @Sendable () -> [UInt8]) { files[map] = bytes() }
    func path(of map: String) -> String { map }
}
