internal import Files
internal import Glibc

/// Gives a TCP port on loopback, which every process of a machine reaches, the permissions of Unix sockets.
///
/// A user ID is not enough: steps and containers on the host's network run as root. So the gate finds the process at
/// the other end of a connection, and admits it if it could open one of the sockets, from its own root directory and
/// with its own groups. A server that is rootless or in a container cannot inspect all processes. It admits the
/// others by their user, unless one of them could be its own step.
package struct LoopbackGate: Sendable {
    /// The inode of the machine's first PID namespace (`PROC_PID_INIT_INO`).
    private static let initialPIDNamespace: ino_t = 0xEFFF_FFFC

    private let socketPaths: [String]
    private let allowedUsers: Set<UInt32>
    private let hasHostNetworkSteps: @Sendable () -> Bool

    /// Without `socketPaths`, the gate admits root and this user, if they have the root directory of this process.
    ///
    /// `allowedUsers` are admitted wherever they run.
    package init(
        socketPaths: [String], allowedUsers: Set<UInt32> = [],
        hasHostNetworkSteps: @escaping @Sendable () -> Bool = { false }
    ) {
        self.socketPaths = socketPaths
        self.allowedUsers = allowedUsers
        self.hasHostNetworkSteps = hasHostNetworkSteps
    }

    /// Returns why the client of an accepted connection is refused, or nil; blocks the thread.
    package func refusal(of connection: Int32) -> String? {
        guard let socket = PeerSocket(of: connection) else { return "the client is no process of this machine" }
        guard !allowedUsers.contains(socket.user) else { return nil }
        let isOwner: Bool = socket.user == 0 || socket.user == geteuid()
        let refusal: String =
            socketPaths.first.map { "the client, of user \(socket.user), has no access to \($0)" }
            ?? "the client, of user \(socket.user), belongs to another account or container"
        if let process = PeerProcess(holding: socket) {
            let isAdmitted: Bool =
                socketPaths.isEmpty ? isOwner && process.hasOwnRoot : socketPaths.contains(where: process.mayConnect)
            return isAdmitted ? nil : refusal
        }
        // A step can hide its descriptor from the search, for example in a message to itself.
        guard isOwner, !Self.seesAllProcesses else { return refusal }
        return hasHostNetworkSteps() ? "the client could be a step that is running on the host's network" : nil
    }

    private static var seesAllProcesses: Bool {
        guard geteuid() == 0, UserNamespace.current == nil else { return false }
        return stat.of("/proc/self/ns/pid", followingLinks: true)?.st_ino == initialPIDNamespace
    }
}
