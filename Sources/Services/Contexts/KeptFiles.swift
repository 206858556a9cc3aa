internal import Interfaces
internal import OCI
internal import Synchronization
internal import Transfer

/// Decides which files of a cached directory one sync may keep although the client does not send them.
final class KeptFiles: Sendable {
    /// The evidence that a file with unchanged metadata has the client's content.
    enum Evidence {
        /// The client lists its digest.
        case digest
        /// The last sync of the same source, at any node, ended with this very file. BuildKit has one directory per
        /// source, and so compares with that sync; an older one would hide a change that BuildKit finds.
        case lastSync(LayerManifest?)
    }

    private let baseline: LayerManifest?
    private let evidence: Evidence
    private let kept = Mutex<[[UInt8]]>([])

    /// `baseline` is the layer that the directory was last imported as; without one, nothing is kept.
    init(of baseline: LayerManifest?, by evidence: Evidence) {
        self.baseline = baseline
        self.evidence = evidence
    }

    /// The files that `keeps` has accepted.
    var paths: [[UInt8]] { kept.withLock { $0 } }

    /// Returns whether a file whose metadata on disk equals the client's stays.
    func keeps(_ file: ListedFile) -> Bool {
        let path = Array(file.path.utf8)
        // After a failed sync, the directory has files that the baseline does not describe.
        guard let entry = baseline?.entry(at: path), case .file(file.size, let content) = entry.kind,
            entry.modified.nanosecondsSince1970 == file.modified
        else { return false }
        let isProved =
            switch evidence {
            case .digest: file.digest == content.digest
            case .lastSync(let last): last?.entry(at: path) == entry
            }
        if isProved { kept.withLock { $0.append(path) } }
        return isProved
    }

    /// Returns the kept files whose content in the directory's new layer is not that of the baseline.
    func suspects(in new: LayerManifest) -> [[UInt8]] {
        paths.filter { path in
            var file = new.entry(at: path)
            if case .hardlink(let target) = file?.kind { file = new.entry(at: target) }
            return file?.kind != baseline?.entry(at: path)?.kind
        }
    }
}
