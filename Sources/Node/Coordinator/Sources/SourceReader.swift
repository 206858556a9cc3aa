internal import ClusterCache
internal import Interfaces

/// The clients for whom a source is read.
package struct SourceReader: Sendable {
    /// The session that has the directory, layout or upload; nil when the build came without one.
    var owner: (any ClientSession)?
    /// Everybody who waits for the source: whose logins and secrets may be used; nil when no build has a session.
    var clients: (any StepSession)?
    /// The same one by one: what a source gave to one of them holds for all.
    var sessions: [any StepSession] = []
    /// Keeps the tree of the source here until the solver knows of it.
    let held: LayerPins
}

/// Why a client's directory cannot be read: it must not be taken from another client, which may have one of that name.
struct SourceSessionMissing: Error, CustomStringConvertible {
    var source: String
    var session: String

    var description: String {
        "no active session for \(session): the client that has \(source) has gone, or is connected to another node; "
            + "build linked targets in one call, at one node"
    }
}
