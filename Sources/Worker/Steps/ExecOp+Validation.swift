internal import ClusterModel
internal import GoFormats
internal import LLB

/// Validation and normalization of an exec op before it runs.
extension Pb_ExecOp {
    /// Throws if the op is invalid or needs an entitlement that the build lacks.
    func check(entitlements: Set<Entitlement>) throws(OperationError) {
        guard !meta.args.isEmpty else { throw .invalid("an exec op needs at least one argument") }
        switch network {
        case .host where !entitlements.contains(.networkHost): throw .entitlementMissing(.networkHost)
        case .unset, .host, .none: break
        case .UNRECOGNIZED(let mode): throw .invalid("invalid network mode \(mode): expected 0, 1 or 2")
        }
        switch security {
        case .insecure where !entitlements.contains(.securityInsecure): throw .entitlementMissing(.securityInsecure)
        case .sandbox, .insecure: break
        case .UNRECOGNIZED(let mode): throw .invalid("invalid security mode \(mode): expected 0 or 1")
        }
        // The runtime would end such a path at the zero byte, and use another one than the node has checked.
        if let path = (mounts.map(\.dest) + [meta.cwd]).first(where: { $0.utf8.contains(0) }) {
            throw .invalid("the path \(path.debugDescription) has a zero byte")
        }
        for mount in mounts {
            if case .UNRECOGNIZED(let sharing) = mount.cacheOpt.sharing {
                throw .invalid("mount \(mount.dest): invalid cache sharing \(sharing): expected 0, 1 or 2")
            }
        }
    }

    /// The op with normalized, absolute mount destinations; relative ones are resolved against the working directory.
    var withAbsoluteMounts: Pb_ExecOp {
        var op = self
        for index in mounts.indices where !mounts[index].dest.isEmpty {
            op.mounts[index].dest = GoPath.resolve(mounts[index].dest, in: "/" + meta.cwd)
        }
        return op
    }
}

extension Pb_Meta {
    /// Throws if a limit would let an untrusted process run before the node's threads, regardless of CPU weights.
    func checkUntrustedLimits() throws(OperationError) {
        guard ulimit.contains(where: { $0.name.uppercased().utf8.starts(with: "RTPRIO".utf8) && $0.hard != 0 }) else {
            return
        }
        throw .invalid("an untrusted scope cannot raise the ulimit rtprio; remove it")
    }

    /// Whether a process that exits with this code has succeeded.
    func accepts(exitCode: Int32) -> Bool { validExitCodes.isEmpty ? exitCode == 0 : validExitCodes.contains(exitCode) }
}
