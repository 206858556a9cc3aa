internal import ClusterModel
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
            let path = mounts[index].dest
            op.mounts[index].dest = Self.cleaned(path.hasPrefix("/") ? path : "\(meta.cwd)/\(path)")
        }
        return op
    }

    /// Returns an absolute path without `.` and `..`, where `..` stops at the root.
    private static func cleaned(_ path: String) -> String {
        var parts: [Substring] = []
        for part in path.split(separator: "/") where part != "." {
            if part == ".." { _ = parts.popLast() } else { parts.append(part) }
        }
        return "/" + parts.joined(separator: "/")
    }
}
