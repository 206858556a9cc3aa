internal import ClusterModel
internal import Files
internal import Glibc
internal import GoFormats
internal import Interfaces
internal import LLB
internal import Snapshots
internal import Tasks

/// The mounts of a step: prepared before it runs, and committed or discarded afterwards.
///
/// The methods block their thread. `release` must always be called once.
final class StepMounts {
    /// The client's secrets by ID, fetched before anything is mounted.
    typealias Secrets = [String: [UInt8]]

    private struct Content {
        var destination: [String]
        /// Nil for a mount without a directory on the host.
        var tree: RootedTree?
        /// Whether the node can create mount points and the working directory in `tree`.
        var isWritable = true
        var isCache = false
    }

    private let snapshots: SnapshotStore
    private let inputs: [LayerChain]
    private let bundle: String
    /// Such a step may leave a file open in the kernel, as for a loop device, and can change any layer anyway.
    private let isInsecure: Bool
    /// An SBOM scanner lists only packages, so devices in its read-only mounts do not change its result.
    private let isScanner: Bool
    private var works: [ActiveSnapshot] = []
    private var views: [ViewSnapshot] = []
    private var outputs: [(index: Int, result: Output)] = []
    /// The snapshot of each bind mount, by destination.
    private var shown: [[String]: Output] = [:]
    private var contents: [Content] = []
    private var stubs = MountStubs()
    private(set) var mounts: [OCIRuntimeSpec.Mount] = []
    private(set) var sockets: [SSHSocket] = []

    private enum Output {
        case work(ActiveSnapshot)
        case unchanged(LayerChain)
    }

    init(
        snapshots: SnapshotStore, inputs: [LayerChain], bundle: String, isInsecure: Bool = false,
        isScanner: Bool = false
    ) {
        self.snapshots = snapshots
        self.inputs = inputs
        self.bundle = bundle
        self.isInsecure = isInsecure
        self.isScanner = isScanner
    }

    /// Mounts the root file system; its snapshot is always writable, because even a read-only root may need mount
    /// points.
    func mountRoot(_ mount: Pb_Mount) throws -> RootedTree {
        let work = try prepare(mount)
        let path = try Self.locate(mount.selector, in: work.path, wantsDirectory: true)
        if !Self.components(mount.selector).isEmpty { try Self.rejectDevices(in: path, of: work.path, at: "/") }
        let tree = try RootedTree(path)
        contents.append(Content(destination: [], tree: tree))
        return tree
    }

    /// Adds all mounts except the root; `all` must list parents first.
    func add(
        _ all: [Pb_Mount], caches: [Int: String], secrets: Secrets
    ) throws {
        for (position, mount) in all.enumerated() {
            let nested = all.contains { Self.isBelow(Self.components($0.dest), Self.components(mount.dest)) }
            switch mount.mountType {
            case .bind: try addBind(mount, hasNested: nested)
            case .cache:
                guard let path = caches[position] else { preconditionFailure("no lease for cache mount \(position)") }
                append(bind(path, at: mount.dest, mount.readonly ? ["ro"] : ["rw"]), content: path)
                contents[contents.count - 1].isCache = true
            case .tmpfs: addTmpfs(mount)
            case .secret: try addSecret(mount, position, secrets)
            case .ssh: try addSocket(mount, position)
            case .UNRECOGNIZED(let number):
                throw OperationError.unsupported("mount type \(number) of \(mount.dest) is unknown to this version")
            }
        }
    }

    /// Adds a read-only file from the node, such as `/etc/hosts`, which is never part of the result.
    func addFile(_ path: String, at destination: String) {
        append(bind(path, at: destination, ["ro"]))
    }

    /// Adds a host mount of a CDI device, which is never part of the result.
    func addDevice(_ mount: OCIRuntimeSpec.Mount) {
        let isBind = mount.type.isEmpty || mount.type == "bind"
        let hasBind = !isBind || mount.options.contains("bind") || mount.options.contains("rbind")
        append(
            .init(
                destination: mount.destination, type: isBind ? "bind" : mount.type, source: mount.source,
                options: hasBind ? mount.options : ["rbind"] + mount.options))
    }

    /// Returns the mounts for the runtime, whose destinations have no links; call it after all have been added.
    func resolved(isGateway: Bool, isInScope: Bool) throws -> [OCIRuntimeSpec.Mount] {
        // The runtime creates entries in /dev before it confines itself to the root.
        if let status = root?.status(.init(components: [Array("dev".utf8)], existing: 1)), !status.isDirectory {
            throw OperationError.invalid("/dev of the step's root file system is not a directory; remove it")
        }
        var points = try MountPoints(root: root, isGateway: isGateway, isInScope: isInScope)
        return try zip(mounts, contents.dropFirst()).map { mount, content in
            var mount = mount
            mount.destination = try points.add(mount.destination, tree: content.tree, isCache: content.isCache)
            return mount
        }
    }

    /// The positions of the cache mounts in `mounts`.
    var cachePositions: Set<Int> { Set(mounts.indices.filter { contents[$0 + 1].isCache }) }

    /// Creates the missing mount points; must be called after all mounts have been added.
    func makeStubs(removesParents: Bool) throws {
        let system = ["/proc", "/dev", "/sys"]
        for path in system { try makeStub(path, after: 0, isDirectory: true, removesParents) }
        for (index, mount) in mounts.enumerated() {
            let isFile = mount.type == "bind" && stat.of(mount.source, followingLinks: true)?.isDirectory == false
            try makeStub(mount.destination, after: index, isDirectory: !isFile, removesParents)
        }
    }

    /// Returns the tree that contains a container path after the first `count` mounts, and the path within it.
    ///
    /// Returns nil if the node cannot write to that mount, which leaves the path to the runtime.
    func owner(of path: String, after count: Int? = nil) -> (tree: RootedTree, path: String, isCache: Bool)? {
        let components = Self.components(path)
        let owner = contents.prefix(1 + (count ?? mounts.count)).last { Self.isBelow(components, $0.destination) }
        guard let owner, owner.isWritable, let tree = owner.tree else { return nil }
        return (tree, "/" + components.dropFirst(owner.destination.count).joined(separator: "/"), owner.isCache)
    }

    /// The root file system; nil before `mountRoot`.
    var root: RootedTree? { contents.first?.tree }

    /// The directories that receive what the step writes to its root and its bind mounts.
    var upperDirectories: [String] { works.map(\.upperPath) }

    /// The pending writes of one of these directories; a write-back covers the whole file system.
    var writes: PendingWrites? { works.first?.writes }

    /// Returns the tree of the mount at a destination; nil for mounts without one on the host, such as a tmpfs.
    func tree(at destination: String) -> RootedTree? {
        let components = Self.components(destination)
        return contents.last { $0.destination == components }?.tree
    }

    private func makeStub(_ path: String, after count: Int, isDirectory: Bool, _ removesParents: Bool) throws {
        guard !Self.isSystem(path), let owner = owner(of: path, after: count) else { return }
        try stubs.add(
            owner.path, isDirectory: isDirectory, in: owner.tree, isShared: owner.isCache,
            removesParents: removesParents)
    }

    /// Removes the mount stubs and closes all directories, which would keep their mounts busy.
    private func removeStubs() {
        stubs.remove()
        stubs = MountStubs()
        contents = []
    }

    /// Commits the step's outputs; the results are indexed by output.
    func commit() throws -> [LayerChain?] {
        removeStubs()
        var results: [LayerChain?] = []
        for (index, output) in outputs {
            while results.count <= index { results.append(nil) }
            results[index] = try commit(output)
        }
        outputs = []
        return results
    }

    /// Commits what a failed step wrote; returns a snapshot for each mount, or nil if it has none or the commit fails.
    func commitPartialResults(by mounts: [Pb_Mount]) -> [LayerChain?] {
        removeStubs()
        return mounts.map { mount in
            let place = Self.components(mount.dest)
            let chain = shown[place].flatMap { try? commit($0) }
            shown[place] = chain.map(Output.unchanged)
            return chain
        }
    }

    private func commit(_ output: Output) throws -> LayerChain {
        switch output {
        case .unchanged(let chain): return chain
        case .work(let work):
            if !isInsecure { try Self.endWrites(to: work) }
            works.removeAll { $0 === work }
            return work.chain.appending(try snapshots.commit(work) ?? snapshots.emptyLayer())
        }
    }

    /// Makes sure that nothing can change a snapshot while it is scanned, or after it has become a shared layer.
    ///
    /// The step's processes have exited, but they may have passed descriptors to another step through a socket in a
    /// cache mount. Such a descriptor outlives the unmount.
    private static func endWrites(to work: ActiveSnapshot) throws {
        for _ in 0..<closeChecksMax {
            if try MountTable.makeReadOnly(work.path) { return }
            poll(nil, 0, 10)
        }
        throw OperationError.invalid(
            "a process outside the step has one of the step's files open; close it before the step ends")
    }

    /// The number of checks, 10 ms apart, for which the kernel may take to close the files of killed processes.
    private static let closeChecksMax = 300

    /// Discards uncommitted snapshots and releases the inputs.
    func release() {
        removeStubs()
        for work in works { snapshots.discard(work) }
        for view in views { view.release() }
        works = []
        views = []
    }

    private func prepare(_ mount: Pb_Mount) throws -> ActiveSnapshot {
        let chain = try input(mount)
        let work = try snapshots.prepare(over: chain, chargedTo: .current)
        works.append(work)
        shown[Self.components(mount.dest)] = .work(work)
        if let index = try outputIndex(mount) {
            outputs.append((index, mount.readonly ? .unchanged(chain) : .work(work)))
        }
        return work
    }

    private func addBind(_ mount: Pb_Mount, hasNested: Bool) throws {
        let top: String
        let isView = mount.readonly && !hasNested
        if isView {
            let chain = try input(mount)
            let view = try snapshots.view(of: chain, chargedTo: .current)
            views.append(view)
            shown[Self.components(mount.dest)] = .unchanged(chain)
            if let index = try outputIndex(mount) { outputs.append((index, .unchanged(chain))) }
            top = view.path
        } else {
            top = try prepare(mount).path
        }
        let source = try Self.locate(mount.selector, in: top, wantsDirectory: false)
        if !(isScanner && mount.readonly) {
            try Self.rejectDevices(in: source, of: top, at: mount.dest)
        }
        append(bind(source, at: mount.dest, mount.readonly ? ["ro"] : ["rw"]), content: source, isWritable: !isView)
    }

    /// Throws if `source` shows one of the sockets that replace the device files below `top`/dev on a rootless node.
    private static func rejectDevices(in source: String, of top: String, at destination: String) throws {
        guard UserNamespace.current != nil else { return }
        let (devices, shown) = (
            try RootedTree(top).realPath(of: "/", wantsDirectory: true) + "/dev", components(source)
        )
        let isWhole = source == top || shown == components(devices).dropLast()
        var paths = isWhole ? [devices] : shown.starts(with: components(devices)) ? [source] : []
        while let path = paths.popLast() {
            let type = (stat.of(path, followingLinks: false)?.st_mode ?? 0) & S_IFMT
            if type == S_IFDIR { paths += (DirectoryListing.names(path) ?? []).map { path + "/" + $0 } }
            guard type == S_IFSOCK else { continue }
            throw OperationError.needsRoot(
                "the mount at \(destination) has device files, which a rootless node cannot create; "
                    + "mount a directory without /dev")
        }
    }

    private func addTmpfs(_ mount: Pb_Mount) {
        let size = mount.tmpfsOpt.size
        let options = ["nosuid"] + (mount.readonly ? ["ro"] : []) + (size > 0 ? ["size=\(size)"] : [])
        append(
            .init(destination: mount.dest, type: "tmpfs", source: "tmpfs", options: options))
    }

    private func addSecret(_ mount: Pb_Mount, _ position: Int, _ secrets: Secrets) throws {
        let option = mount.secretOpt
        guard let content = secrets[option.id] else { return }
        let path = "\(bundle)/secret-\(position)"
        try RunDirectory.write(content, to: path)
        guard lchown(path, option.uid, option.gid) == 0, chmod(path, mode_t(option.mode & 0o777)) == 0 else {
            throw SystemError("chown", path, code: errno)
        }
        // No `noexec`: a secret may be a program, and its mode decides whether it can run.
        append(bind(path, at: mount.dest, ["ro", "nosuid", "nodev"]))
    }

    private func addSocket(_ mount: Pb_Mount, _ position: Int) throws {
        let option = mount.sshopt
        let socket = try SSHSocket(
            directory: bundle, name: "ssh-\(position)", options: (option.uid, option.gid, option.mode),
            agentID: option.agentID)
        let destination = mount.dest.isEmpty ? "/run/buildkit/ssh_agent.\(sockets.count)" : mount.dest
        sockets.append(socket)
        append(bind(socket.path, at: destination, ["rw", "nosuid", "nodev", "noexec"]))
    }

    private func append(_ mount: OCIRuntimeSpec.Mount, content: String? = nil, isWritable: Bool = true) {
        mounts.append(mount)
        contents.append(
            Content(
                destination: Self.components(mount.destination), tree: content.flatMap { try? RootedTree($0) },
                isWritable: isWritable))
    }

    private func bind(_ source: String, at destination: String, _ options: [String]) -> OCIRuntimeSpec.Mount {
        .init(destination: destination, type: "bind", source: source, options: ["rbind", "rprivate"] + options)
    }

    private func input(_ mount: Pb_Mount) throws(OperationError) -> LayerChain {
        mount.input < 0 ? .scratch : try inputs.input(mount.input, of: "mount \(mount.dest)")
    }

    /// The maximum number of outputs of an op, which bounds the memory that a request can allocate.
    private static let outputsMax = 1024

    private func outputIndex(_ mount: Pb_Mount) throws(OperationError) -> Int? {
        guard mount.output >= 0 else { return nil }
        guard mount.output < Self.outputsMax else {
            throw .invalid("mount \(mount.dest): output \(mount.output) is above \(Self.outputsMax - 1)")
        }
        return Int(mount.output)
    }

    /// Returns the real path of a selector inside a tree, without letting links escape it.
    static func locate(_ selector: String, in root: String, wantsDirectory: Bool) throws -> String {
        guard !components(selector).isEmpty else { return root }
        let tree = try RootedTree(root)
        guard try tree.resolve(selector).exists else { throw OperationError.notFound(path: selector) }
        return try tree.realPath(of: selector, wantsDirectory: wantsDirectory)
    }

    /// Returns whether a path is the root or below `/proc`, `/dev` or `/sys`, where the runtime creates mount points.
    private static func isSystem(_ path: String) -> Bool {
        guard let first = components(path).first else { return true }
        return ["proc", "dev", "sys"].contains(first) && components(path).count > 1
    }

    static func components(_ path: String) -> [String] {
        GoPath.components(path).filter { $0 != "." }
    }

    /// Whether `path` is strictly below `parent`.
    static func isBelow(_ path: [String], _ parent: [String]) -> Bool {
        path.count > parent.count && path.starts(with: parent)
    }
}

extension Pb_SSHOpt {
    /// The agent's name; `default` when the op names none.
    var agentID: String { id.isEmpty ? "default" : id }
}
