import CacheMap
import CacheRecords
import ClusterModel
import ContentStore
import Foundation
import OCI
import Snapshots
import Testing

@testable import ClusterCache
@testable import Coordinator
@testable import Daemon
@testable import Execution
@testable import NodeFixtures

/// The background scrub and the log of verifications.
@Suite(.serialized, .timeLimit(.minutes(3)))
struct ScrubTests {
    @Test(arguments: UInt64(0)..<8)
    func `layers that steps read are verified most often, and no item starves`(seed: UInt64) {
        var random = SplitMix64(seed: seed)
        let schedule = ScrubSchedule(intervalSeconds: 3_000)
        var items = (0..<40).map { number in
            ScrubSchedule.Item(
                digest: Digest.of([UInt8(number)]), isLayer: true, verified: .random(in: -3_000...0, using: &random),
                hasReaders: number < 10)
        }
        var counts = [Int](repeating: 0, count: items.count)
        // One item per minute is less than the rate at which items become due.
        for now in stride(from: Int64(0), to: 60_000, by: 60) {
            guard let next = schedule.due(items, at: now).first, let index = items.firstIndex(of: next) else {
                continue
            }
            #expect(now - next.verified >= (next.hasReaders ? 300 : 3_000))
            items[index].verified = now
            counts[index] += 1
        }
        #expect(counts[10...].allSatisfy { $0 >= 5 }, "\(counts)")
        #expect(counts[..<10].allSatisfy { $0 >= 50 }, "\(counts)")
    }

    @Test func `a verification clears only the reads that ended before it started`() throws {
        let path = NSTemporaryDirectory() + "peerbuild-log-\(UUID().uuidString)"
        try FileManager.default.createDirectory(atPath: path, withIntermediateDirectories: true)
        defer { try? FileManager.default.removeItem(atPath: path) }
        let log = try VerificationLog(in: RecordStore(path: path + "/records"))
        let (layer, other) = (Digest.of([1]), Digest.of([2]))
        let (early, late) = (CacheKey(Digest.of([3])), CacheKey(Digest.of([4])))
        try log.recordReads(of: [layer, other], by: [early])
        let start = try log.lastRead()
        try log.recordReads(of: [layer], by: [late])
        try log.recordVerified([layer], at: 1, lastRead: start)
        try log.scheduleRevocations(for: layer)
        let reopened = try VerificationLog(in: RecordStore(path: path + "/records"))
        #expect(try reopened.pendingRevocations() == [late])
        #expect(try reopened.readers(of: other) == [early])
    }

    @Test func `the scrub finds corrupt layers and blobs without exceeding its rate`() async throws {
        let (rate, size): (Int64, Int) = (4_000_000, 4_000_000)
        let start = ContinuousClock.now
        let change = { (node: inout NodeConfiguration) in
            (node.scrub.bytesPerSecond, node.scrub.interval) = (rate, .seconds(1))
        }
        try await TestCluster.with(1, change: change) { cluster in
            let node = cluster.nodes[0]
            let (snapshots, blobs) = (node.parts.snapshots, node.parts.blobs)
            let layers = try (1...3).map { number in
                let work = try snapshots.prepare(over: .scratch, chargedTo: nil)
                try Data(repeating: UInt8(number), count: size).write(to: URL(fileURLWithPath: work.path + "/file"))
                return try #require(try snapshots.commit(work)).id
            }
            let (good, bad) = (try blobs.put([1, 2, 3]), try blobs.put([4, 5, 6]))
            try Data([4, 5, 7]).write(to: URL(fileURLWithPath: blobs.path(of: bad)))
            try FileManager.default.removeItem(atPath: #require(try snapshots.storedPath(of: "file", in: layers[0])))
            let integrity = node.integrity
            try await TestCluster.wait("the scrub has read everything") {
                integrity.corruption.counts.found == [.layer: 1, .blob: 1]
                    && integrity.corruption.counts.scrubbedBytes >= 4 * size
            }
            #expect(layers.map(snapshots.contains) == [false, true, true])
            #expect([good, bad].map(blobs.contains) == [true, false])
            // It pauses after each batch.
            let bytes = Double(integrity.corruption.counts.scrubbedBytes) - 1.1 * Double(size)
            #expect(bytes <= Double(rate) * ((ContinuousClock.now - start) / .seconds(1)))
        }
    }
}
