package import OCI

extension Platform {
    /// Converts the platform of an op or request.
    package init(_ message: Pb_Platform) {
        self.init(os: message.os, architecture: message.architecture, variant: message.variant)
        osVersion = message.osversion.isEmpty ? nil : message.osversion
        osFeatures = message.osfeatures.isEmpty ? nil : message.osfeatures
    }
}
