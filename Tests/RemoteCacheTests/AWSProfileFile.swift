import Foundation

/// A temporary AWS credentials file.
final class AWSProfileFile: Sendable {
    private let path = NSTemporaryDirectory() + "peerbuild-aws-" + UUID().uuidString

    init(keyID: String) throws { try write(keyID: keyID) }

    deinit { try? FileManager.default.removeItem(atPath: path) }

    /// Makes this file the only source of credentials.
    var environment: [String: String] {
        ["HOME": "/nowhere", "AWS_SHARED_CREDENTIALS_FILE": path, "AWS_EC2_METADATA_DISABLED": "true"]
    }

    func write(keyID: String) throws { try write("[default]\naws_access_key_id=\(keyID)\naws_secret_access_key=s\n") }

    func write(_ text: String) throws { try text.write(toFile: path, atomically: true, encoding: .utf8) }
}
