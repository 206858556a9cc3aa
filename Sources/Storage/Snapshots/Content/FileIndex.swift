/// Maps the key of a file to the unpacked layers that have it.
///
/// It takes about 50 bytes for a file, because paths stay on disk. It has only half of each key, so a place is a
/// candidate until its record has been read.
struct FileIndex {
    struct Place: Equatable {
        let unpacked: UnpackedLayer
        /// The position of the file's record in the layer's index.
        let offset: Int

        static func == (left: Place, right: Place) -> Bool {
            left.unpacked === right.unpacked && left.offset == right.offset
        }
    }

    /// Most files have one place, which needs no array.
    private var first: [UInt64: Place] = [:]
    private var others: [UInt64: [Place]] = [:]

    subscript(key: FileKey) -> [Place] { first[key.half].map { [$0] + others[key.half, default: []] } ?? [] }

    /// Adds a place, unless one is in the same layer: a layer may have a million equal files.
    mutating func insert(_ place: Place, for key: FileKey) {
        guard let known = first[key.half] else { return first[key.half] = place }
        guard known.unpacked !== place.unpacked,
            others[key.half]?.last(where: { $0.unpacked === place.unpacked }) == nil
        else { return }
        others[key.half, default: []].append(place)
    }

    mutating func remove(_ place: Place, for key: FileKey) { remove(key.half) { $0 == place } }

    /// Replaces the place that a file has in `source`.
    mutating func move(_ key: FileKey, from source: UnpackedLayer, to place: Place) {
        insert(place, for: key)
        remove(key.half) { $0.unpacked === source }
    }

    /// Searches the whole index, for a layer whose records are lost.
    mutating func removeAll(in unpacked: UnpackedLayer) {
        for half in first.keys { remove(half) { $0.unpacked === unpacked } }
    }

    private mutating func remove(_ half: UInt64, where matches: (Place) -> Bool) {
        var rest = others.removeValue(forKey: half) ?? []
        rest.removeAll(where: matches)
        if first[half].map(matches) == true { first[half] = rest.popLast() }
        if !rest.isEmpty { others[half] = rest }
        // A dictionary keeps its largest capacity.
        if first.isEmpty { self = FileIndex() }
    }
}
