internal import Files
internal import Glibc
package import OCI
package import Transfer

/// An error while creating, reading or moving a layer or snapshot.
package enum SnapshotError: Error, CustomStringConvertible {
    case unknownLayer(Digest)
    case layerInUse(Digest)
    case tooManyLayers(Int)
    case diskFull(path: String)
    /// A system call failed, with its `errno`.
    case system(call: String, path: String, code: Int32)
    case corruptLayer(Digest, String)
    /// A file that an archive or layer cannot store.
    case unsupported(path: String, String)
    case cancelled
    case manifest(ManifestError)

    package var description: String {
        switch self {
        case .unknownLayer(let id): "layer \(id) is not on this node"
        case .layerInUse(let id):
            "layer \(id) is in use by a running step or a transfer; try again when that has finished"
        case .tooManyLayers(let count):
            "a snapshot of \(count) layers: overlayfs supports at most \(SnapshotStore.layersMax)"
        case .diskFull(let path): "no space left on the file system of \(path); free disk space or move --root"
        case .system(let call, let path, let code):
            "\(call) \(path): \(SystemError(call, code: code).rootlessLimitation ?? String(cString: strerror(code)))"
        case .corruptLayer(let id, let why): "layer \(id) on disk is damaged: \(why)"
        case .unsupported(let path, let why): "\(path): \(why)"
        case .cancelled: "the operation was cancelled"
        case .manifest(let error): error.description
        }
    }

    /// Converts a system error, and recognises a full disk.
    init(_ error: SystemError) {
        self =
            error.isDiskFull
            ? .diskFull(path: error.path) : .system(call: error.call, path: error.path, code: error.code)
    }

    /// Evaluates `call` and converts its error.
    static func converting<Value>(_ call: @autoclosure () throws(SystemError) -> Value) throws(SnapshotError) -> Value {
        do { return try call() } catch { throw SnapshotError(error) }
    }

    /// Creates the error for an `errno` value.
    static func failed(_ call: String, _ path: String, code: Int32) -> SnapshotError {
        SnapshotError(SystemError(call, path, code: code))
    }

    /// Creates the error for the current `errno`.
    static func last(_ call: String, _ path: String) -> SnapshotError { failed(call, path, code: errno) }
}
