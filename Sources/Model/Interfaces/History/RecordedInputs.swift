/// The inputs of the cache keys of a build's steps, as its history record stores them for `peerbuild why`.
package struct RecordedInputs: Sendable, Hashable {
    /// The rules that keep secrets out of the record.
    package struct Masks: Sendable {
        /// Whether the value of an option or a variable of that name is a secret.
        package let isSecret: @Sendable (_ name: String) -> Bool
        /// Removes credentials from the URLs in a text.
        package let redactingCredentials: @Sendable (String) -> String

        package init(
            isSecret: @escaping @Sendable (String) -> Bool, redactingCredentials: @escaping @Sendable (String) -> String
        ) {
            self.isSecret = isSecret
            self.redactingCredentials = redactingCredentials
        }
    }

    /// The key in the record's `exporterResponse`.
    ///
    /// Its value is the blob's digest and the fingerprint, separated by spaces.
    package static let key = "peerbuild.inputs"

    /// Replaces a secret in a record.
    package static let mask = "xxxxx"

    /// The content of the blob.
    package let bytes: [UInt8]
    /// The words of the `BuildFingerprint`, by which similar builds are found.
    package let fingerprint: [String]

    package init(bytes: [UInt8], fingerprint: [String]) {
        self.bytes = bytes
        self.fingerprint = fingerprint
    }
}
