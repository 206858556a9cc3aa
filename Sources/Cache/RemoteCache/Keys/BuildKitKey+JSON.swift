internal import FoundationEssentials
internal import GoFormats
internal import LLB
internal import OCI

// BuildKit's cache keys are digests of the JSON that Go writes for the messages of `solver/pb`. The names and the order
// of the members must match Go's exactly. A message that is present is written even if all its fields are zero.

extension JSONValue {
    init(_ exec: Pb_ExecOp) {
        self.init(omittingEmpty: [
            "meta": exec.hasMeta ? JSONValue(exec.meta) : nil, "mounts": exec.mounts.map { JSONValue($0) },
            "network": exec.network.rawValue, "security": exec.security.rawValue,
            "secretenv": exec.secretenv.map {
                JSONValue(omittingEmpty: ["ID": $0.id, "name": $0.name, "optional": $0.optional])
            },
            "cdiDevices": exec.cdiDevices.map { JSONValue(omittingEmpty: ["name": $0.name, "optional": $0.optional]) },
        ])
    }

    private init(_ meta: Pb_Meta) {
        self.init(omittingEmpty: [
            "args": meta.args, "env": meta.env, "cwd": meta.cwd, "user": meta.user,
            "extraHosts": meta.extraHosts.map { JSONValue(omittingEmpty: ["Host": $0.host, "IP": $0.ip]) },
            "hostname": meta.hostname,
            "ulimit": meta.ulimit.map {
                JSONValue(omittingEmpty: ["Name": $0.name, "Soft": $0.soft, "Hard": $0.hard])
            },
            "cgroupParent": meta.cgroupParent, "removeMountStubsRecursive": meta.removeMountStubsRecursive,
            "validExitCodes": meta.validExitCodes,
        ])
    }

    private init(_ mount: Pb_Mount) {
        let tmpfs = JSONValue(omittingEmpty: ["size": mount.tmpfsOpt.size])
        let cache = JSONValue(omittingEmpty: ["ID": mount.cacheOpt.id, "sharing": mount.cacheOpt.sharing.rawValue])
        let secret = JSONValue(omittingEmpty: [
            "ID": mount.secretOpt.id, "uid": mount.secretOpt.uid, "gid": mount.secretOpt.gid,
            "mode": mount.secretOpt.mode, "optional": mount.secretOpt.optional,
        ])
        let agent = JSONValue(omittingEmpty: [
            "ID": mount.sshopt.id, "uid": mount.sshopt.uid, "gid": mount.sshopt.gid, "mode": mount.sshopt.mode,
            "optional": mount.sshopt.optional,
        ])
        self.init(omittingEmpty: [
            "input": mount.input, "selector": mount.selector, "dest": mount.dest, "output": mount.output,
            "readonly": mount.readonly, "mountType": mount.mountType.rawValue,
            "TmpfsOpt": mount.hasTmpfsOpt ? tmpfs : nil, "cacheOpt": mount.hasCacheOpt ? cache : nil,
            "secretOpt": mount.hasSecretOpt ? secret : nil, "SSHOpt": mount.hasSshopt ? agent : nil,
            "resultID": mount.resultID, "contentCache": mount.contentCache.rawValue,
        ])
    }

    init(_ copy: Pb_FileActionCopy) {
        self.init(omittingEmpty: [
            "src": copy.src, "dest": copy.dest, "owner": copy.hasOwner ? JSONValue(copy.owner) : nil, "mode": copy.mode,
            "followSymlink": copy.followSymlink, "dirCopyContents": copy.dirCopyContents,
            "attemptUnpackDockerCompatibility": copy.attemptUnpackDockerCompatibility,
            "createDestPath": copy.createDestPath, "allowWildcard": copy.allowWildcard,
            "allowEmptyWildcard": copy.allowEmptyWildcard, "timestamp": copy.timestamp,
            "include_patterns": copy.includePatterns, "exclude_patterns": copy.excludePatterns,
            "alwaysReplaceExistingDestPaths": copy.alwaysReplaceExistingDestPaths, "modeStr": copy.modeStr,
            "required_paths": copy.requiredPaths,
        ])
    }

    init(_ file: Pb_FileActionMkFile) {
        self.init(omittingEmpty: [
            "path": file.path, "mode": file.mode, "data": file.data.base64EncodedString(),
            "owner": file.hasOwner ? JSONValue(file.owner) : nil, "timestamp": file.timestamp,
        ])
    }

    init(_ directory: Pb_FileActionMkDir) {
        self.init(omittingEmpty: [
            "path": directory.path, "mode": directory.mode, "makeParents": directory.makeParents,
            "owner": directory.hasOwner ? JSONValue(directory.owner) : nil, "timestamp": directory.timestamp,
        ])
    }

    init(_ removal: Pb_FileActionRm) {
        self.init(omittingEmpty: [
            "path": removal.path, "allowNotFound": removal.allowNotFound, "allowWildcard": removal.allowWildcard,
        ])
    }

    init(_ link: Pb_FileActionSymlink) {
        self.init(omittingEmpty: [
            "oldpath": link.oldpath, "newpath": link.newpath, "owner": link.hasOwner ? JSONValue(link.owner) : nil,
            "timestamp": link.timestamp,
        ])
    }

    private init(_ owner: Pb_ChownOpt) {
        self.init([
            "user": owner.hasUser ? JSONValue(owner.user) : nil, "group": owner.hasGroup ? JSONValue(owner.group) : nil,
        ])
    }

    private init(_ user: Pb_UserOpt) {
        let choice =
            switch user.user {
            case .byName(let name):
                JSONValue(["byName": JSONValue(omittingEmpty: ["name": name.name, "input": name.input])])
            case .byID(let id): JSONValue(omittingEmpty: ["byId": id])
            case nil: JSONValue([:])
            }
        self.init(["User": choice])
    }

    /// The platform's members of a key.
    ///
    /// `OS` and `Arch` are written even if they are empty.
    init(keyOf platform: Platform) {
        self =
            JSONValue(["OS": platform.os, "Arch": platform.architecture])
            + JSONValue(omittingEmpty: [
                "Variant": platform.variant, "OSVersion": platform.osVersion, "OSFeatures": platform.osFeatures,
            ])
    }
}
