internal import ArgumentParser
internal import Bucket
internal import ClusterModel
internal import Sodium

/// `peerbuild keygen`.
struct KeygenCommand: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "keygen",
        abstract: "Generate a key for a cluster or a cache bucket",
        discussion: "Store it in a file that only the node's user can read: (umask 077; peerbuild keygen > key)")

    @Option(help: ArgumentHelp("Derive a read-only key from the cache bucket's key in this file", valueName: "file"))
    var readOnlyFrom: String?
    @Option(help: "Let the read-only key read this cache scope and its ancestors (default: the root scope)") var scope:
        String?
    @Flag(help: "Let the read-only key also read what was made from private images and repositories")
    var privateSources = false

    func validate() throws {
        guard readOnlyFrom != nil || scope == nil && !privateSources else {
            throw ValidationError("--scope and --private-sources need --read-only-from")
        }
        guard scope == "/" || CacheScope(scope ?? "") != nil else {
            throw ValidationError("--scope must be \(CacheScope.syntax)")
        }
    }

    func run() throws {
        if let readOnlyFrom {
            do {
                let key = try BucketKey(file: readOnlyFrom)
                return Terminal.printResult(
                    try key.readOnly(
                        for: scope.flatMap { CacheScope($0) } ?? .root, includesPrivateSources: privateSources))
            } catch { throw CommandError("\(error)") }
        }
        Terminal.printResult(try ClusterKey.generate().base64)
    }
}
