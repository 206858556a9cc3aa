/// Packs several messages into one input, each with a two-byte length prefix.
enum MessageSequence {
    static func joined(_ messages: [[UInt8]]) -> [UInt8] {
        messages.flatMap { message -> [UInt8] in
            precondition(message.count <= Int(UInt16.max), "a message of \(message.count) bytes in a sequence")
            return [UInt8(message.count >> 8), UInt8(message.count & 0xFF)] + message
        }
    }

    /// Splits any bytes into messages; a truncated last message is kept.
    static func split(_ bytes: [UInt8]) -> [[UInt8]] {
        var messages: [[UInt8]] = []
        var rest = bytes[...]
        while rest.count >= 2 {
            let count = Int(rest.removeFirst()) << 8 | Int(rest.removeFirst())
            messages.append(Array(rest.prefix(count)))
            rest = rest.dropFirst(count)
        }
        return messages
    }
}
