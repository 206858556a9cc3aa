internal import GoFormats

/// Guesses what a user has meant to type.
package enum Spelling {
    /// Returns the name that the word most likely abbreviates or misspells.
    package static func nearest(to word: String, in names: [String]) -> String? {
        let word = word.lowercased()
        if word.count > 1, let name = names.first(where: { $0.hasPrefix(word) }) { return name }
        let typed: [UInt8] = Array(word.utf8.prefix(64))
        let distances = names.map { (EditDistance.between(typed, Array($0.utf8), countsSwaps: true), $0) }
        return distances.filter { $0.0 <= ($0.1.count + 1) / 3 }.min { $0.0 < $1.0 }?.1
    }
}
