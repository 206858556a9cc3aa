internal import LLB

// The fields of each message in the order of BuildKit's `solver/pb`, with the names that Go gives them in JSON.

extension GoObject {
    init(_ exec: Pb_ExecOp) {
        self.init()
        add("meta", exec.hasMeta ? GoObject(exec.meta) : nil)
        add("mounts", exec.mounts.map(GoObject.init))
        add("network", exec.network.rawValue)
        add("security", exec.security.rawValue)
        add(
            "secretenv",
            exec.secretenv.map { secret in
                GoObject {
                    $0.add("ID", secret.id)
                    $0.add("name", secret.name)
                    $0.add("optional", secret.optional)
                }
            })
        add(
            "cdiDevices",
            exec.cdiDevices.map { device in
                GoObject {
                    $0.add("name", device.name)
                    $0.add("optional", device.optional)
                }
            })
    }

    init(_ write: (inout GoObject) -> Void) {
        self.init()
        write(&self)
    }

    private init(_ meta: Pb_Meta) {
        self.init()
        add("args", meta.args)
        add("env", meta.env)
        add("cwd", meta.cwd)
        add("user", meta.user)
        add(
            "extraHosts",
            meta.extraHosts.map { host in
                GoObject {
                    $0.add("Host", host.host)
                    $0.add("IP", host.ip)
                }
            })
        add("hostname", meta.hostname)
        add(
            "ulimit",
            meta.ulimit.map { limit in
                GoObject {
                    $0.add("Name", limit.name)
                    $0.add("Soft", limit.soft)
                    $0.add("Hard", limit.hard)
                }
            })
        add("cgroupParent", meta.cgroupParent)
        add("removeMountStubsRecursive", meta.removeMountStubsRecursive)
        add("validExitCodes", list: meta.validExitCodes.map { Array(String($0).utf8) })
    }

    private init(_ mount: Pb_Mount) {
        self.init()
        add("input", mount.input)
        add("selector", mount.selector)
        add("dest", mount.dest)
        add("output", mount.output)
        add("readonly", mount.readonly)
        add("mountType", mount.mountType.rawValue)
        add("TmpfsOpt", mount.hasTmpfsOpt ? GoObject { $0.add("size", mount.tmpfsOpt.size) } : nil)
        let cache = GoObject {
            $0.add("ID", mount.cacheOpt.id)
            $0.add("sharing", mount.cacheOpt.sharing.rawValue)
        }
        add("cacheOpt", mount.hasCacheOpt ? cache : nil)
        let secret = GoObject {
            $0.add("ID", mount.secretOpt.id)
            $0.add("uid", mount.secretOpt.uid)
            $0.add("gid", mount.secretOpt.gid)
            $0.add("mode", mount.secretOpt.mode)
            $0.add("optional", mount.secretOpt.optional)
        }
        add("secretOpt", mount.hasSecretOpt ? secret : nil)
        let agent = GoObject {
            $0.add("ID", mount.sshopt.id)
            $0.add("uid", mount.sshopt.uid)
            $0.add("gid", mount.sshopt.gid)
            $0.add("mode", mount.sshopt.mode)
            $0.add("optional", mount.sshopt.optional)
        }
        add("SSHOpt", mount.hasSshopt ? agent : nil)
        add("resultID", mount.resultID)
        add("contentCache", mount.contentCache.rawValue)
    }

    init(_ copy: Pb_FileActionCopy) {
        self.init()
        add("src", copy.src)
        add("dest", copy.dest)
        add("owner", copy.hasOwner ? GoObject(copy.owner) : nil)
        add("mode", copy.mode)
        add("followSymlink", copy.followSymlink)
        add("dirCopyContents", copy.dirCopyContents)
        add("attemptUnpackDockerCompatibility", copy.attemptUnpackDockerCompatibility)
        add("createDestPath", copy.createDestPath)
        add("allowWildcard", copy.allowWildcard)
        add("allowEmptyWildcard", copy.allowEmptyWildcard)
        add("timestamp", copy.timestamp)
        add("include_patterns", copy.includePatterns)
        add("exclude_patterns", copy.excludePatterns)
        add("alwaysReplaceExistingDestPaths", copy.alwaysReplaceExistingDestPaths)
        add("modeStr", copy.modeStr)
        add("required_paths", copy.requiredPaths)
    }

    init(_ file: Pb_FileActionMkFile) {
        self.init()
        add("path", file.path)
        add("mode", file.mode)
        if !file.data.isEmpty { add("data", raw: Self.base64(file.data)) }
        add("owner", file.hasOwner ? GoObject(file.owner) : nil)
        add("timestamp", file.timestamp)
    }

    init(_ directory: Pb_FileActionMkDir) {
        self.init()
        add("path", directory.path)
        add("mode", directory.mode)
        add("makeParents", directory.makeParents)
        add("owner", directory.hasOwner ? GoObject(directory.owner) : nil)
        add("timestamp", directory.timestamp)
    }

    init(_ removal: Pb_FileActionRm) {
        self.init()
        add("path", removal.path)
        add("allowNotFound", removal.allowNotFound)
        add("allowWildcard", removal.allowWildcard)
    }

    init(_ link: Pb_FileActionSymlink) {
        self.init()
        add("oldpath", link.oldpath)
        add("newpath", link.newpath)
        add("owner", link.hasOwner ? GoObject(link.owner) : nil)
        add("timestamp", link.timestamp)
    }

    private init(_ owner: Pb_ChownOpt) {
        self.init()
        add("user", owner.hasUser ? GoObject(owner.user) : nil)
        add("group", owner.hasGroup ? GoObject(owner.group) : nil)
    }

    private init(_ user: Pb_UserOpt) {
        self.init()
        let inner = GoObject { inner in
            switch user.user {
            case .byName(let name):
                inner.add(
                    "byName",
                    GoObject {
                        $0.add("name", name.name)
                        $0.add("input", name.input)
                    })
            case .byID(let id): inner.add("byId", id)
            case nil: break
            }
        }
        add("User", inner)
    }
}
