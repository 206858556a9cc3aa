/// The result of one check of `peerbuild doctor`.
package struct Finding: Sendable, Hashable, Codable {
    /// What is checked; the raw values are part of the command's JSON output.
    package enum Check: String, Sendable, Codable, CaseIterable {
        case configuration, node, overlayfs, disk, cgroups, runtime, firewall, dns, certificates, key, ports, mtu, clock
    }

    /// How a check ended.
    package enum Status: String, Sendable, Codable {
        case ok
        /// Builds work, but some may not, or not for long.
        case warning
        case error
    }

    /// The name of the node that it is about; empty for the client.
    package var node = ""
    /// What was checked.
    package var check: Check
    /// How the check ended.
    package var status: Status
    /// What was observed.
    package var message: String
    /// What to do; empty for `ok`.
    package var remedy: String

    /// A finding about no particular node yet.
    package init(_ status: Status, _ check: Check, _ message: String, remedy: String = "") {
        (self.status, self.check, self.message, self.remedy) = (status, check, message, remedy)
    }

    /// A finding from a text in the form of this program's errors: `what happened; what to do`.
    package init(_ status: Status, _ check: Check, describing text: String, separator: String = "; ") {
        let parts = text.split(separator: separator, maxSplits: 1).map(String.init)
        self.init(status, check, parts.first ?? "", remedy: parts.dropFirst().first ?? "")
    }

    /// The same finding about the node with that name.
    package func at(_ name: String) -> Finding {
        var copy = self
        copy.node = name
        return copy
    }
}
