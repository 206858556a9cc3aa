import ClusterKeys
import ClusterModel
import Foundation
import Sodium
import Testing

@Suite struct `The key ring at a start` {
    private let scratch: ScratchDirectory
    private let keys: [ClusterKey]

    private var path: String { scratch.path + "/keyring" }

    init() throws {
        scratch = try ScratchDirectory()
        keys = try (0..<4).map { _ in try .generate() }
    }

    /// Starts with a key file of these keys.
    @discardableResult
    private func start(_ numbers: Int..., now: UInt64 = 1) throws -> KeyRingFile {
        let file = ClusterKeyRing(primary: keys[numbers[0]], others: numbers.dropFirst().map { keys[$0] })
        return try KeyRingFile.open(path, keyFile: file, now: now)
    }

    /// The numbers of the keys that decrypt, the primary first.
    private func held(_ file: KeyRingFile) -> [Int] {
        file.ring.entries.compactMap { entry in keys.firstIndex { $0.fingerprint == entry.fingerprint } }
    }

    /// Starts with key 0, and rotates to key 1 with a grace period until 11.
    private func rotate() throws {
        var file = try start(0)
        try file.ring.install(keys[1])
        try file.ring.use(keys[1].fingerprint)
        try file.ring.remove(keys[0].fingerprint, graceSeconds: 10, now: 1, members: [PeerID(rawValue: 7)])
        _ = file.members.record([PeerID(rawValue: 7)])
        try file.save()
    }

    @Test func `a rotation survives restarts with the old and with the new key file`() throws {
        try rotate()
        for number in [0, 1] {
            let file = try start(number, now: 2)
            #expect(held(file) == [1, 0])
            #expect(file.ring.admits(PeerID(rawValue: 7), with: keys[0].fingerprint, at: 2))
            #expect(file.members.ids == [PeerID(rawValue: 7)])
        }
        #expect(held(try start(1, now: 11)) == [1])
        #expect(try FileManager.default.attributesOfItem(atPath: path)[.posixPermissions] as? Int == 0o600)
    }

    @Test func `a replaced key file leaves nothing of the ring, which returns with its own file`() throws {
        try rotate()
        let replaced = try start(2)
        #expect(replaced.wasReplaced)
        #expect(replaced.ring == ClusterKeyRing(primary: keys[2]))
        #expect(replaced.members.ids.isEmpty)
        #expect(try !start(2).wasReplaced)
        #expect(held(try start(0)) == [1, 0])
        #expect(held(try start(2)) == [2])
    }

    @Test func `a key that leaves the key file is removed at once, in whatever order the file had it`() throws {
        for steps in [[[0], [0, 1], [1, 0], [1]], [[0], [1, 0], [1]], [[0, 1], [1]], [[1, 0], [1]]] {
            try? FileManager.default.removeItem(atPath: path)
            for step in steps.dropLast() { _ = step.count == 1 ? try start(step[0]) : try start(step[0], step[1]) }
            let file = try start(1)
            #expect(held(file) == [1], "\(steps)")
            #expect(file.ring.isRemoved(keys[0].fingerprint), "\(steps)")
        }
    }

    @Test func `a key that a command has installed stays, although no key file has it`() throws {
        var file = try start(0)
        try file.ring.install(keys[1])
        try file.save()
        #expect(held(try start(0)) == [0, 1])
    }

    @Test func `a key file that goes back to a retired key is refused, and changes nothing`() throws {
        try rotate()
        try start(1)
        #expect(throws: SodiumError.self) { try start(0) }
        #expect(held(try start(1)) == [1, 0])
    }

    @Test func `a stored ring of version 2 loses the key that its key file has lost, and no other`() throws {
        var ring = ClusterKeyRing(primary: keys[0], others: [keys[1], keys[2]])
        try ring.use(keys[1].fingerprint)
        try SecretFile.write(ring.encoded(), to: path)
        #expect(try start(0).ring == ring)
        try SecretFile.write(ring.encoded(), to: path)
        #expect(held(try start(1)) == [1, 2])
    }

    @Test func `a ring that others can read is refused`() throws {
        try start(0)
        try FileManager.default.setAttributes([.posixPermissions: 0o644], ofItemAtPath: path)
        #expect(throws: SodiumError.permissions(path: path, mode: 0o644)) { try start(0) }
    }
}
