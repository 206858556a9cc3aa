internal import ClusterModel

/// Streams and calls between simulated nodes.
///
/// They deliver in order or break, and each end detects a break by itself.
final class BuildNetwork {
    final class Stream {
        let number: Int
        unowned let opener: SimulatedNode
        unowned let server: SimulatedNode
        fileprivate let delay: Duration
        fileprivate var isBroken = false
        /// Called at each end when it detects that the stream has broken.
        var openerLost: (() -> Void)?
        var serverLost: (() -> Void)?

        fileprivate init(number: Int, from opener: SimulatedNode, to server: SimulatedNode, delay: Duration) {
            self.number = number
            self.opener = opener
            self.server = server
            self.delay = delay
        }

        /// Runs `arrival` at one end after the stream's latency, unless the stream breaks first.
        func send(to node: SimulatedNode, _ arrival: @escaping () -> Void) {
            node.after(delay) { if !self.isBroken { arrival() } }
        }
    }

    /// The maximum of `detectionDelay`.
    static let detectionDelayMax = Duration.seconds(3)

    private unowned let cluster: BuildCluster
    private var streams: [Int: Stream] = [:]
    private var count = 0

    init(_ cluster: BuildCluster) { self.cluster = cluster }

    /// Returns the time that a node takes to detect that another one is gone or back.
    func detectionDelay() -> Duration { .milliseconds(1_000 + cluster.random.below(2_000)) }

    private func delay(_ one: SimulatedNode, _ other: SimulatedNode) -> Duration {
        .microseconds(one === other ? 100 : (500 + cluster.random.below(2_500)) * max(one.slowness, other.slowness))
    }

    func open(from opener: SimulatedNode, to server: SimulatedNode) -> Stream {
        count += 1
        let stream = Stream(number: count, from: opener, to: server, delay: delay(opener, server))
        streams[count] = stream
        if !opener.reaches(server) { cut(stream) }
        return stream
    }

    /// Closes a stream normally, so that neither end is notified of a later break.
    func close(_ stream: Stream) {
        (stream.openerLost, stream.serverLost) = (nil, nil)
        streams[stream.number] = nil
    }

    func closeAll() { for stream in Array(streams.values) { close(stream) } }

    /// Breaks the matching streams.
    ///
    /// `atOnce` models a reset by one end, which needs no timeout to be detected.
    func breakStreams(atOnce: Bool = false, where isCut: (Stream) -> Bool) {
        let broken = streams.values.filter { !$0.isBroken && $0.opener !== $0.server && isCut($0) }
        for stream in broken.sorted(by: { $0.number < $1.number }) { cut(stream, atOnce: atOnce) }
    }

    private func cut(_ stream: Stream, atOnce: Bool = false) {
        stream.isBroken = true
        stream.opener.after(atOnce ? stream.delay : detectionDelay()) { stream.openerLost?() }
        stream.server.after(atOnce ? .zero : detectionDelay()) { stream.serverLost?() }
    }

    /// Queries peers in parallel, and passes the answers that arrive within `timeout` to `then`, in the order of the
    /// peers.
    ///
    /// A node that answers nil declines at once.
    func query<Answer>(
        _ peers: [PeerID], from requester: SimulatedNode, timeout: Duration,
        _ answer: @escaping (SimulatedNode) -> Answer?, then: @escaping ([Answer]) -> Void
    ) {
        let cluster = cluster
        let slowest = cluster.hasSlowLinks ? peers.max { cluster[$0].slowness < cluster[$1].slowness } : peers.first
        let delay = delay(requester, slowest.map { cluster[$0] } ?? requester).nanoseconds
        cluster.after(nanoseconds: delay, at: requester.number) {
            var (answers, wait) = ([Answer](), delay)
            answers.reserveCapacity(peers.count)
            for peer in peers {
                let node = cluster[peer]
                if !requester.reaches(node) {
                    wait = timeout.nanoseconds - delay
                } else if let given = answer(node) {
                    answers.append(given)
                }
            }
            cluster.after(nanoseconds: wait, at: requester.number) { [answers] in then(answers) }
        }
    }
}
