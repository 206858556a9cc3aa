internal import COpenSSL

/// The memory that OpenSSL reads records from and writes them to.
///
/// OpenSSL's own memory BIO would copy every byte once more in each direction.
final class TLSBuffers {
    /// The received bytes that OpenSSL has not read yet.
    var input: UnsafeRawBufferPointer = UnsafeRawBufferPointer(start: nil, count: 0)
    /// The free part of a batch's block; while it is nil, output goes to `pending`.
    var output: UnsafeMutableRawBufferPointer?
    var pending: [UInt8] = []

    /// Returns a BIO that the caller owns, and must free before this object.
    func makeBIO() -> OpaquePointer? {
        guard let method = Method.shared.pointer, let bio = BIO_new(method) else { return nil }
        BIO_set_data(bio, Unmanaged.passUnretained(self).toOpaque())
        BIO_set_init(bio, 1)
        return bio
    }

    private func read(into target: UnsafeMutableRawBufferPointer) -> Int {
        let count = min(target.count, input.count)
        target.copyMemory(from: UnsafeRawBufferPointer(rebasing: input[..<count]))
        input = UnsafeRawBufferPointer(rebasing: input[count...])
        return count
    }

    private func write(_ bytes: UnsafeRawBufferPointer) -> Bool {
        guard let free = output else {
            pending += bytes
            return true
        }
        guard bytes.count <= free.count else { return false }
        free.copyMemory(from: bytes)
        output = UnsafeMutableRawBufferPointer(rebasing: free[bytes.count...])
        return true
    }

    private static func of(_ bio: OpaquePointer?) -> TLSBuffers {
        Unmanaged<TLSBuffers>.fromOpaque(BIO_get_data(bio)).takeUnretainedValue()
    }

    // @unchecked: not changed after `init`.
    private final class Method: @unchecked Sendable {
        static let shared: Method = Method()

        let pointer: OpaquePointer? = BIO_meth_new(BIO_get_new_index() | BIO_TYPE_SOURCE_SINK, "peer link")

        private init() {
            guard let pointer else { return }
            BIO_meth_set_read(pointer) { bio, start, capacity in
                let count = TLSBuffers.of(bio).read(into: .init(start: start, count: Int(capacity)))
                let retryFlags = BIO_FLAGS_READ | BIO_FLAGS_SHOULD_RETRY
                guard count > 0 else {
                    BIO_set_flags(bio, retryFlags)
                    return -1
                }
                BIO_clear_flags(bio, retryFlags)
                return Int32(count)
            }
            BIO_meth_set_write(pointer) { bio, start, count in
                TLSBuffers.of(bio).write(.init(start: start, count: Int(count))) ? count : -1
            }
            BIO_meth_set_ctrl(pointer) { _, command, _, _ in command == BIO_CTRL_FLUSH ? 1 : 0 }
        }
    }
}
