extension RandomAccessCollection where Index == Int {
    /// Returns the index of the first element that satisfies `predicate`, or `endIndex`, by binary search.
    ///
    /// All elements that do not satisfy it must precede all that do.
    @inlinable
    package func partitioningIndex(where predicate: (Element) -> Bool) -> Int {
        var (low, high) = (startIndex, endIndex)
        while low < high {
            let middle = (low + high) / 2
            if predicate(self[middle]) { high = middle } else { low = middle + 1 }
        }
        return low
    }
}
