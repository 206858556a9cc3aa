import ClusterKeys
import ClusterModel
import Foundation
import Sodium
import Testing

@testable import Wire

@Suite struct `The handshake` {
    @Test(arguments: [true, false], [true, false])
    func `a link uses AES only if both ends prefer it`(dialerPrefersAES: Bool, listenerPrefersAES: Bool) throws {
        var (dialer, listener) = try machines { $1.prefersAES = $0 == .dialer ? dialerPrefersAES : listenerPrefersAES }
        _ = try exchange(&dialer, &listener)
        let expected =
            dialerPrefersAES && listenerPrefersAES ? "TLS_AES_128_GCM_SHA256" : "TLS_CHACHA20_POLY1305_SHA256"
        #expect(dialer.cipher == expected)
        #expect(listener.cipher == expected)
    }

    @Test(arguments: 0..<4) func `a link is not established at both ends if a message is changed`(_ flight: Int) throws
    {
        let keys = ClusterKeyRing(primary: try .generate())
        // The first bytes of a plaintext record state a version that TLS 1.3 ignores.
        for place in stride(from: 5, to: 120, by: 7) {
            var (dialer, listener) = try machines(keys: keys)
            for turn in 0..<4 {
                var bytes = turn % 2 == 0 ? dialer.takeHandshakeOutput() : listener.takeHandshakeOutput()
                if turn == flight { bytes[place] ^= 1 }
                let events = turn % 2 == 0 ? try? listener.receive(bytes) : try? dialer.receive(bytes)
                if events == nil { break }
            }
            #expect(!dialer.isEstablished, "byte \(place)")
            #expect(!listener.isEstablished || flight == 3, "byte \(place)")
        }
    }

    @Test func `the handshake succeeds with any key that the listener has, and with no other`() throws {
        let (old, new) = (try ClusterKey.generate(), try ClusterKey.generate())
        let cases: [(ClusterKeyRing, ClusterKeyRing, Bool)] = [
            (ClusterKeyRing(primary: old), ClusterKeyRing(primary: new, others: [old]), true),
            (ClusterKeyRing(primary: new, others: [old]), ClusterKeyRing(primary: old, others: [new]), true),
            (ClusterKeyRing(primary: old), ClusterKeyRing(primary: new), false),
        ]
        for (dialers, listeners, works) in cases {
            var (dialer, listener) = try machines { $1.keys = $0 == .dialer ? dialers : listeners }
            _ = try? exchange(&dialer, &listener)
            #expect(dialer.isEstablished == works)
            #expect(listener.key == (works ? dialers.entries[0].fingerprint : nil))
        }
    }

    @Test func `the same key in a cluster of another name is a wrong key`() throws {
        var (dialer, listener) = try machines { $1.clusterName = "\($0)" }
        #expect(throws: Handshake.Failure.wrongKey) { _ = try exchange(&dialer, &listener) }
    }

    enum Lie: CaseIterable { case none, otherSigner, listenersRole, otherConnection, otherBoot, garbage }

    @Test(arguments: Lie.allCases)
    func `a holder of the cluster key must prove its identity for this connection, role and boot`(_ lie: Lie) throws {
        let own = try NodeIdentity.generate()
        let configuration = PeerLinkConfiguration(
            bind: PeerAddress(host: "127.0.0.1", port: 0), identity: own, bootID: 9,
            keys: ClusterKeyRing(primary: try .generate()))
        var (_, listener) = try machines(keys: configuration.keys)
        let insider = try TLSSession(isDialer: true, configuration: configuration)
        for _ in 0..<2 {
            try listener.takeHandshakeOutput().withUnsafeBytes { bytes in
                var input = bytes
                _ = try insider.advance(&input)
            }
            _ = try listener.receive(insider.takeOutput())
        }
        let proof = IdentityProof(
            protocolNumber: PeerProtocol.number, role: lie == .listenersRole ? .listener : .dialer,
            publicKey: own.publicKey, bootID: 9)
        var bytes = proof.signed(
            by: lie == .otherSigner ? try .generate() : own,
            exportedValue: lie == .otherConnection ? RandomBytes.make(32) : try insider.exportedValue())
        if lie == .otherBoot { bytes[41] = 8 }
        if lie == .garbage { bytes = RandomBytes.make(bytes.count) }
        try insider.write(bytes)
        if lie == .none {
            let events = try listener.receive(insider.takeOutput())
            #expect(events == [.established(peer: PeerID(rawValue: own.id), bootID: 9)])
        } else {
            #expect(throws: Handshake.Failure.unauthenticated) { _ = try listener.receive(insider.takeOutput()) }
            let reply = listener.takeHandshakeOutput()
            #expect(reply.isEmpty, "the listener's identity stays hidden")
        }
    }

    @Test func `a probe learns who listens, and makes no link`() async throws {
        try await withPair { left, right in
            let result = await left.links.probeTCP(at: right.address, within: .seconds(60))
            let bootID = await right.links.configuration.bootID
            #expect(result == .answered(peer: right.links.peerID, bootID: bootID))
            #expect(await right.links.counters().handshakesCompleted == 0)
        }
    }
}

/// The `openssl` program as the other end.
@Suite(.serialized) struct `The handshake with another TLS program` {
    private static func hex(_ bytes: some Sequence<UInt8>) -> String {
        bytes.map { String(format: "%02x", $0) }.joined()
    }

    private static func start(_ arguments: [String], input: Pipe? = nil) throws -> (Process, Pipe) {
        let process = Process()
        let output = Pipe()
        process.executableURL = URL(fileURLWithPath: "/usr/bin/openssl")
        process.arguments = arguments
        process.standardInput = input ?? FileHandle.nullDevice
        process.standardOutput = output
        process.standardError = output
        try process.run()
        return (process, output)
    }

    private static func run(_ arguments: [String]) throws -> String {
        String(decoding: try start(arguments).1.fileHandleForReading.readToEnd() ?? Data(), as: UTF8.self)
    }

    @Test func `a listener completes only TLS 1.3 with the key and X25519`() async throws {
        let key = try ClusterKey.generate()
        let node = try await TestNode.start(keys: ClusterKeyRing(primary: key))
        let shared = PreSharedKey(key, clusterName: "test")
        let secret = try shared.secret().withBytes { Self.hex(UnsafeBufferPointer(start: $0, count: 32)) }
        let name = String(decoding: shared.name, as: UTF8.self)
        let client = ["s_client", "-connect", "\(node.address)", "-psk_identity", name]
        let output = try Self.run(client + ["-psk", secret, "-allow_no_dhe_kex"])
        #expect(output.contains("Reused, TLSv1.3"))
        #expect(output.contains("X25519"))
        let refused = [
            [], ["-psk", String(repeating: "0", count: 64)], ["-psk", secret, "-tls1_2"],
            ["-psk", secret, "-allow_no_dhe_kex", "-groups", "P-256"],
        ]
        for options in refused { #expect(try Self.run(client + options).contains("alert"), "\(options)") }
        await eventually("all have ended") { await node.links.counters().handshakesFailed == 5 }
        #expect(await node.links.counters().handshakesWithWrongKey == 4)
        await node.stop()
    }

    @Test func `a dialer refuses a listener that shows a certificate in place of the key`() async throws {
        let file = NSTemporaryDirectory() + "listener-\(UUID()).pem"
        defer { try? FileManager.default.removeItem(atPath: file) }
        _ = try Self.run([
            "req", "-x509", "-newkey", "ed25519", "-nodes", "-subj", "/CN=x", "-keyout", file, "-out", file,
        ])
        let input = Pipe()
        let (server, output) = try Self.start(
            ["s_server", "-accept", "127.0.0.1:0", "-naccept", "1", "-cert", file], input: input)
        defer { if server.isRunning { kill(server.processIdentifier, SIGKILL) } }
        var text = ""
        while text.firstMatch(of: /ACCEPT .*\n/) == nil {
            let more = output.fileHandleForReading.availableData
            try #require(!more.isEmpty, "\(text)")
            text += String(decoding: more, as: UTF8.self)
        }
        let address = try #require(text.firstMatch(of: /ACCEPT (\S+)/).flatMap { PeerAddress(String($0.1)) })
        let node = try await TestNode.start(keys: ClusterKeyRing(primary: try .generate()))
        await #expect(throws: WireError.handshakeFailed(address: address, reason: "\(Handshake.Failure.wrongKey)")) {
            _ = try await node.links.open("echo", to: address, expecting: nil)
        }
        await node.stop()
        withExtendedLifetime(input) {}
    }
}
