import ClusterKeys
import Foundation
import Sodium
import Testing

@Suite struct StaleKeyFileTests {
    @Test func `a node restarts with the current key after more rotations than its ring remembers`() throws {
        let path = NSTemporaryDirectory() + "keyring-\(UUID().uuidString)"
        defer { unlink(path) }
        let keyFile = ClusterKeyRing(primary: try .generate())
        var file = try KeyRingFile.open(path, keyFile: keyFile, now: 0)
        for _ in 0...ClusterKeyRing.removedMax {
            let (old, new) = (file.ring.primary, try ClusterKey.generate())
            try file.ring.install(new)
            try file.ring.use(new.fingerprint)
            try file.ring.remove(old.fingerprint, graceSeconds: 0, now: 0)
        }
        try #require(!file.ring.knows(anyOf: keyFile.keys))
        try file.save()
        #expect(try KeyRingFile.open(path, keyFile: keyFile, now: 1).ring == file.ring)
    }
}
