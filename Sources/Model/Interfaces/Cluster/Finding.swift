/// The result of one check of `peerbuild doctor`.
package struct Finding: Sendable, Hashable, Codable {
    /// The subject of a check; the raw values are part of the command's JSON output.
    package enum Check: String, Sendable, Codable, CaseIterable {
        case configuration, node, overlayfs, disk, cgroups, runtime, firewall, dns, certificates, key, ports, mtu, clock
        case bucket
    }

    /// The result of a check.
    package enum Status: String, Sendable, Codable {
        case ok
        /// Builds work, but some may fail now or soon.
        case warning
        case error
    }

    /// The name of the node; empty for the client.
    package var node = ""
    package var check: Check
    package var status: Status
    /// The observation.
    package var message: String
    /// The advice; empty for `ok`.
    package var remedy: String

    package init(_ status: Status, _ check: Check, _ message: String, remedy: String = "") {
        self.status = status
        self.check = check
        self.message = message
        self.remedy = remedy
    }

    /// Creates a finding from an error message of the form `problem; advice`.
    package init(_ status: Status, _ check: Check, describing text: String, separator: String = "; ") {
        let parts = text.split(separator: separator, maxSplits: 1).map(String.init)
        self.init(status, check, parts.first ?? "", remedy: parts.dropFirst().first ?? "")
    }

    /// Returns the finding for the node with that name.
    package func at(_ name: String) -> Finding {
        var copy = self
        copy.node = name
        return copy
    }
}
