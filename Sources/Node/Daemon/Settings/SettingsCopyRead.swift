internal import ClusterModel

/// Records that a member has read the bucket, and has found no copy of the settings there.
struct SettingsCopyRead: ReplicatedEntry {
    static let mapName: String = "settings-copy-read"

    var key: Bool { true }
    var encoded: [UInt8] { [1] }

    init() {}

    init(decoding bytes: [UInt8]) throws {
        guard bytes == encoded else { throw CodecError.invalid(field: "format") }
    }

    func supersedes(_ other: Self) -> Bool { false }
}
