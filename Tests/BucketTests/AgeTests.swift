internal import Foundation
internal import Testing

/// Tests G17.
///
/// `PEERBUILD_TEST_FULL_AGE=1` runs 180 days with 2,500 builds each and the default limits.
@Suite struct AgeTests {
    private static let isFull = ProcessInfo.processInfo.environment["PEERBUILD_TEST_FULL_AGE"] == "1"
    private static let divisor = isFull ? 1 : 20

    @Test func `the cache is as warm after months, and no table keeps growing`() {
        var simulation = AgeSimulation(divisor: Self.divisor, seed: 1)
        let (young, old) = (simulation.run(days: 30), simulation.run(days: Self.isFull ? 150 : 15))
        print("simulated day 30: \(young)\nsimulated last day: \(old)")
        #expect(old.hits * 100 >= old.idealHits * 97)
        #expect(old.wrongResults == 0 && old.failedSaves == 0)
        for size in [\AgeSimulation.Sample.items, \.invalidations, \.savedImages, \.memoryBytes, \.requests] {
            #expect(old[keyPath: size] * 10 <= young[keyPath: size] * 11, "\(size)")
        }
    }

    @Test func `it turns cold with lasting invalidations and the index of version 0_2_0`() {
        var simulation = AgeSimulation(divisor: Self.divisor, isFormer: true, seed: 1)
        let sample = simulation.run(days: 14)
        print("simulated day 14 of 0.2.0: \(sample)")
        #expect(sample.hits * 100 < sample.idealHits * 97)
    }
}
