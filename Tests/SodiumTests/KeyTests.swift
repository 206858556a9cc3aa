import ClusterKeys
import Foundation
import Sodium
import Testing

/// A directory that is deleted with its owner.
final class ScratchDirectory {
    let path: String

    init() throws {
        path = NSTemporaryDirectory() + "sodium-" + UUID().uuidString
        try FileManager.default.createDirectory(atPath: path, withIntermediateDirectories: true)
    }

    deinit { try? FileManager.default.removeItem(atPath: path) }

    func write(_ text: String, mode: Int, as name: String) throws -> String {
        let file = path + "/" + name
        try Data(text.utf8).write(to: URL(fileURLWithPath: file))
        try FileManager.default.setAttributes([.posixPermissions: mode], ofItemAtPath: file)
        return file
    }
}

@Suite struct `Keys and identities` {
    @Test func `a cluster key round-trips through base64`() throws {
        let key = try ClusterKey.generate()
        #expect(key.base64.utf8.count == 44)
        #expect(try ClusterKey(base64: key.base64, place: "test").base64 == key.base64)
        #expect(try ClusterKey.generate().base64 != key.base64)
    }

    @Test(arguments: ["", "abc", "AAAA", "!!!!", String(repeating: "A", count: 44), String(repeating: "A", count: 60)])
    func `an invalid key is refused with its location`(_ text: String) {
        #expect {
            try ClusterKey(base64: text, place: "cluster.key, line 3")
        } throws: {
            "\($0)".contains("cluster.key, line 3") && "\($0)".contains("peerbuild keygen")
        }
    }

    @Test(arguments: [0o640, 0o604, 0o660, 0o666])
    func `a key file that others can read is refused`(_ mode: Int) throws {
        let scratch = try ScratchDirectory()
        let file = try scratch.write(try ClusterKey.generate().base64 + "\n", mode: mode, as: "key")
        #expect {
            try ClusterKeyRing(file: file)
        } throws: {
            "\($0)".contains("chmod 600 \(file)")
        }
    }

    @Test func `a key file yields its keys in order`() throws {
        let scratch = try ScratchDirectory()
        let keys = try [ClusterKey.generate(), ClusterKey.generate()]
        let text = "# new key first\n\(keys[0].base64)\n\n\(keys[1].base64)\n"
        let ring = try ClusterKeyRing(file: try scratch.write(text, mode: 0o600, as: "key"))
        #expect(ring.keys.map(\.base64) == keys.map(\.base64))
    }

    @Test func `an identity is created once and then loaded`() throws {
        let scratch = try ScratchDirectory()
        let file = scratch.path + "/identity"
        let first = try NodeIdentity.loadOrCreate(file: file)
        let again = try NodeIdentity.loadOrCreate(file: file)
        #expect(again.publicKey == first.publicKey)
        #expect(again.id == NodeIdentity.id(ofPublicKey: first.publicKey))
        let mode = try FileManager.default.attributesOfItem(atPath: file)[.posixPermissions] as? Int
        #expect(mode == 0o600)
        let message = Array("hello".utf8)
        #expect(NodeIdentity.verify(first.sign(message), of: message, publicKey: again.publicKey))
        #expect(!NodeIdentity.verify(first.sign(message), of: message + [0], publicKey: again.publicKey))
    }

    @Test func `a corrupt identity file is refused, not replaced`() throws {
        let scratch = try ScratchDirectory()
        let file = try scratch.write("short", mode: 0o600, as: "identity")
        #expect(throws: SodiumError.self) { try NodeIdentity.loadOrCreate(file: file) }
        #expect(try String(contentsOfFile: file, encoding: .utf8) == "short")
    }

    @Test func `boot IDs increase even when the clock goes back`() throws {
        let scratch = try ScratchDirectory()
        let file = scratch.path + "/boot"
        let ids = try [5000, 5000, 10, 6000].map { try BootID.next(file: file, unixSeconds: $0) }
        #expect(ids == ids.sorted() && Set(ids.map { $0 >> 32 }).count == 4)
        #expect(ids.map { $0 >> 32 } == [5000, 5001, 5002, 6000])
    }

    @Test func `a boot ID above a clone's is persisted, unless none is left`() throws {
        let scratch = try ScratchDirectory()
        let file = scratch.path + "/boot"
        let first = try BootID.next(file: file, unixSeconds: 5000)
        let theirs: UInt64 = 7000 << 32 | 0xFFFF_FFFF
        let above = try BootID.next(file: file, unixSeconds: 5000, above: theirs)
        #expect(above > theirs && above >> 32 == 7001)
        #expect(try String(contentsOfFile: file, encoding: .utf8) == "\(above)\n")
        #expect(try BootID.next(file: file, unixSeconds: 5000, above: first) > above)
        #expect(throws: SodiumError.self) { try BootID.next(file: file, unixSeconds: 5000, above: .max) }
    }
}

@Suite struct Sealing {
    @Test func `encrypted bytes decrypt, and any flipped bit is detected`() throws {
        let key = SealingKey(try .random(count: 32))
        let nonce = RandomBytes.make(24)
        let plain = RandomBytes.make(100)
        var sealed = nonce + plain + [UInt8](repeating: 0, count: 16)
        key.seal(&sealed, range: 24..<124, nonceAt: 0, authenticating: [1, 2])
        #expect(Array(sealed[24..<124]) != plain)
        var copy = sealed
        let opened = key.open(&copy, range: 24..<140, nonceAt: 0, authenticating: [1, 2])
        let range = try #require(opened)
        #expect(Array(copy[range]) == plain)
        for index in sealed.indices {
            var damaged = sealed
            damaged[index] ^= 1 << UInt8(index % 8)
            let opened = key.open(&damaged, range: 24..<140, nonceAt: 0, authenticating: [1, 2])
            #expect(opened == nil)
        }
        var other = sealed
        let otherHeader = key.open(&other, range: 24..<140, nonceAt: 0, authenticating: [1, 3])
        other = sealed
        let cut = key.open(&other, range: 24..<39, nonceAt: 0, authenticating: [1, 2])
        #expect(otherHeader == nil && cut == nil)
    }
}
