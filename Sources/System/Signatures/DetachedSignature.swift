internal import Files
internal import Foundation
internal import Glibc
internal import Processes
internal import Tasks

/// A detached OpenPGP or SSH signature, with the public keys that may have created it.
///
/// OpenPGP signatures are verified by gpgv and SSH signatures by ssh-keygen. Both trust only the given keys.
package struct DetachedSignature: Sendable, Hashable {
    /// A failed verification.
    package struct Failure: Error, CustomStringConvertible {
        /// The verifier's error message, or a description of what is missing.
        package var description: String

        package init(description: String) { self.description = description }
    }

    private enum Kind { case openPGP, ssh }

    private static let limits = SupervisedProgram.Limits(
        timeout: .seconds(60), idleTimeout: .seconds(60), outputBytesMax: 64 << 10)
    private static let memory = SupervisedProgram.MemoryLimit(bytes: 64 << 20)
    private static let errorOutputBytesMax = 4 << 10

    /// Whether to reject a signature whose key has expired since it was made.
    package var rejectsExpiredKeys = false
    private var kind: Kind
    private var signature: [UInt8]
    /// The keys in the verifier's format: binary for OpenPGP, an allowed signers file for SSH.
    private var keys: [UInt8]

    /// Parses an ASCII-armored signature and keys; fails if `keys` has no key of the signature's type.
    package init?(_ signature: String, keys: String) {
        kind = signature.contains("-----BEGIN SSH SIGNATURE-----") ? .ssh : .openPGP
        self.signature = Array(signature.utf8)
        switch kind {
        case .openPGP: self.keys = Self.unarmored(keys)
        case .ssh:
            let lines = keys.split(whereSeparator: \.isNewline).filter {
                $0.hasPrefix("ssh-") || $0.hasPrefix("ecdsa-") || $0.hasPrefix("sk-")
            }
            self.keys = lines.flatMap { Array("* \($0)\n".utf8) }
        }
        if self.keys.isEmpty { return nil }
    }

    /// Decodes all armored blocks (RFC 9580 §6).
    private static func unarmored(_ text: String) -> [UInt8] {
        var bytes: [UInt8] = []
        var body: String?
        var isHead = false
        for line in text.split(omittingEmptySubsequences: false, whereSeparator: \.isNewline) {
            let line = line.trimmingCharacters(in: .whitespaces)
            if line.hasPrefix("-----BEGIN PGP ") {
                body = ""
                isHead = true
            } else if line.hasPrefix("-----END PGP ") || line.hasPrefix("=") && !isHead {
                bytes += body.flatMap { Data(base64Encoded: $0) } ?? Data()
                body = nil
            } else if isHead {
                isHead = !line.isEmpty
            } else {
                body?.append(line)
            }
        }
        return bytes
    }

    /// Verifies bytes in memory.
    ///
    /// - Throws: `Failure`.
    package func verify(_ content: [UInt8]) async throws {
        try await Self.inDirectory { directory in
            try Data(content).write(to: URL(fileURLWithPath: directory + "/content"))
            try await verify(directory + "/content", in: directory)
        }
    }

    /// Verifies the file at `path`.
    ///
    /// - Throws: `Failure`.
    package func verify(file path: String) async throws {
        try await Self.inDirectory { try await verify(path, in: $0) }
    }

    private static func inDirectory(_ body: (String) async throws -> Void) async throws {
        let directory = NSTemporaryDirectory() + "peerbuild-signature-" + UUID().uuidString
        try FileManager.default.createDirectory(
            atPath: directory, withIntermediateDirectories: true, attributes: [.posixPermissions: 0o700])
        defer { try? FileManager.default.removeItem(atPath: directory) }
        try await body(directory)
    }

    private func verify(_ path: String, in directory: String) async throws {
        try Data(keys).write(to: URL(fileURLWithPath: directory + "/keys"))
        try Data(signature).write(to: URL(fileURLWithPath: directory + "/signature"))
        let (command, package) = command(path, in: directory)
        guard FileManager.default.isExecutableFile(atPath: command[0]) else {
            throw Failure(description: "\(command[0]) is missing on this node; install the package \(package)")
        }
        let readsInput = kind == .ssh
        let (end, output, errorOutput) = try await BlockingThread.run {
            var errorOutput: [UInt8] = []
            let input = readsInput ? try FileDescriptor.open(path, O_RDONLY) : nil
            let (end, output) = try SupervisedProgram.run(
                command, environment: ["LC_ALL=C"], directory: directory, limits: Self.limits, memory: Self.memory,
                input: input,
                cancellation: try CancellationSignal()
            ) { piece in
                errorOutput += piece.prefix(Self.errorOutputBytesMax - errorOutput.count)
            }
            return (end, output, errorOutput)
        }
        guard end == .exited(0) else {
            let lines = String(decoding: errorOutput + output, as: UTF8.self).split(whereSeparator: \.isNewline)
                .filter { !$0.hasPrefix("[GNUPG:]") }
            throw Failure(description: lines.last.map(String.init) ?? "\(command[0]) ended: \(end)")
        }
        let status = String(decoding: output, as: UTF8.self)
        guard kind == .ssh || !status.contains("[GNUPG:] REVKEYSIG ") else {
            throw Failure(description: "the key of the signature has been revoked")
        }
        // gpgv reports GOODSIG only if neither the key nor the signature has expired.
        let isGood = kind == .ssh || status.contains("[GNUPG:] GOODSIG ")
        guard isGood || !rejectsExpiredKeys else {
            throw Failure(description: "the signature or its key has expired")
        }
    }

    private func command(_ path: String, in directory: String) -> (command: [String], package: String) {
        switch kind {
        case .openPGP:
            let command = [
                "/usr/bin/gpgv", "--status-fd", "1", "--homedir", directory, "--keyring", directory + "/keys",
                "--weak-digest", "SHA1", directory + "/signature", path,
            ]
            return (command, "gpgv")
        case .ssh:
            let command = [
                "/usr/bin/ssh-keygen", "-Y", "verify", "-f", directory + "/keys", "-I", "git", "-n", "git", "-s",
                directory + "/signature",
            ]
            return (command, "openssh-client")
        }
    }
}
