internal import ClusterModel
internal import Testing

@Suite struct BoundedCacheTests {
    @Test func `a full cache evicts only its oldest value`() {
        var cache = BoundedCache<Int, Int>(capacity: 3)
        for key in [1, 2, 3, 1, 4] { cache[key] = key }
        #expect(cache.newest(9) == [4, 1, 3])
        #expect(cache[2] == nil)
    }

    @Test(arguments: UInt64(0)..<8) func `random changes leave the values of a plain list`(seed: UInt64) {
        var random = SplitMix64(seed: seed)
        var cache = BoundedCache<Int, Int>(capacity: 20)
        var list: [(key: Int, value: Int, cost: Int)] = []
        for value in 0..<2_000 {
            let (key, cost) = (Int(random.next() % 16), [0, 1, 1, 2, 5, 30][Int(random.next() % 6)])
            list.removeAll { $0.key == key }
            if cost == 0 {
                cache[key] = nil
            } else {
                cache.insert(value, for: key, cost: cost)
                list.append((key, value, cost))
                while list.count > 1, list.map(\.cost).reduce(0, +) > 20 { list.removeFirst() }
            }
            #expect(cache.newest(.max) == list.reversed().map(\.value))
            #expect(cache.count == list.count)
        }
    }
}
