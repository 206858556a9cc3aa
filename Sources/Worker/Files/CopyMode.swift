internal import Glibc

/// The permission bits of copied entries.
enum CopyMode: Equatable {
    /// The bits of the source.
    case keep
    case bits(UInt32)
    /// Symbolic changes as chmod(1) takes them, such as `u=rwX,go-w`.
    case symbolic([Change])

    struct Change: Equatable {
        /// The mask of the affected classes: a combination of 0o700, 0o070 and 0o007.
        var classes: UInt32
        var operation: Character
        var permissions: String
    }

    /// Parses a symbolic mode.
    init(symbolic text: String) throws(OperationError) {
        var changes: [Change] = []
        for clause in text.split(separator: ",", omittingEmptySubsequences: false) {
            let who = clause.prefix { "ugoa".contains($0) }
            var rest = clause.dropFirst(who.count)
            guard let first = rest.first, "+-=".contains(first) else { throw Self.malformed(text) }
            while let operation = rest.popFirst() {
                let permissions = rest.prefix { !"+-=".contains($0) }
                guard permissions.allSatisfy({ "rwxXstugo".contains($0) }) else { throw Self.malformed(text) }
                rest = rest.dropFirst(permissions.count)
                changes.append(
                    Change(classes: Self.classes(who), operation: operation, permissions: String(permissions)))
            }
        }
        self = .symbolic(changes)
    }

    /// Returns the permission bits for an entry whose source has `mode`.
    func apply(to mode: UInt32, isDirectory: Bool) -> UInt32 {
        switch self {
        case .keep: mode & 0o7777
        case .bits(let bits): bits & 0o7777
        case .symbolic(let changes):
            changes.reduce(mode & 0o7777) { Self.apply($1, to: $0, executes: isDirectory || mode & 0o111 != 0) }
        }
    }

    /// Applies one clause; `executes` enables `X`, for directories and files that were already executable.
    private static func apply(_ change: Change, to mode: UInt32, executes: Bool) -> UInt32 {
        let special: UInt32 = (change.classes & 0o700 != 0 ? 0o4000 : 0) | (change.classes & 0o070 != 0 ? 0o2000 : 0)
        var bits: UInt32 = 0
        for permission in change.permissions {
            switch permission {
            case "r": bits |= 0o444 & change.classes
            case "w": bits |= 0o222 & change.classes
            case "x": bits |= 0o111 & change.classes
            case "X" where executes: bits |= 0o111 & change.classes
            case "s": bits |= special
            case "t": bits |= change.classes & 0o770 != 0 ? 0o1000 : 0
            // Copy the permissions of another class.
            case "u": bits |= (mode >> 6 & 7) * 0o111 & change.classes
            case "g": bits |= (mode >> 3 & 7) * 0o111 & change.classes
            case "o": bits |= (mode & 7) * 0o111 & change.classes
            default: continue
            }
        }
        switch change.operation {
        case "+": return mode | bits
        case "-": return mode & ~bits
        default: return mode & ~(change.classes | special) | bits
        }
    }

    private static func classes(_ who: Substring) -> UInt32 {
        guard !who.isEmpty, !who.contains("a") else { return 0o777 }
        return (who.contains("u") ? 0o700 : 0) | (who.contains("g") ? 0o070 : 0) | (who.contains("o") ? 0o007 : 0)
    }

    private static func malformed(_ text: String) -> OperationError {
        .invalid("invalid mode \"\(text)\": expected clauses such as u=rwX,go-w")
    }
}
