internal import ClusterModel
internal import LLB

/// What a step asks for, before anything is done for it.
extension Pb_ExecOp {
    /// Fails for what this node does not do, or must not do for this build.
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

    /// The same with mounts at absolute places: relative ones are meant from the working directory.
    var withAbsoluteMounts: Pb_ExecOp {
        var op = self
        for index in mounts.indices where !mounts[index].dest.isEmpty {
            let path = mounts[index].dest
            op.mounts[index].dest = Self.cleaned(path.hasPrefix("/") ? path : "\(meta.cwd)/\(path)")
        }
        return op
    }

    /// A path from the root without `.` and `..`; nothing is above the root.
    private static func cleaned(_ path: String) -> String {
        var parts: [Substring] = []
        for part in path.split(separator: "/") where part != "." {
            if part == ".." { _ = parts.popLast() } else { parts.append(part) }
        }
        return "/" + parts.joined(separator: "/")
    }
}
