internal import Files
internal import Transfer

extension LayerEntry {
    /// Whether the entry is below `/dev`, which a mount hides from steps.
    var isBelowDev: Bool { path.starts(with: "dev/".utf8) }

    /// Whether this node unpacks the entry as a socket, because it is a device file that a rootless node cannot create.
    ///
    /// Images keep the device, because they are made from manifests. No layer has a real socket, so `StepMounts` can
    /// recognize these where a mount would show them.
    var isUnpackedAsSocket: Bool {
        switch kind {
        case .characterDevice, .blockDevice: UserNamespace.current != nil && isBelowDev
        default: false
        }
    }
}
