internal import ClusterModel
internal import LayerTransfer
internal import Sodium

/// Compresses and encrypts frames, of which all objects consist.
///
/// A frame is a random nonce, and then, sealed with XChaCha20-Poly1305, the plain length in four bytes and the data. The
/// data is a zstd frame if it is shorter than that length.
struct FrameCipher: Sendable {
    private let key: SealingKey

    init(_ secret: [UInt8]) throws {
        key = SealingKey(try SecretBytes(count: secret.count) { $0.update(from: secret, count: secret.count) })
    }

    func seal(_ plain: [UInt8], with coder: ZstdCoder = ZstdCoder()) throws -> [UInt8] {
        var frame = try coder.encode(plain.count, level: 1) { buffer in
            plain.withUnsafeBytes { buffer.copyMemory(from: $0) }
        } use: { plain, compressed in
            var frame = RandomBytes.make(SealingKey.nonceBytes)
            frame.reserveCapacity((compressed ?? plain).count + 64)
            withUnsafeBytes(of: UInt32(plain.count).bigEndian) { frame += $0 }
            frame += (compressed ?? plain).bindMemory(to: UInt8.self)
            frame += repeatElement(0, count: SealingKey.tagBytes)
            return frame
        }
        key.seal(
            &frame, range: SealingKey.nonceBytes..<frame.count - SealingKey.tagBytes, nonceAt: 0, authenticating: [])
        return frame
    }

    /// Returns the plain bytes, or throws `CodecError` if the frame is damaged or has more than `bytesMax`.
    func open(_ sealed: ArraySlice<UInt8>, bytesMax: Int) throws -> [UInt8] {
        var frame = Array(sealed)
        guard frame.count > SealingKey.nonceBytes,
            let range = key.open(&frame, range: SealingKey.nonceBytes..<frame.count, nonceAt: 0, authenticating: [])
        else { throw CodecError.invalid(field: "frame") }
        let (count, data) = (frame[range].prefix(4).reduce(0) { $0 << 8 | Int($1) }, frame[range].dropFirst(4))
        guard count <= bytesMax,
            let plain = data.count == count ? Array(data) : ZstdCoder.decompress(data, count: count)
        else {
            throw CodecError.invalid(field: "frame")
        }
        return plain
    }
}
