/// The part of a Windows version that decides which images run: `10.0.20348` of `10.0.20348.1006`.
struct WindowsVersion: Hashable, Sendable {
    var major: UInt8
    var minor: UInt8
    var build: UInt16

    /// The long-term releases whose images later ones run, oldest first: Windows Server 2022 and 2025.
    private static let stableBuilds: [UInt16] = [20_348, 26_100]

    /// Reads at least three numbers between points; nil for other texts.
    init?(_ text: String) {
        let parts = text.split(separator: ".", omittingEmptySubsequences: false)
        guard parts.count >= 3, let major = UInt8(parts[0]), let minor = UInt8(parts[1]), let build = UInt16(parts[2])
        else { return nil }
        self.major = major
        self.minor = minor
        self.build = build
    }

    /// Whether a system of this version runs an image of the other one.
    ///
    /// Until Server 2022 that takes the same build; later ones run all since the long-term release before them.
    func runs(_ image: WindowsVersion) -> Bool {
        guard (major, minor) == (image.major, image.minor) else { return false }
        let first = Self.stableBuilds[0]
        guard build >= first else { return build == image.build }
        let oldest = Self.stableBuilds.last { $0 < build } ?? first
        return (oldest...build).contains(image.build)
    }
}
