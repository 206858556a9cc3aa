internal import ClusterModel
internal import DashboardModel
internal import History
internal import Interfaces

/// The decoders of what nodes tell each other about their builds.
extension FuzzTargets {
    static func builds() -> [FuzzTarget] {
        let plain = HistoryEntry(reference: "b", created: 1, document: [1, 2, 3])
        var scoped = plain
        scoped.scope = CacheScope("shop/main") ?? .root
        let lines = Array("b/a\t{}\n@shop/main b/b\t{}\n@shop b/c\t\n".utf8)
        return [
            .codec(
                "history entry", corpus: [plain.encoded(), scoped.encoded()],
                decode: { try HistoryEntry(decoding: $0) }, encode: { $0.encoded() }),
            FuzzTarget(name: "dashboard lines", corpus: [lines]) { bytes in
                var table = ItemTable(number: 1)
                table.merge(bytes[...], bytesAvailable: ItemTable.bytesMax)
                let shown = table.changes(since: nil)?.lines(for: .unrestricted) ?? []
                if shown.contains(where: { $0.first == UInt8(ascii: "@") }) { return .failed("a line starts with @") }
                return shown.isEmpty ? .refused : .decoded
            },
        ]
    }
}
