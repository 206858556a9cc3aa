/// A deflate block of literals (RFC 1951, 3.2.7), for data without repetitions, such as model weights.
///
/// libdeflate searches for matches at every level, and zlib's `Z_HUFFMAN_ONLY` is no faster than that search.
struct HuffmanBlock {
    private static let endOfBlock = 256
    /// No symbol counts as rarer than one in this many, which limits codes to 14 bits, so that four fit into a word.
    private static let rarest = 1_024
    /// An upper bound for the header, the end, and the word that the last write may extend beyond it.
    private static let overheadBytes = 256

    private let plain: [UInt8]
    /// The length of each symbol's code in bits.
    private var lengths = [Int](repeating: 0, count: HuffmanBlock.endOfBlock + 1)
    /// The size of the encoded literals.
    private(set) var bytes = 0

    init(_ plain: [UInt8]) {
        self.plain = plain
        var counts = lengths
        counts.withUnsafeMutableBufferPointer { counts in
            for byte in plain { counts[Int(byte)] &+= 1 }
        }
        var trees = counts.indices.map { (weight: max(counts[$0], plain.count / Self.rarest + 1), symbols: [$0]) }
        trees.sort { ($0.weight, $0.symbols[0]) > ($1.weight, $1.symbols[0]) }
        while let first = trees.popLast(), let second = trees.popLast() {
            let tree = (weight: first.weight + second.weight, symbols: first.symbols + second.symbols)
            for symbol in tree.symbols { lengths[symbol] += 1 }
            trees.insert(tree, at: trees.firstIndex { $0.weight <= tree.weight } ?? trees.count)
        }
        bytes = zip(counts, lengths).reduce(0) { $0 + $1.0 * $1.1 } / 8
    }

    /// Returns the size that other data would have with this block's code.
    func bytes(of sample: [UInt8]) -> Int { sample.reduce(0) { $0 + lengths[Int($1)] } / 8 }

    /// Returns the block and the header of a stored block, neither of them final.
    func encoded() -> [UInt8] {
        let codes = codes()
        return [UInt8](unsafeUninitializedCapacity: bytes + Self.overheadBytes) { buffer, count in
            var writer = BitWriter(output: UnsafeMutableRawBufferPointer(buffer))
            // Dynamic codes: 257 for literals, 2 for distances, and 19 for lengths, of which 0 to 15 take 4 bits each.
            var header: [Code] = [(0b100, 3), (0, 5), (1, 5), (15, 4), (0, 9)]
            header += [Code](repeating: (4, 3), count: 16)
            header += (lengths + [1, 1]).map { Self.code($0, length: 4) }
            for code in header { writer.write(code) }
            codes.withUnsafeBufferPointer { codes in
                plain.withUnsafeBufferPointer { plain in
                    var (local, index) = (writer, 0)
                    while index &+ 4 <= plain.count {
                        local.add(codes[Int(plain[index])])
                        local.add(codes[Int(plain[index &+ 1])])
                        local.add(codes[Int(plain[index &+ 2])])
                        local.write(codes[Int(plain[index &+ 3])])
                        index &+= 4
                    }
                    writer = local
                    for byte in plain[index...] { writer.write(codes[Int(byte)]) }
                }
            }
            writer.write(codes[Self.endOfBlock])
            // Three zero bits, and padding to the next byte.
            writer.write((0, 3 + 7))
            count = writer.offset
        }
    }

    /// Bits in the order of the stream, the first in the lowest position.
    private typealias Code = (bits: UInt64, length: Int)

    private static func code(_ value: Int, length: Int) -> Code {
        ((0..<length).reduce(0) { $0 << 1 | UInt64(value >> $1 & 1) }, length)
    }

    /// The canonical codes of `lengths` (RFC 1951, 3.2.2).
    private func codes() -> [Code] {
        var (codes, next, length) = ([Code](repeating: (0, 0), count: lengths.count), 0, 0)
        for symbol in lengths.indices.sorted(by: { (lengths[$0], $0) < (lengths[$1], $1) }) {
            next <<= lengths[symbol] - length
            length = lengths[symbol]
            codes[symbol] = Self.code(next, length: length)
            next += 1
        }
        return codes
    }

    private struct BitWriter {
        let output: UnsafeMutableRawBufferPointer
        /// The number of complete bytes.
        var offset = 0
        var pending: Code = (0, 0)

        mutating func add(_ code: Code) {
            pending = (pending.bits | code.bits &<< pending.length, pending.length &+ code.length)
        }

        /// Adds a code, and stores the complete bytes.
        mutating func write(_ code: Code) {
            add(code)
            precondition(pending.length < 64 && offset &+ 8 <= output.count)
            output.storeBytes(of: pending.bits.littleEndian, toByteOffset: offset, as: UInt64.self)
            offset &+= pending.length >> 3
            pending = (pending.bits &>> (pending.length & ~7), pending.length & 7)
        }
    }
}
