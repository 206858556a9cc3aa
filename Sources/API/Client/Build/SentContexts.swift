internal import FileSync
internal import GRPCCore
internal import Protos
internal import SwiftProtobuf
internal import Synchronization

/// Keeps the output of one attempt from becoming a source of the next.
///
/// An output may lie inside a context, as with `-o bin .`, and a proxy knows neither path. So once an attempt has written
/// to the client's disk, later attempts get a context only if its list of files is the same as before.
final class SentContexts: Sendable {
    private struct List {
        let attempt: Int
        let hash: Int
    }

    private struct State {
        var attempt: Int = 0
        /// By session, and then by the name and patterns of a directory.
        var lists: [String: [[[String]]: List]] = [:]
        /// The first attempt that has written through each session.
        var firstWrites: [String: Int] = [:]
    }

    /// The headers that select files.
    private static let requestHeaders: [String] = ["dir-name", "include-patterns", "exclude-patterns", "followpaths"]

    private let state: Mutex<State> = Mutex(State())

    func beginAttempt() { state.withLock { $0.attempt += 1 } }

    /// Records that a node writes an output or a cache to the client's disk.
    func noteWrite(in session: String = "") {
        state.withLock { $0.firstWrites[session] = $0.firstWrites[session] ?? $0.attempt }
    }

    func forget(_ session: String) {
        state.withLock { state in
            state.lists[session] = nil
            state.firstWrites[session] = nil
        }
    }

    /// Returns a check for the outgoing packets of one directory transfer, which throws at the end of a changed list.
    func check(of metadata: Metadata, in session: String = "") -> @Sendable (Fsutil_Types_Packet) throws -> Void {
        let request: [[String]] = Self.requestHeaders.map(metadata.values)
        let list: FileListHash = FileListHash()
        return { [self] packet in
            guard let hash = list.add(packet), !admit(hash, for: request, in: session) else { return }
            throw RPCError(
                code: .unknown,
                message: "the build has to start again after it has begun to write its output, and the files of "
                    + "\"\(request[0].joined())\" have changed since; if the output lies in that directory, remove it "
                    + "and list it in .dockerignore. Then run the build again")
        }
    }

    private func admit(_ hash: Int, for request: [[String]], in session: String) -> Bool {
        state.withLock { state in
            let attempt: Int = state.attempt
            if let earlier = state.lists[session]?[request] {
                if earlier.attempt == attempt { return true }
                if state.firstWrites.values.contains(where: { $0 < attempt }) { return earlier.hash == hash }
            }
            state.lists[session, default: [:]][request] = List(attempt: attempt, hash: hash)
            return true
        }
    }
}

/// Hashes the list of files in the packets of one directory transfer.
final class FileListHash: Sendable {
    private let hasher: Mutex<Hasher> = Mutex(Hasher())

    /// Returns the hash if the packet ends the list.
    func add(_ packet: Fsutil_Types_Packet) -> Int? {
        guard packet.type == .packetStat else { return nil }
        guard packet.hasStat else { return hasher.withLock { $0.finalize() } }
        var stat: Fsutil_Types_Stat = packet.stat
        // Changes to excluded files also change the time and size of their directory.
        if stat.mode & GoFileMode.directory != 0 {
            stat.modTime = 0
            stat.size = 0
        }
        hasher.withLock { hasher in
            hasher.combine(stat)
            hasher.combine(packet.data)
        }
        return nil
    }
}
