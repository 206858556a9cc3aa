package import ClusterModel
internal import Solver
internal import Synchronization

/// The measured rates at which layers arrive from each peer, including the time to verify and store them.
package final class LinkRates: Sendable {
    /// Smaller pulls measure latency rather than throughput.
    private static let sampleBytesMin: Int64 = 4 << 20
    /// Beyond this number of peers, most rates belong to nodes that are gone.
    private static let peersMax = 4_096

    private let rates = Mutex(BoundedCache<PeerID, DownloadRate>(capacity: peersMax))

    /// The rate in bytes per second; nil before the first sample.
    package subscript(peer: PeerID) -> Double? { rates.withLock { $0[peer]?.bytesPerSecond } }

    /// Records the pull of a layer, if one peer has sent nearly all of it.
    ///
    /// Otherwise the time says little about a link: other holders or local chunks have supplied the rest.
    func record(_ received: [PeerID: Int64], ofBytes bytes: Int64, seconds: Double) {
        guard bytes >= Self.sampleBytesMin, seconds > 0,
            let (peer, sent) = received.first(where: { $0.value >= bytes - bytes / 10 })
        else { return }
        rates.withLock { rates in
            var rate: DownloadRate = rates[peer] ?? DownloadRate()
            rate.record(bytes: sent, seconds: seconds)
            rates[peer] = rate
        }
    }
}
