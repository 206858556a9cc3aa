package import ClusterModel
internal import ContentStore
internal import Exporters
internal import Files
internal import Glibc
internal import ImageSource
internal import Interfaces
internal import Registry
internal import Snapshots
internal import Solver
internal import Tasks
internal import Worker

/// Classifies errors by their cause.
///
/// Errors in the build or its definition are caused by the work, and full or failing disks by the node. All other
/// causes are unknown, and the step is retried once on another node.
extension FailureCause {
    /// Classifies an error; unrecognized errors have an unknown cause.
    package init(of error: any Error) {
        switch error {
        case let failure as VertexFailure: self = failure.cause
        case is any ClientCausedError, is DiskShareError, ContentStoreError.shareExceeded: self = .work
        case let error as OperationError: self = Self.of(error)
        case let error as SnapshotError: self = Self.of(error)
        case let error as SystemError: self = Self.of(error)
        case ContentStoreError.diskFull: self = .node(.disk)
        case ContentStoreError.system(_, _, let code): self = Self.ofDisk(code)
        case let error as RegistryError: self = error.isTransient || error.kind == .tls ? .unknown : .work
        case ExportError.file, ExportError.missingBlob: self = .unknown
        case ImageError.unresolved, ImageError.missing: self = .unknown
        case is ImageError, is ExportError, is HTTPSourceError: self = .work
        default: self = .unknown
        }
    }

    private static func of(_ error: OperationError) -> FailureCause {
        switch error {
        case .exit, .notFound, .secretNotFound, .sshAgentNotFound, .userNotFound, .groupNotFound, .entitlementMissing,
            .invalid, .unsupported:
            .work
        case .limitExceeded(.disk(let limit), _, _): limit.isReducedByFullDisk ? .node(.disk) : .work
        case .limitExceeded: .work
        case .diskFull: .node(.disk)
        case .runtimeMissing: .node(.runtime)
        case .deviceMissing: .node(.device)
        case .needsRoot: .node(.privileges)
        case .notStarted, .platformUnsupported, .noNetwork: .unknown
        // An operation's mounts can cause these too, so the probe of the runtime decides.
        case .system(let error) where error.code == EROFS || error.code == EIO: .unknown
        case .system(let error): isOfPaths(error.code) ? .work : of(error)
        }
    }

    private static func of(_ error: SnapshotError) -> FailureCause {
        switch error {
        case .diskFull: .node(.disk)
        case .system(let call, _, let code): of(SystemError(call, code: code))
        case .tooManyLayers, .unsupported, .cancelled: .work
        case .unknownLayer, .layerInUse, .corruptLayer, .manifest: .unknown
        }
    }

    private static func of(_ error: SystemError) -> FailureCause {
        error.rootlessLimitation == nil ? ofDisk(error.code) : .node(.privileges)
    }

    private static func ofDisk(_ code: Int32) -> FailureCause {
        [ENOSPC, EDQUOT, EROFS, EIO].contains(code) ? .node(.disk) : .unknown
    }

    /// Whether an error is caused by the paths in an operation's inputs, and so would occur on every node.
    private static func isOfPaths(_ code: Int32) -> Bool {
        [ENOENT, ENOTDIR, EISDIR, EEXIST, ENOTEMPTY, ELOOP, ENAMETOOLONG].contains(code)
    }
}
