internal import ClusterModel

/// Makes choices that depend only on a seed.
///
/// The standard library does not promise that its algorithms stay the same, and seeds in bug reports must.
protocol SeededGenerator {
    var random: SplitMix64 { get set }
}

extension SeededGenerator {
    mutating func number(_ range: ClosedRange<Int>) -> Int {
        range.lowerBound + Int(random.next() % UInt64(range.count))
    }

    mutating func chance(_ percent: Int) -> Bool { number(0...99) < percent }

    mutating func pick<Element>(_ elements: [Element]) -> Element { elements[number(0...elements.count - 1)] }
}
