/// Interprets the `Range` header (RFC 9110 §14).
package enum ByteRange {
    /// Returns the requested part of `size` bytes, or nil for all of them.
    ///
    /// As the RFC allows, several ranges and other units get the whole content.
    package static func parse(_ header: String?, size: Int64) throws(DistributionError) -> Range<Int64>? {
        guard let header, header.lowercased().hasPrefix("bytes="), !header.contains(",") else { return nil }
        let invalid = DistributionError(
            .sizeInvalid, status: 416, "a range is bytes=FIRST-LAST within the \(size) bytes of the content", header)
        let bounds = header.dropFirst("bytes=".count).split(separator: "-", omittingEmptySubsequences: false)
        guard bounds.count == 2, bounds.joined().allSatisfy({ $0.isASCII && $0.isNumber }) else { throw invalid }
        let numbers = bounds.map { $0.isEmpty ? nil : Int64($0) ?? .max }
        switch (numbers[0], numbers[1]) {
        case (let first?, let last) where first < size && first <= last ?? .max:
            return first..<min(last ?? .max, size - 1) + 1
        case (nil, let count?) where count > 0: return size == 0 ? nil : max(0, size - count)..<size
        default: throw invalid
        }
    }
}
