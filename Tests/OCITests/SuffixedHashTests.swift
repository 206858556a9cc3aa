import OCI
import Testing

@Suite struct SuffixedHashTests {
    /// Digests of `abc` (FIPS 180-2, appendices B.1, D.1 and C.1).
    @Test(arguments: [
        (SuffixedHash.Algorithm.sha256, "sha256:ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"),
        (
            .sha384,
            "sha384:cb00753f45a35e8bb5a03d699ac65007272c32ab0eded1631a8b605a43ff5bed8086072ba1e7cc2358baeca134c825a7"
        ),
        (
            .sha512,
            "sha512:ddaf35a193617abacc417349ae20413112e6fa4e89a97ea20a9eeee64b55d39a"
                + "2192992a274fc1a836ba3c23a3feebbd454d4423643ce80e2a9ac94fa54ca49f"
        ),
    ])
    func `the hash covers the content followed by the suffix`(algorithm: SuffixedHash.Algorithm, expected: String) {
        for cut in 0...3 {
            let (content, suffix) = (Array("abc".utf8.prefix(cut)), Array("abc".utf8.dropFirst(cut)))
            var hasher = SuffixedHasher(SuffixedHash.Request(algorithm, suffix: suffix))
            for byte in content { withUnsafeBytes(of: byte) { hasher.update($0) } }
            #expect(hasher.finish() == SuffixedHash(text: expected, suffix: suffix))
        }
    }
}
