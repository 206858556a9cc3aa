/// The mapping of a user namespace's user or group IDs to IDs outside it (user_namespaces(7)).
package struct IDMap: Hashable, Sendable {
    /// A range of `count` consecutive IDs.
    package struct Extent: Hashable, Sendable {
        package var inside: Int
        package var outside: Int
        package var count: Int

        package init(inside: Int, outside: Int, count: Int) {
            self.inside = inside
            self.outside = outside
            self.count = count
        }
    }

    /// The number of IDs on Linux; the next value means "no ID".
    package static let idsMax = Int(UInt32.max)

    /// Sorted by the IDs inside the namespace.
    package let extents: [Extent]

    package init(_ extents: [Extent]) { self.extents = extents.sorted { $0.inside < $1.inside } }

    /// Parses `/proc/PID/uid_map`, ignoring lines that are not three numbers.
    package init(_ text: String) {
        self.init(
            text.split(separator: "\n").compactMap { line in
                let numbers = line.split(separator: " ").compactMap { UInt32($0) }.map { Int($0) }
                return numbers.count == 3 ? Extent(inside: numbers[0], outside: numbers[1], count: numbers[2]) : nil
            })
    }

    /// The number of contiguous IDs starting at 0.
    package var count: Int { extents.reduce(0) { $1.inside == $0 ? $0 + $1.count : $0 } }
}
