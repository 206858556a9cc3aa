import ContentStore
import Foundation
import OCI
import RegistryFixtures
import Testing

@testable import ImageSource

/// The keys and the signature were created with gpg for the file `data`.
@Suite struct DetachedSignatureTests {
    private static func verify(_ text: String, keys: String, signature: String = signature) async throws {
        let path = NSTemporaryDirectory() + "peerbuild-signed-" + UUID().uuidString
        defer { try? FileManager.default.removeItem(atPath: path) }
        try Data(text.utf8).write(to: URL(fileURLWithPath: path))
        let attributes = ["http.sig.pubkey": keys, "http.sig.signature": signature]
        let check = try #require(try HTTPAttributes(attributes: attributes).signature)
        try await check.verify(path, url: "http://host/file")
    }

    @Test func `a signature verifies with the signer's key, alone or among other keys`() async throws {
        try await Self.verify("data", keys: Self.release)
        try await Self.verify("data", keys: Self.other + "\n" + Self.release)
    }

    @Test(arguments: [("data", Self.other), ("date", Self.release)])
    func `a signature fails with another key or another file`(text: String, keys: String) async throws {
        let error = await #expect(throws: HTTPSourceError.self) { try await Self.verify(text, keys: keys) }
        #expect(error?.description.hasPrefix("failed to verify pgp signature of http://host/file: gpgv: ") == true)
    }

    @Test(arguments: [
        ["http.sig.pubkey": Self.release], ["http.sig.signature": Self.signature],
        ["http.sig.pubkey": "no key", "http.sig.signature": Self.signature],
    ])
    func `a key without a signature, or a signature without a key, is rejected`(attributes: [String: String]) {
        #expect(throws: HTTPSourceError.self) { try HTTPAttributes(attributes: attributes) }
    }

    private static let signature = """
        -----BEGIN PGP SIGNATURE-----

        iI4EABYIADYWIQT3CF+MzDe/UkHliWQhI+C5ScK/+AUCZZIAgBgccmVsZWFzZUBl
        eGFtcGxlLmludmFsaWQACgkQISPguUnCv/i6egEA1wTe3Q6Oieodf0Des6/EBRXZ
        ukSlB1XxmcoFQPQGVm4BAISCfZvzKUGOY/VQ2FmwAoKNLBHCNN9KGx789/1VxW0J
        =+hmB
        -----END PGP SIGNATURE-----
        """

    private static let release = """
        -----BEGIN PGP PUBLIC KEY BLOCK-----

        mDMEZZIAgBYJKwYBBAHaRw8BAQdAffMKgRaCb/vii/MDr0dRs6S5qEcGqIYSDBau
        C0s9Nle0IXJlbGVhc2UgPHJlbGVhc2VAZXhhbXBsZS5pbnZhbGlkPoiQBBMWCAA4
        FiEE9whfjMw3v1JB5YlkISPguUnCv/gFAmWSAIACGwMFCwkIBwIGFQoJCAsCBBYC
        AwECHgECF4AACgkQISPguUnCv/gqEQD/bEhOtqfyVwtOGoS9a5T7aKw781jJDRgp
        5Vf9m5OezawBALxvOXzauWR//k5xFWpXuHdU0PH9dK+jVInDqkPA5BoM
        =gsF3
        -----END PGP PUBLIC KEY BLOCK-----
        """

    private static let other = """
        -----BEGIN PGP PUBLIC KEY BLOCK-----

        mDMEZZIAgBYJKwYBBAHaRw8BAQdAm6teIKhCorBlAs012RgQ+cgsGZSUo+PRxh6A
        7Han70C0HW90aGVyIDxvdGhlckBleGFtcGxlLmludmFsaWQ+iJAEExYIADgWIQSQ
        F56v1MF1/0fpktwct0rXMHtBcQUCZZIAgAIbAwULCQgHAgYVCgkICwIEFgIDAQIe
        AQIXgAAKCRAct0rXMHtBcU18AQDDQ/hig68tvIjqdN1q6mD07YpDxQW5Hl+xpwmE
        iMgbfgD/VIpb+Q3nylwPy1hgCiUStuui+RjNOsW0nxTbmAU7XAQ=
        =0ppI
        -----END PGP PUBLIC KEY BLOCK-----
        """
}
