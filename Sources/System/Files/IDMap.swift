/// The user or group ids of a user namespace, and the ids outside that they stand for (user_namespaces(7)).
package struct IDMap: Hashable, Sendable {
    /// `count` ids in a row.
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

    /// Ids that Linux has; the next number means "none".
    package static let idsMax = Int(UInt32.max)

    /// In the order of their ids inside.
    package let extents: [Extent]

    package init(_ extents: [Extent]) { self.extents = extents.sorted { $0.inside < $1.inside } }

    /// Reads the lines of `/proc/PID/uid_map`; it leaves out what is not three numbers.
    package init(_ text: String) {
        self.init(
            text.split(separator: "\n").compactMap { line in
                let numbers = line.split(separator: " ").compactMap { UInt32($0) }.map { Int($0) }
                return numbers.count == 3 ? Extent(inside: numbers[0], outside: numbers[1], count: numbers[2]) : nil
            })
    }

    /// How many ids there are from 0 on, without a gap.
    package var count: Int { extents.reduce(0) { $1.inside == $0 ? $0 + $1.count : $0 } }
}
