/// The part of a Windows version that determines image compatibility: `10.0.20348` of `10.0.20348.1006`.
struct WindowsVersion: Hashable, Sendable {
    var major: UInt8
    var minor: UInt8
    var build: UInt16

    /// The long-term releases whose images run on later releases, oldest first: Windows Server 2022 and 2025.
    private static let stableBuilds: [UInt16] = [20_348, 26_100]

    /// Parses at least three dot-separated numbers.
    ///
    /// Returns nil for other text.
    init?(_ text: String) {
        let parts = text.split(separator: ".", omittingEmptySubsequences: false)
        guard parts.count >= 3, let major = UInt8(parts[0]), let minor = UInt8(parts[1]), let build = UInt16(parts[2])
        else { return nil }
        self.major = major
        self.minor = minor
        self.build = build
    }

    /// Returns whether a host of this version can run an image of the other version.
    ///
    /// Before Server 2022 the builds must be equal. Later hosts run all builds since the preceding long-term release.
    func runs(_ image: WindowsVersion) -> Bool {
        guard (major, minor) == (image.major, image.minor) else { return false }
        let first = Self.stableBuilds[0]
        guard build >= first else { return build == image.build }
        let oldest = Self.stableBuilds.last { $0 < build } ?? first
        return (oldest...build).contains(image.build)
    }
}
