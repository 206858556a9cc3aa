internal import GoFormats

/// The operating system and CPU architecture of an image (OCI image-index spec, `platform`).
package struct Platform: Hashable, Sendable, Codable {
    package var os: String
    package var architecture: String
    package var variant: String?
    package var osVersion: String?
    package var osFeatures: [String]?

    private enum CodingKeys: String, CodingKey {
        case os, architecture, variant
        case osVersion = "os.version"
        case osFeatures = "os.features"
    }

    /// Creates a normalized platform: `arm64/v8` has no variant, and `arm` without a variant is `v7`.
    package init(os: String, architecture: String, variant: String? = nil) {
        self.os = os.lowercased()
        let variant = variant == "" ? nil : variant?.lowercased()
        let normal = Self.normalize(architecture: architecture.lowercased(), variant: variant)
        self.architecture = normal.architecture
        self.variant = normal.variant
    }

    /// Parses `os[(version)]/arch[/variant]`, or a single OS or architecture, like `docker build --platform`.
    package init?(_ text: String) {
        if let open = text.firstIndex(of: "("), let close = text.firstIndex(of: ")"), open < close {
            // The version may include features, as in `10.0.1+win32k`.
            let inner = text[text.index(after: open)..<close].split(separator: "+", omittingEmptySubsequences: false)
            let isName = inner.allSatisfy { $0.isAlphanumeric(or: "._-") }
            guard isName, text[text.index(after: close)...].hasPrefix("/") else { return nil }
            self.init(String(text[..<open] + text[text.index(after: close)...]))
            osVersion = inner.first.flatMap { $0.isEmpty ? nil : String($0) }
            osFeatures = inner.count > 1 ? inner.dropFirst().map(String.init) : nil
            return
        }
        let parts = text.split(separator: "/", omittingEmptySubsequences: false).map(String.init)
        guard !parts.contains(""), (1...3).contains(parts.count) else { return nil }
        if parts.count == 1 {
            let host = Self.host
            guard !Self.systems.contains(parts[0].lowercased()) else {
                self.init(os: parts[0], architecture: host.architecture, variant: host.variant)
                return
            }
            self.init(os: "linux", architecture: parts[0])
            guard Self.architectures.contains(architecture) else { return nil }
        } else {
            self.init(os: parts[0], architecture: parts[1], variant: parts.count == 3 ? parts[2] : nil)
        }
    }

    /// The operating systems and architectures that are recognized without a slash.
    private static let systems: Set<String> = [
        "aix", "android", "darwin", "dragonfly", "freebsd", "illumos", "linux", "netbsd", "openbsd", "plan9", "solaris",
        "windows",
    ]
    private static let architectures: Set<String> = [
        "386", "amd64", "arm", "arm64", "loong64", "mips", "mipsle", "mips64", "mips64le", "ppc64", "ppc64le",
        "riscv64",
        "s390x", "sparc64", "wasm",
    ]

    /// The platform that this program was compiled for.
    package static var host: Platform {
        #if arch(arm64)
        Platform(os: "linux", architecture: "arm64")
        #else
        Platform(os: "linux", architecture: "amd64")
        #endif
    }

    private static func normalize(architecture: String, variant: String?) -> (architecture: String, variant: String?) {
        switch (architecture, variant) {
        case ("x86_64", let variant), ("x86-64", let variant): ("amd64", variant == "v1" ? nil : variant)
        case ("amd64", "v1"): ("amd64", nil)
        case ("aarch64", let variant), ("arm64", let variant):
            ("arm64", variant == "8" || variant == "v8" ? nil : variant)
        case ("armhf", _): ("arm", "v7")
        case ("armel", _): ("arm", "v6")
        case ("arm", nil), ("arm", "7"): ("arm", "v7")
        case ("i386", _), ("i486", _), ("i586", _), ("i686", _): ("386", nil)
        default: (architecture, variant)
        }
    }
}

extension Platform: CustomStringConvertible {
    /// `os[(version)]/arch[/variant]`, which BuildKit uses as the platform ID of a result.
    package var description: String {
        let details = ([osVersion ?? ""] + (osFeatures ?? [])).joined(separator: "+")
        return [os + (details.isEmpty ? "" : "(\(details))"), architecture, variant].compactMap(\.self)
            .joined(separator: "/")
    }
}
