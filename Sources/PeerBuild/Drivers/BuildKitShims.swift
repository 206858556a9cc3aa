internal import ArgumentParser
internal import ControlAPI
internal import Foundation
internal import Interfaces

/// The behaviour of the executable when it is started through a link named `buildkitd` or `buildctl`.
///
/// The drivers of buildx, and CI jobs that were written for BuildKit's image, run these two programs.
enum BuildKitShims {
    /// Runs the program in the first argument.
    ///
    /// Returns false if it is neither of the two.
    static func run(_ arguments: [String]) async throws -> Bool {
        forgetDefaultHost()
        guard let name = arguments.first?.split(separator: "/").last, name == "buildkitd" || name == "buildctl"
        else { return false }
        let rest = Array(arguments.dropFirst())
        if rest == ["--version"] || rest == ["-v"] {
            // buildx expects four words, and reads the third.
            let version = PeerBuildCommand.version
            Terminal.printResult("\(name) peerbuild \(APIRelease.text(ofNode: version)) \(version)")
        } else if name == "buildkitd", let proxy = proxyArguments(rest) {
            try await ConnectCommand.parseOrExit(proxy).run()
        } else if name == "buildkitd" {
            // For `pgrep` and `pkill`: a rootless node has restarted under the executable's real name.
            try? Data("buildkitd".utf8).write(to: URL(fileURLWithPath: "/proc/self/comm"))
            let flags = try BuildkitdArguments(rest)
            try await NodeCommand.parseOrExit(flags.passed).run(as: flags)
        } else {
            await BuildctlCommand.runOrExit(rest)
        }
        return true
    }

    /// Unsets the `BUILDKIT_HOST` that the rootless image has for scripts.
    ///
    /// The user has not chosen that address, so it must not keep a command from a node's socket or an embedded node.
    private static func forgetDefaultHost() {
        guard ProcessInfo.processInfo.environment["BUILDKIT_HOST"] == "unix:///run/user/1000/buildkit/buildkitd.sock",
            FileManager.default.fileExists(atPath: "/usr/bin/peerbuild-entrypoint")
        else { return }
        unsetenv("BUILDKIT_HOST")
    }

    /// Returns the arguments of `peerbuild connect` for those of buildkitd; nil unless they have `--connect`.
    static func proxyArguments(_ arguments: [String]) -> [String]? {
        var rest = arguments.flatMap {
            $0.hasPrefix("--") ? $0.split(separator: "=", maxSplits: 1).map(String.init) : [$0]
        }[...]
        guard rest.contains("--connect") else { return nil }
        var passed = ["--listen", BuildkitdArguments.socket]
        while let argument = rest.popFirst() {
            switch argument {
            case "--connect", "--debug": break
            // buildx adds these, which the nodes decide.
            case "--allow-insecure-entitlement", "--config": _ = rest.popFirst()
            default: passed.append(argument == "--addr" ? "--listen" : argument)
            }
        }
        return passed
    }
}
