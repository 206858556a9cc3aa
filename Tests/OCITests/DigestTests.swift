import OCI
import Testing

@Suite struct DigestTests {
    /// FIPS 180-2, appendix B.1.
    private let abc = "sha256:ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"

    @Test func `the digest of abc matches the FIPS test vector`() {
        #expect(Digest.of(Array("abc".utf8)).description == abc)
        var pieces = DigestHasher()
        for byte in "abc".utf8 { pieces.update([byte]) }
        #expect(pieces.finish().description == abc)
    }

    @Test func `digests round-trip through text and bytes`() throws {
        let digest = try #require(Digest(abc))
        #expect(Digest(bytes: digest.bytes) == digest)
        #expect(Digest(hex: digest.hex) == digest)
    }

    @Test func `digests compare like their bytes`() throws {
        var lists: [[UInt8]] = []
        for index in 0..<Digest.byteCount {
            for value: UInt8 in [1, 128] { lists.append((0..<Digest.byteCount).map { $0 == index ? value : 0 }) }
        }
        let digests = lists.compactMap { Digest(bytes: $0) }
        #expect(digests.sorted().map(\.bytes) == lists.sorted { $0.lexicographicallyPrecedes($1) })
        for digest in digests { #expect(digests.count(where: { $0 == digest }) == 1) }
    }

    @Test(arguments: [
        "", "sha256:", "sha512:00", "ba7816", "sha256:BA7816BF8F01CFEA414140DE5DAE2223B00361A396177A9CB410FF61F20015AD",
    ])
    func `malformed digests are rejected`(text: String) {
        #expect(Digest(text) == nil)
    }

    @Test func `digests of 31 or 33 bytes are rejected`() {
        #expect(Digest(bytes: [UInt8](repeating: 0, count: 31)) == nil)
        #expect(Digest(bytes: [UInt8](repeating: 0, count: 33)) == nil)
    }
}
