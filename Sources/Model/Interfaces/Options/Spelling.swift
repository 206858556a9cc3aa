/// Guesses what a user has meant to type.
package enum Spelling {
    /// Returns the name that the word most likely abbreviates or misspells.
    package static func nearest(to word: String, in names: [String]) -> String? {
        let word = word.lowercased()
        if word.count > 1, let name = names.first(where: { $0.hasPrefix(word) }) { return name }
        let distances = names.map { (distance(Array(word.utf8.prefix(64)), Array($0.utf8)), $0) }
        return distances.filter { $0.0 <= ($0.1.count + 1) / 3 }.min { $0.0 < $1.0 }?.1
    }

    /// Returns the edit distance, counting insertions, deletions, substitutions and swaps of adjacent letters.
    private static func distance(_ from: [UInt8], _ to: [UInt8]) -> Int {
        var rows = [Array(0...to.count)]
        for (row, letter) in from.enumerated() {
            var next = [row + 1]
            for (column, other) in to.enumerated() {
                var cost = min(
                    rows[row][column + 1] + 1, next[column] + 1, rows[row][column] + (letter == other ? 0 : 1))
                if row > 0, column > 0, letter == to[column - 1], from[row - 1] == other {
                    cost = min(cost, rows[row - 1][column - 1] + 1)
                }
                next.append(cost)
            }
            rows.append(next)
        }
        return rows[from.count][to.count]
    }
}
