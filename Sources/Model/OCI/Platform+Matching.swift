extension Platform {
    /// The platforms whose images run on this one, best first.
    ///
    /// Older variants follow newer ones: amd64 `v3` runs `v2` and plain amd64, and arm `v7` runs `v6` and `v5`. The
    /// 32-bit platforms of a 64-bit CPU come last.
    package var runnable: [Platform] {
        switch architecture {
        case "amd64":
            variants(from: Self.number(ofVariant: variant) ?? 1, downTo: 1) + [Platform(os: os, architecture: "386")]
        case "arm64":
            variants(from: Self.number(ofVariant: variant) ?? 8, downTo: 8)
                + Platform(os: os, architecture: "arm", variant: "v8").variants(from: 8, downTo: 5)
        case "arm": variants(from: Self.number(ofVariant: variant) ?? 7, downTo: 5)
        default: [self]
        }
    }

    /// Ranks an image for `other` on this platform: 0 is best, and nil means that it cannot run.
    package func rank(of other: Platform) -> Int? {
        guard runsVersion(of: other), hasFeatures(of: other) else { return nil }
        let normal = Platform(os: other.os, architecture: other.architecture, variant: other.variant)
        return runnable.firstIndex {
            $0.os == normal.os && $0.architecture == normal.architecture && $0.variant == normal.variant
        }
    }

    /// Compares OS versions, which matter only on Windows and only if both sides have one.
    private func runsVersion(of other: Platform) -> Bool {
        guard os == "windows", let own = osVersion.flatMap(WindowsVersion.init), let text = other.osVersion,
            !text.isEmpty
        else { return true }
        return WindowsVersion(text).map(own.runs) ?? false
    }

    /// Returns whether this platform has all OS features of `other`.
    ///
    /// Every Windows has `win32k`.
    private func hasFeatures(of other: Platform) -> Bool {
        let own = osFeatures ?? []
        return (other.osFeatures ?? []).allSatisfy { own.contains($0) || os == "windows" && $0 == "win32k" }
    }

    /// Whether no part contains a delimiter of `description`, which would then be that of another platform too.
    fileprivate var hasUniqueDescription: Bool {
        let (names, details) = ([os, architecture, variant ?? ""], [osVersion ?? ""] + (osFeatures ?? []))
        return !names.contains { $0.utf8.contains(where: "/(".utf8.contains) }
            && !details.contains { $0.utf8.contains(where: "/+".utf8.contains) }
    }

    private func variants(from high: Int, downTo low: Int) -> [Platform] {
        stride(from: high, through: min(low, high), by: -1).map {
            Platform(os: os, architecture: architecture, variant: "v\($0)")
        }
    }

    private static func number(ofVariant variant: String?) -> Int? {
        guard let variant, variant.hasPrefix("v"), let number = Int(variant.dropFirst()), (1...9).contains(number)
        else {
            return nil
        }
        return number
    }
}

extension ImageIndex {
    /// Returns the best manifest for `platform`, ignoring attestations.
    ///
    /// An entry without a platform is the last choice. Among equal matches, the one with the most OS features wins.
    package func manifest(for platform: Platform) -> Descriptor? {
        // Cache keys and proofs name the choice by the platform's description.
        guard platform.hasUniqueDescription else { return nil }
        var best: (rank: Int, features: Int, descriptor: Descriptor)?
        for descriptor in manifests where descriptor.annotations?["vnd.docker.reference.type"] == nil {
            let found: Int? = if let own = descriptor.platform { platform.rank(of: own) } else { Int.max - 1 }
            guard let rank = found else { continue }
            let features = descriptor.platform?.osFeatures?.count ?? 0
            if let best, (best.rank, -best.features) <= (rank, -features) { continue }
            best = (rank, features, descriptor)
        }
        return best?.descriptor
    }

    /// The available platforms, for error messages.
    package var platforms: [Platform] { manifests.compactMap(\.platform).filter { $0.os != "unknown" } }
}
