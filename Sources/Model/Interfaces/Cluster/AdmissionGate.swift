internal import Synchronization

/// Decides which clients may start builds on a node: all of them, or only the active ones while the node drains.
///
/// One command of a stock client is one connection with many builds, such as the targets of a bake, and cannot fail
/// over. A connection therefore stays admitted while it has a build, and for `lingerTimeout` after its last one.
package final class AdmissionGate: Sendable {
    /// A client starts its next build, or reads the record of its last one, within this time.
    package static let lingerTimeout = Duration.seconds(5)

    private struct Client {
        var isConnected: @Sendable () -> Bool
        var builds = 0
        var lastSeen: ContinuousClock.Instant

        func isActive(at now: ContinuousClock.Instant) -> Bool {
            builds > 0 || (now - lastSeen < AdmissionGate.lingerTimeout && isConnected())
        }
    }

    private struct State {
        var refusal: String?
        var migratesBuilds = false
        var clients: [ObjectIdentifier: Client] = [:]
    }

    private let state = Mutex(State())

    /// Creates an open gate.
    package init() {}

    /// The message with which new clients are rejected; nil while the gate is open.
    package var refusal: String? {
        get { state.withLock { $0.refusal } }
        set {
            state.withLock {
                $0.refusal = newValue
                if newValue == nil { $0.migratesBuilds = false }
            }
        }
    }

    /// Whether clients that support it should migrate their builds to another node.
    ///
    /// Reset when the gate opens.
    package var migratesBuilds: Bool {
        get { state.withLock { $0.migratesBuilds } }
        set { state.withLock { $0.migratesBuilds = newValue && $0.refusal != nil } }
    }

    /// Counts the connections that have a build or may be about to start one.
    package func activeClients(at now: ContinuousClock.Instant) -> Int {
        state.withLock { $0.clients.values.count { $0.isActive(at: now) } }
    }

    /// Admits a call and returns nil, or returns the refusal.
    ///
    /// An admitted call with `isBuild` must be followed by `buildEnded`. `isConnected` must retain the connection's
    /// object, so that no other connection reuses its identifier.
    package func admit(
        _ connection: ObjectIdentifier, isBuild: Bool, at now: ContinuousClock.Instant,
        isConnected: @escaping @Sendable () -> Bool
    ) -> String? {
        state.withLock { state in
            state.clients = state.clients.filter { $0.value.isActive(at: now) }
            if let refusal = state.refusal, state.clients[connection] == nil { return refusal }
            var client = state.clients[connection] ?? Client(isConnected: isConnected, lastSeen: now)
            // A monitor that polls must not delay a drain.
            if state.refusal == nil { client.lastSeen = now }
            if isBuild { client.builds += 1 }
            state.clients[connection] = client
            return nil
        }
    }

    /// Records the end of a build that `admit` admitted.
    package func buildEnded(of connection: ObjectIdentifier, at now: ContinuousClock.Instant) {
        state.withLock { state in
            state.clients[connection]?.builds -= 1
            state.clients[connection]?.lastSeen = now
        }
    }
}
