internal import ClusterCache
package import ClusterModel
internal import Foundation
internal import GoFormats
internal import OCI
internal import Sodium

/// The key of a bucket: the secret from which all others derive, or a read-only key for some scopes.
package struct BucketKey: Sendable {
    private static let readerPrefix = "peerbuild-read-only-1:"
    private static let fileBytesMax = 16 << 10

    /// The Ed25519 key that verifies the index.
    let publicKey: [UInt8]
    /// Nil for a read-only key.
    let signer: NodeIdentity?
    private let master: ClusterKey?
    private var readable: [BucketItem.Access: [UInt8]] = [:]

    /// Reads a file that only its owner may read.
    package init(file: String) throws {
        // The usual error would print the key.
        guard (try? BucketKey(file, place: "")) == nil else {
            throw BucketError(
                .wrongKey, "the path of the bucket's key file is itself a key",
                remedy: "put the key in a file, or in \(BucketSettings.keyVariable)")
        }
        try self.init(
            TextFile.text(of: SecretFile.read(file, bytesMax: Self.fileBytesMax), named: file), place: file)
    }

    /// Parses the output of `peerbuild keygen`; errors name `place`.
    package init(_ text: String, place: String) throws {
        let text: String = TextFile.word(in: text)
        let invalid = BucketError(
            .wrongKey, "\(place) has no key for a cache bucket",
            remedy: "give it the bucket's key; for a new bucket, make one with `peerbuild keygen`")
        guard text.hasPrefix(Self.readerPrefix) else {
            guard let master = try? ClusterKey(base64: text, place: place) else { throw invalid }
            let signer = try NodeIdentity(seed: master.derive("bucket signatures"))
            self.master = master
            self.signer = signer
            publicKey = signer.publicKey
            return
        }
        master = nil
        signer = nil
        var reader = ByteReader(Array(Data(base64Encoded: String(text.dropFirst(Self.readerPrefix.count))) ?? Data()))
        do {
            publicKey = try reader.read(count: NodeIdentity.publicKeyBytes)
            while reader.remaining > 0 {
                let access = try BucketItem.Access(from: &reader)
                readable[access] = try reader.read(count: SealingKey.keyBytes)
            }
        } catch { throw invalid }
        guard readable[.everybody] != nil else { throw invalid }
    }

    /// Is part of the name of every object.
    var fingerprint: String { KeyedHash.hash(publicKey).prefix(4).map { String(format: "%02x", $0) }.joined() }

    /// Returns a key that verifies the index, and decrypts what a scope and its ancestors have made without secrets.
    package func readOnly(for scope: CacheScope, includesPrivateSources: Bool) throws -> String {
        var writer = ByteWriter()
        writer.append(contentsOf: publicKey)
        let levels: [BucketItem.Access.Level] = includesPrivateSources ? [.shared, .privateSources] : [.shared]
        for access in scope.readable.flatMap({ scope in levels.map { BucketItem.Access(scope, $0) } }) {
            guard let secret = secret(for: access) else {
                throw BucketError(
                    .wrongKey, "this read-only key cannot read that much of scope \(access.scope)",
                    remedy: "use the bucket's own key")
            }
            access.encode(to: &writer)
            writer.append(contentsOf: secret)
        }
        return Self.readerPrefix + Data(writer.bytes).base64EncodedString()
    }

    /// Returns the encryption key of some items; nil if this key may not read them.
    func secret(for access: BucketItem.Access) -> [UInt8]? {
        guard let master else { return readable[access] }
        return KeyedHash.hash(
            Array("bucket items \(access.level.rawValue) \(access.scope.path)".utf8), key: master.secret)
    }

    /// What a read-only key can decrypt; empty for the bucket's own key.
    var readOnlyAccesses: [BucketItem.Access] { Array(readable.keys) }

    func cipher(toWrite access: BucketItem.Access) throws -> FrameCipher {
        guard signer != nil, let secret = secret(for: access) else { preconditionFailure("a read-only key writes") }
        return try FrameCipher(secret)
    }

    /// Decrypts a frame, or throws `CodecError`; returns no bytes if this key may not read it.
    func open(_ frame: ArraySlice<UInt8>, for access: BucketItem.Access) throws -> [UInt8] {
        try secret(for: access).map { try FrameCipher($0).open(frame, bytesMax: IndexFile.bytesMax) } ?? []
    }

    /// Returns a signature of a part of the index and of its name, followed by that part.
    func signing(_ bytes: [UInt8], as name: String) -> [UInt8] {
        (signer?.sign(Self.signedText(name, bytes[...])) ?? []) + bytes
    }

    /// Returns the part that `signing` was given, or throws `CodecError`.
    func verifying(_ signed: ArraySlice<UInt8>, as name: String) throws -> ArraySlice<UInt8> {
        let (signature, bytes) = (
            signed.prefix(NodeIdentity.signatureBytes), signed.dropFirst(NodeIdentity.signatureBytes)
        )
        guard NodeIdentity.verify(Array(signature), of: Self.signedText(name, bytes), publicKey: publicKey) else {
            throw CodecError.invalid(field: "signature")
        }
        return bytes
    }

    private static func signedText(_ name: String, _ bytes: ArraySlice<UInt8>) -> [UInt8] {
        Array("peerbuild index \(name) \(bytes.withUnsafeBytes { Digest.of($0) })".utf8)
    }
}

extension BucketItem.Access {
    /// What every key of the bucket can read.
    static let everybody = Self(.root, .shared)
    /// What no read-only key can read.
    static let writers = Self(.root, .secret)

    func encode(to writer: inout ByteWriter) {
        writer.append(text: scope.path)
        writer.append(level.rawValue)
    }

    init(from reader: inout ByteReader) throws {
        guard let scope = CacheScope(try reader.readText("scope", limit: 1_024)),
            let level = Level(rawValue: try reader.read())
        else { throw CodecError.invalid(field: "access") }
        self.init(scope, level)
    }
}
