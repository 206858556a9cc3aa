/// The inputs of the cache keys of a build's steps, as its history record stores them for `peerbuild why`.
package struct RecordedInputs: Sendable, Hashable {
    /// The key in the record's `exporterResponse`.
    ///
    /// Its value is the blob's digest and the fingerprint, separated by spaces.
    package static let key = "peerbuild.inputs"
    /// The key in `exporterResponse` for the digest of the blob with `BuildHandle.recordedLineage`.
    ///
    /// Its value is empty if the lineage is.
    package static let lineageKey = "peerbuild.lineage"

    /// The content of the blob.
    package let bytes: [UInt8]
    /// The words of the `BuildFingerprint`, by which similar builds are found.
    package let fingerprint: [String]

    package init(bytes: [UInt8], fingerprint: [String]) {
        self.bytes = bytes
        self.fingerprint = fingerprint
    }
}
