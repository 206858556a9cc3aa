internal import Protos
internal import SwiftProtobuf

/// The packets of a directory transfer in one message between nodes: each after its length, in four little-endian bytes.
enum PacketBatch {
    private static let lengthBytes: Int = 4

    static func encoded(_ packets: [Fsutil_Types_Packet]) throws -> [UInt8] {
        var batch: [UInt8] = []
        for packet in packets {
            let bytes: [UInt8] = try packet.serializedBytes()
            withUnsafeBytes(of: UInt32(bytes.count).littleEndian) { batch += $0 }
            batch += bytes
        }
        return batch
    }

    static func decoded(_ batch: [UInt8]) throws -> [Fsutil_Types_Packet] {
        var (packets, rest): ([Fsutil_Types_Packet], ArraySlice<UInt8>) = ([], batch[...])
        while !rest.isEmpty {
            let length: Int = rest.prefix(lengthBytes).reversed().reduce(0) { $0 << 8 | Int($1) }
            guard rest.count >= lengthBytes + length else { throw BinaryDecodingError.truncated }
            packets.append(try Fsutil_Types_Packet(serializedBytes: Array(rest.dropFirst(lengthBytes).prefix(length))))
            rest = rest.dropFirst(lengthBytes + length)
        }
        return packets
    }
}
