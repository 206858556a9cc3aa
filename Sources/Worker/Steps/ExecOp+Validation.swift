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
    /// Whether a process that exits with this code has succeeded.
    func accepts(exitCode: Int32) -> Bool { validExitCodes.isEmpty ? exitCode == 0 : validExitCodes.contains(exitCode) }
}
