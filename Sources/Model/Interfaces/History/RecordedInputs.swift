/// All that counted for the cache keys of a build's steps, as its record keeps it for `peerbuild why`.
package struct RecordedInputs: Sendable, Hashable {
    /// Tells which texts must not be kept.
    package struct Masks: Sendable {
        /// Whether the value of an option or a variable of that name is a secret.
        package let isSecret: @Sendable (_ name: String) -> Bool
        /// A text without the logins of its addresses.
        package let redactingCredentials: @Sendable (String) -> String

        /// Takes the rules that hold for the rest of the record.
        package init(
            isSecret: @escaping @Sendable (String) -> Bool, redactingCredentials: @escaping @Sendable (String) -> String
        ) {
            self.isSecret = isSecret
            self.redactingCredentials = redactingCredentials
        }
    }

    /// In the record's `exporterResponse`: the digest of the blob, then the likeness, with spaces between all words.
    package static let key = "peerbuild.inputs"

    /// What stands in a record in place of a secret.
    package static let mask = "xxxxx"

    /// The content of the blob.
    package let bytes: [UInt8]
    /// Words by which like builds are found.
    package let fingerprint: [String]

    /// Takes both as `StepInputs` encodes them.
    package init(bytes: [UInt8], fingerprint: [String]) {
        self.bytes = bytes
        self.fingerprint = fingerprint
    }
}
