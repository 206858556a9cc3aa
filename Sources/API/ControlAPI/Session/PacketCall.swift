internal import Protos
internal import GRPCCore
internal import GRPCTransport
internal import SwiftProtobuf

/// The packets of a file sync, for the one task that reads and answers them.
///
/// Answers wait until that task has read all packets that have arrived, and then travel together.
final class PacketCall: AsyncSequence, AsyncIteratorProtocol {
    typealias Packet = Fsutil_Types_Packet

    private let call: BulkCall
    private let heard: () -> Void
    private var unread: ArraySlice<[UInt8]> = []
    private var unsent: [[UInt8]] = []

    /// Calls `heard` whenever packets have arrived.
    init(_ call: BulkCall, heard: @escaping () -> Void) {
        self.call = call
        self.heard = heard
    }

    func makeAsyncIterator() -> PacketCall { self }

    func next() async throws -> Packet? {
        if unread.isEmpty {
            await flush()
            unread = try await call.receive()?[...] ?? []
            heard()
        }
        guard let bytes = unread.popFirst() else { return nil }
        do {
            return try Packet(serializedBytes: bytes)
        } catch {
            throw RPCError(code: .invalidArgument, message: "a packet of the file sync is damaged: \(error)")
        }
    }

    func send(_ packet: Packet) throws { unsent.append(try packet.serializedBytes()) }

    /// Sends the answers that wait.
    func flush() async {
        await call.send(unsent)
        unsent = []
    }
}
