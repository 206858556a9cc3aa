package import Cluster
internal import ClusterModel
internal import Foundation
package import Gossip
package import Logging
internal import Sodium
internal import Synchronization
internal import Tasks

/// Keeps a restarted node from serving clients until it has the revocations that it may have missed.
///
/// The node gets them from a former member or from the bucket. No timeout opens the gate, because a node that is cut
/// off cannot tell that from the end of its cluster; an administrator can, with `peerbuild resume`.
package final class RevocationGate: NodeComponent {
    private enum Source { case member, bucket, administrator }

    /// The file in the root directory that `peerbuild resume` creates, and that a waiting node deletes.
    ///
    /// It is no call, because the node may have no Unix socket, and any client with a certificate may be revoked.
    package static let resumeFile: String = "resume"
    private static let membersFile: String = "former-members.json"
    /// Short, because the first clients after a restart wait for it.
    private static let pollInterval: Duration = .milliseconds(100)

    private let identities: RevokedIdentities
    private let root: String
    private let outside: RevocationDirectory
    private let dialer: any PeerDialer
    private let isBucketRead: (@Sendable () -> Bool)?
    private let logger: Logger
    /// The members of the last run.
    private let awaited: FormerMembers
    /// The members for the next run.
    private let members: Mutex<FormerMembers>
    private let changes: AsyncStream<Void>
    private let changed: AsyncStream<Void>.Continuation
    private let opened: Promise<Void> = Promise()

    /// Reads the former members.
    ///
    /// The `remembered` members of gossip stand in for them at the first start with client certificates.
    /// `isBucketRead` is nil without a bucket.
    package init(
        identities: RevokedIdentities, root: String, outside: RevocationDirectory, remembered: [MemberSnapshot],
        dialer: any PeerDialer, isBucketRead: (@Sendable () -> Bool)?, logger: Logger
    ) {
        self.identities = identities
        self.root = root
        self.outside = outside
        self.dialer = dialer
        self.isBucketRead = isBucketRead
        self.logger = logger
        (changes, changed) = AsyncStream.makeStream(of: Void.self, bufferingPolicy: .bufferingNewest(1))
        let files: [String] = ["\(root)/\(Self.membersFile)"] + outside.ownFiles(named: Self.membersFile)
        let stored: FormerMembers? = files.compactMap(FileManager.default.contents(atPath:))
            .compactMap { try? JSONDecoder().decode(FormerMembers.self, from: $0) }.first
        awaited = stored ?? FormerMembers(remembered.map { FormerMembers.Entry(id: $0.id, name: $0.name) })
        members = Mutex(awaited)
        // A request that no node has taken says nothing about this restart.
        unlink("\(root)/\(Self.resumeFile)")
        let awaitsBucket: Bool = stored != nil && isBucketRead != nil
        if awaited.entries.isEmpty, !awaitsBucket { opened.fulfil(()) }
    }

    package var isOpen: Bool { opened.outcome != nil }

    /// Waits briefly for the gate to open, and returns a client's error if it does not.
    package func refusal() async -> String? {
        if !isOpen { _ = try? await withTimeout(RevokedIdentities.callTimeout) { try await self.opened.value } }
        guard !isOpen else { return nil }
        var sources: [String] = awaited.entries.suffix(3).map(\.name)
        if awaited.entries.count > sources.count { sources.append("another former member") }
        if isBucketRead != nil { sources.append("the cache bucket") }
        return "node \(dialer.name(of: dialer.selfID)) has restarted and has not reached its cluster, so it may have "
            + "missed revocations; it waits for \(sources.joined(separator: " or ")). Use another node, or, if they are "
            + "gone for good, run `peerbuild resume --root \(root)` on its machine"
    }

    package func run() async {
        if !isOpen {
            async let reported: Void = reportWait()
            guard let source = try? await firstToEnd(waitForMember, or: waitForBucketOrAdministrator) else { return }
            open(after: source)
            await reported
        }
        await save()
        for await _ in changes { await save() }
    }

    package func memberChanged(_ change: MemberChange) async {
        let member: Member = change.member
        guard member.id != dialer.selfID, change.kind != .load, change.kind != .cacheSummary else { return }
        let hasChanged: Bool = members.withLock { members in
            let before: FormerMembers = members
            if member.state == .left { members.remove(member.id) }
            if member.isUp { members.add(FormerMembers.Entry(id: member.id, name: member.name)) }
            return members != before
        }
        if hasChanged { changed.yield() }
    }

    /// Stores the members that have left in the last moments.
    package func stop(leaving: Bool) async {
        // A node that never got past the gate must wait for the same members again.
        if isOpen { await save() }
    }

    private func reportWait() async {
        if let text = await refusal(), !Task.isCancelled { logger.error("\(text)") }
    }

    @Sendable private func waitForMember() async throws -> Source {
        while true {
            let peers: [Member] = dialer.livePeers.filter { awaited.vouches(.init(id: $0.id, name: $0.name)) }
            if let peer = peers.randomElement(), await identities.catchUp(with: peer.id) { return .member }
            try await Task.sleep(for: Self.pollInterval)
        }
    }

    @Sendable private func waitForBucketOrAdministrator() async throws -> Source {
        while true {
            if let isBucketRead, isBucketRead() { return .bucket }
            if unlink("\(root)/\(Self.resumeFile)") == 0 { return .administrator }
            try await Task.sleep(for: Self.pollInterval)
        }
    }

    private func open(after source: Source) {
        // The bucket does not say which members are gone, and it may be unreachable at the next start.
        if source != .bucket {
            members.withLock { $0 = FormerMembers(dialer.livePeers.map { .init(id: $0.id, name: $0.name) }) }
        }
        if source == .administrator { logger.warning("resumed by an administrator, with this node's own revocations") }
        opened.fulfil(())
    }

    private func save() async {
        do {
            let bytes: [UInt8] = Array(try JSONEncoder().encode(members.withLock(\.self)))
            try await BlockingThread.runPooled { [root, outside] in
                // Either file is enough, so one full disk must not keep the other from being written.
                let inRoot: Result<Void, any Error> = Result {
                    try SecretFile.write(bytes, to: "\(root)/\(Self.membersFile)")
                }
                try outside.write(bytes, named: Self.membersFile)
                try inRoot.get()
            }
        } catch {
            logger.warning("cannot store the members that a restart waits for: \(error)")
        }
    }
}
