internal import Synchronization

/// Decides which clients may begin builds at a node: all of them, or while it drains only those that are at work there.
///
/// One command of a stock client is one connection with many builds, such as the targets of a bake, and it cannot move. So a
/// connection stays welcome while it has a build, and for a moment after its last one.
package final class AdmissionGate: Sendable {
    /// A client begins its next build, or reads the record of its last one, within this time.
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

    /// Begins open.
    package init() {}

    /// The words with which new clients are turned away; nil while the door is open.
    package var refusal: String? {
        get { state.withLock { $0.refusal } }
        set {
            state.withLock {
                $0.refusal = newValue
                if newValue == nil { $0.migratesBuilds = false }
            }
        }
    }

    /// Whether clients that can are to take their builds to another node; ends when the door opens.
    package var migratesBuilds: Bool {
        get { state.withLock { $0.migratesBuilds } }
        set { state.withLock { $0.migratesBuilds = newValue && $0.refusal != nil } }
    }

    /// Connections that have a build, or may be about to begin one.
    package func activeClients(at now: ContinuousClock.Instant) -> Int {
        state.withLock { $0.clients.values.count { $0.isActive(at: now) } }
    }

    /// Lets a call of a connection in and returns nil, or returns the refusal.
    ///
    /// `buildEnded` has to follow a call that `isBuild` and was let in. `isConnected` has to keep the connection's object
    /// alive, so that no other connection gets its identity.
    package func admit(
        _ connection: ObjectIdentifier, isBuild: Bool, at now: ContinuousClock.Instant,
        isConnected: @escaping @Sendable () -> Bool
    ) -> String? {
        state.withLock { state in
            state.clients = state.clients.filter { $0.value.isActive(at: now) }
            if let refusal = state.refusal, state.clients[connection] == nil { return refusal }
            var client = state.clients[connection] ?? Client(isConnected: isConnected, lastSeen: now)
            // A monitor that asks again and again must not hold a draining node.
            if state.refusal == nil { client.lastSeen = now }
            if isBuild { client.builds += 1 }
            state.clients[connection] = client
            return nil
        }
    }

    /// Notes the end of a build that `admit` has let in.
    package func buildEnded(of connection: ObjectIdentifier, at now: ContinuousClock.Instant) {
        state.withLock { state in
            state.clients[connection]?.builds -= 1
            state.clients[connection]?.lastSeen = now
        }
    }
}
