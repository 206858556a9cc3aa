/// Measures how much two words differ, for suggestions after a typo.
package enum EditDistance {
    /// Counts insertions, deletions and substitutions; with `countsSwaps`, a swap of adjacent letters is also one edit.
    package static func between(_ from: [UInt8], _ to: [UInt8], countsSwaps: Bool = false) -> Int {
        var beforePrevious: [Int] = []
        var previous: [Int] = Array(0...to.count)
        for (row, letter) in from.enumerated() {
            var next: [Int] = [row + 1]
            for (column, other) in to.enumerated() {
                var cost: Int = min(
                    previous[column] + (letter == other ? 0 : 1), previous[column + 1] + 1, next[column] + 1)
                if countsSwaps, row > 0, column > 0, letter == to[column - 1], from[row - 1] == other {
                    cost = min(cost, beforePrevious[column - 1] + 1)
                }
                next.append(cost)
            }
            beforePrevious = previous
            previous = next
        }
        return previous[to.count]
    }
}
