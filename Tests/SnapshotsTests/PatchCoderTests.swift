internal import ClusterModel
internal import Testing
internal import Transfer

@testable internal import LayerTransfer

/// Verifies the frames built from `PatchSearch`'s matches with zstd's own decoder.
@Suite struct PatchCoderTests {
    private let coder = ZstdCoder()

    private func noise(_ count: Int, _ random: inout SplitMix64) -> [UInt8] {
        var words: [UInt64] = []
        for _ in 0...count / 8 { words.append(random.next()) }
        return words.withUnsafeBytes { Array($0[..<count]) }
    }

    /// Returns the patch's length after checking that it decodes to the pack; nil if it is not shorter than the pack.
    private func patchBytes(of pack: [UInt8], after base: [UInt8]) throws -> Int? {
        let frame: [UInt8]? = try coder.encode(pack.count, level: 1, prefixBytes: base.count) {
            $0.copyBytes(from: base + pack)
        } use: { _, frame in
            frame.map { Array($0) }
        }
        guard let frame else { return nil }
        let isRight = try coder.decode(frame[...], count: pack.count, prefixBytes: base.count) { prefix in
            prefix.copyBytes(from: base)
            return true
        } use: {
            Array($0) == pack
        }
        #expect(isRight == true, "\(pack.count) bytes after \(base.count)")
        return frame.count
    }

    @Test(arguments: UInt64(0)..<8)
    func `any mix of new, old and repeated bytes round-trips`(seed: UInt64) throws {
        var random = SplitMix64(seed: seed)
        let block = PatchSearch.blockBytes
        for count in [65, 1_000, block - 1, block, block + 1, block + 6, block + 17, 3 * block + 500] {
            let base = noise([1, 7, 8, 9, 5_000, 300_000][Int(random.next() % 6)], &random)
            var bytes = base
            while bytes.count < base.count + count {
                let length = 1 + Int(random.next() % (2 << (random.next() % 18)))
                let start = Int(random.next() % UInt64(bytes.count))
                switch random.next() % 4 {
                case 0: bytes += noise(length, &random)
                case 1: bytes += [UInt8](repeating: bytes[start], count: length)
                default: bytes += Array(bytes[start...].prefix(length))
                }
            }
            _ = try patchBytes(of: Array(bytes[base.count...].prefix(count)), after: base)
        }
    }

    @Test func `a patch finds minimum-length matches at the maximum pack and base sizes`() throws {
        var random = SplitMix64(seed: 1)
        let base = noise(PatchBase.bytesMax, &random)
        var pack = Array(base[12_345...].prefix(TransferMessage.packBytesMax))
        #expect(try #require(try patchBytes(of: pack, after: base)) < 2_000)
        for place in stride(from: 10_000, to: pack.count, by: PatchSearch.lengthMin + 1) { pack[place] ^= 0x55 }
        #expect(try #require(try patchBytes(of: pack, after: base)) < pack.count / 4)
        #expect(try patchBytes(of: noise(200_000, &random), after: base) == nil)
    }
}
