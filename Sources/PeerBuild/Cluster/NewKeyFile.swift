internal import ArgumentParser
internal import ClusterKeys
internal import Foundation
internal import Sodium

/// The `--out` of the commands that give a cluster a new key.
struct NewKeyFile: ParsableArguments {
    @Option(
        help: ArgumentHelp("Write the new key to this file, for machines that join with a key file", valueName: "file"))
    var out: String?

    /// Calls `change` with the new key in Base64, or with an empty text if the node is to make one.
    func withKey<Result>(_ change: (String) async throws -> Result) async throws -> Result {
        guard let out else {
            let result: Result = try await change("")
            Terminal.printError(
                "peerbuild: any key file of the nodes is now stale: they can restart, but no new machine can join with it. "
                    + "Add machines with `peerbuild token create`, or write a key file with `peerbuild keys rotate --out FILE`"
            )
            return result
        }
        guard out != "-", !SecretFile.exists(out) || (try? ClusterKeyRing(file: out)) != nil else {
            throw ValidationError("--out \(out) is no key file with mode 600; name one, or a new file")
        }
        // The key is on disk before the cluster has it. `out` may be a node's key file, so it changes last.
        let key: String = try ClusterKey.generate().base64
        let pending: String = out + ".pending"
        do {
            try SecretFile.write(Array("\(key)\n".utf8), to: pending)
        } catch {
            throw CommandError("--out \(out) cannot be written (\(error)); no key was changed")
        }
        let result: Result
        do {
            result = try await change(key)
        } catch {
            Terminal.printError("peerbuild: \(out) is unchanged; the new key, which nodes may have, is in \(pending)")
            throw error
        }
        guard rename(pending, out) == 0 else {
            throw CommandError("the new key is in \(pending), because \(out) cannot be replaced; move it there")
        }
        Terminal.printError(
            "peerbuild: any other key file is now stale; replace it with \(out), which needs no restart")
        return result
    }
}
