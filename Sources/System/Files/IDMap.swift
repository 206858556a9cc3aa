/// The user or group ids of a user namespace, and the ids outside that they stand for (user_namespaces(7)).
package struct IDMap: Hashable, Sendable, CustomStringConvertible {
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

    /// Reads the lines of `/proc/PID/uid_map`, or a `description`; it leaves out what is not three numbers.
    package init(_ text: some StringProtocol) {
        self.init(
            text.split { $0 == "\n" || $0 == "," }.compactMap { line in
                let numbers = line.split(separator: " ").compactMap { UInt32($0) }.map { Int($0) }
                return numbers.count == 3 ? Extent(inside: numbers[0], outside: numbers[1], count: numbers[2]) : nil
            })
    }

    /// How many ids there are from 0 on, without a gap.
    package var count: Int { extents.reduce(0) { $1.inside == $0 ? $0 + $1.count : $0 } }

    /// Whether each id of `earlier` stands for the same one here, so that files have the owners that they had.
    package func continues(_ earlier: IDMap) -> Bool {
        earlier.extents.allSatisfy { old in
            let same = extents.filter { $0.outside - $0.inside == old.outside - old.inside }
            let shared = same.map {
                max(0, min($0.inside + $0.count, old.inside + old.count) - max($0.inside, old.inside))
            }
            return shared.reduce(0, +) == old.count
        }
    }

    /// On one line, such as `0 1000 1, 1 100000 65536`.
    package var description: String { extents.map { "\($0.inside) \($0.outside) \($0.count)" }.joined(separator: ", ") }
}
