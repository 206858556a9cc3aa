internal import Archive
internal import Transfer

extension TarEntry {
    /// A layer's entry as the member called `name`; a whiteout is an empty file.
    init(_ entry: LayerEntry, name: [UInt8]) {
        self.init(name: name, kind: .file)
        mode = entry.mode
        (uid, gid) = (entry.uid, entry.gid)
        modified = entry.modified
        attributes = entry.attributes
        switch entry.kind {
        case .directory: kind = .directory
        case .file(let bytes, _): size = bytes
        case .hardlink(let target): (kind, linkName) = (.hardlink, target)
        case .symlink(let target): (kind, linkName) = (.symlink, target)
        case .characterDevice(let major, let minor):
            kind = .characterDevice
            (self.major, self.minor) = (major, minor)
        case .blockDevice(let major, let minor):
            kind = .blockDevice
            (self.major, self.minor) = (major, minor)
        case .fifo: kind = .fifo
        case .whiteout: break
        }
    }
}
