internal import Glibc

extension Collection<UInt8> {
    /// The bytes as a NUL-terminated C string; they need not be UTF-8.
    @inlinable package var cString: [CChar] { map { CChar(bitPattern: $0) } + [0] }
}

extension String {
    /// Decodes the UTF-8 bytes before the first NUL.
    package init(nulTerminated bytes: [CChar]) {
        self.init(decoding: bytes.prefix { $0 != 0 }.map { UInt8(bitPattern: $0) }, as: UTF8.self)
    }
}

/// Owns C copies of strings, which stay valid until this value is destroyed.
package final class CStrings {
    private var allocations: [UnsafeMutableRawPointer?] = []

    package init() {}

    deinit { for allocation in allocations { free(allocation) } }

    /// Returns a copy of `text`, or nil for nil.
    package func copy(_ text: String?) -> UnsafePointer<CChar>? {
        guard let text else { return nil }
        guard let copy = strdup(text) else { preconditionFailure("out of memory") }
        allocations.append(copy)
        return UnsafePointer(copy)
    }

    /// Returns a NULL-terminated array of copies, as execve(2) takes it, or nil for nil.
    package func array(_ texts: [String]?) -> UnsafePointer<UnsafePointer<CChar>?>? {
        guard let texts else { return nil }
        guard let memory = calloc(texts.count + 1, MemoryLayout<UnsafePointer<CChar>?>.stride) else {
            preconditionFailure("out of memory")
        }
        allocations.append(memory)
        let array = memory.bindMemory(to: UnsafePointer<CChar>?.self, capacity: texts.count + 1)
        for (index, text) in texts.enumerated() { array[index] = copy(text) }
        return UnsafePointer(array)
    }
}
