import Foundation
import HTTP
import Interfaces
import OCI
import Registry
import RegistryFixtures
import Testing

@Suite struct RepositoryTests {
    @Test func `content pushed to a real registry is pulled back unchanged`() async throws {
        try await RegistryFixture.withRegistry { registry, client in
            let layer = (0..<3_000_000).map { UInt8(truncatingIfNeeded: $0 &* 31 ^ $0 >> 7) }
            let config = Array(#"{"os":"linux"}"#.utf8)
            let reference = try Reference(parsing: "\(registry.host)/team/app:1")
            let repository = client.repository(of: reference, credentials: AnonymousCredentials())
            let layerBlob = RegistryFixture.blob(layer)
            let configBlob = RegistryFixture.blob(config)
            #expect(try await repository.upload(layerBlob) { HTTPBody(layer) } == .uploaded)
            #expect(try await repository.upload(layerBlob) { HTTPBody(layer) } == .alreadyExists)
            #expect(try await repository.upload(configBlob) { HTTPBody(config) } == .uploaded)
            let manifest = RegistryFixture.manifest(config: configBlob, layer: layerBlob)
            try await repository.putManifest(manifest, mediaType: MediaType.ociManifest, as: "1")

            let fresh = client.repository(of: reference, credentials: AnonymousCredentials())
            let root = try await fresh.resolve()
            #expect(root.digest == Digest.of(manifest))
            #expect(root.mediaType == MediaType.ociManifest)
            #expect(root.size == Int64(manifest.count))
            #expect(try await fresh.manifest(root.digest).bytes == manifest)
            #expect(try await fresh.readBlob(configBlob) == config)
            let pieces = Pieces()
            try await fresh.download(layerBlob) { await pieces.add($0) }
            #expect(await pieces.bytes == layer)
        }
    }

    @Test func `a blob from another repository of the same registry is mounted instead of uploaded`() async throws {
        try await RegistryFixture.withRegistry { registry, client in
            let bytes = Array("shared layer".utf8)
            let blob = RegistryFixture.blob(bytes)
            let first = client.repository(
                of: try Reference(parsing: "\(registry.host)/base:1"), credentials: AnonymousCredentials())
            try await first.upload(blob) { HTTPBody(bytes) }
            let second = client.repository(
                of: try Reference(parsing: "\(registry.host)/app:1"), credentials: AnonymousCredentials())
            let outcome = try await second.upload(blob, mountSources: ["base"]) {
                Issue.record("the bytes were asked for")
                return HTTPBody(bytes)
            }
            #expect(outcome == .mounted)
            #expect(try await second.readBlob(blob) == bytes)
        }
    }

    @Test func `a missing tag is reported with the image, host and status`() async throws {
        try await RegistryFixture.withRegistry { registry, client in
            let reference = try Reference(parsing: "\(registry.host)/nothing:here")
            let repository = client.repository(of: reference, credentials: AnonymousCredentials())
            let error = await #expect(throws: RegistryError.self) { try await repository.resolve() }
            #expect(error?.kind == .notFound)
            #expect(error?.status == 404)
            #expect(error?.description.contains("\(registry.host)/nothing:here: not found") == true)
        }
    }

    @Test func `a closed port is reported as connection refused`() async throws {
        let port = try DockerRegistry.freePort()
        let client = RegistryFixture.client()
        let reference = try Reference(parsing: "127.0.0.1:\(port)/app:1")
        let repository = client.repository(of: reference, credentials: AnonymousCredentials())
        let error = await #expect(throws: RegistryError.self) { try await repository.resolve() }
        #expect(error?.kind == .unreachable)
        let text = try #require(error?.description)
        #expect(text.contains("cannot reach 127.0.0.1:\(port): connection refused"))
        client.shutdown()
    }

    @Test func `a TLS connection to a plain HTTP registry is reported as a TLS error`() async throws {
        try await RegistryFixture.withRegistry { registry, other in
            let client = RegistryFixture.client([registry.host: RegistryHostConfiguration(http: false)])
            let reference = try Reference(parsing: "\(registry.host)/app:1")
            let repository = client.repository(of: reference, credentials: AnonymousCredentials())
            let error = await #expect(throws: RegistryError.self) { try await repository.resolve() }
            #expect(error?.kind == .tls)
            #expect(error?.description.contains("set http = true") == true)
            client.shutdown()
        }
    }

    @Test func `insecure access falls back to plain HTTP`() async throws {
        try await RegistryFixture.withRegistry { registry, other in
            let client = RegistryFixture.client([registry.host: RegistryHostConfiguration(http: false)])
            let bytes = Array("x".utf8)
            let reference = try Reference(parsing: "\(registry.host)/app:1")
            let repository = client.repository(of: reference, credentials: AnonymousCredentials(), isInsecure: true)
            #expect(try await repository.upload(RegistryFixture.blob(bytes)) { HTTPBody(bytes) } == .uploaded)
            client.shutdown()
        }
    }

    @Test(arguments: [true, nil] as [Bool?])
    func `an insecure loopback registry works with and without TLS, whether or not http is set`(
        http: Bool?
    ) async throws {
        let files = try DockerRegistry.certificates()
        defer { try? FileManager.default.removeItem(atPath: files) }
        let pair = RegistryHostConfiguration.KeyPair(key: files + "/client.key", certificate: files + "/client.pem")
        for tls in [files, nil] {
            let registry = try await DockerRegistry.start(tls: tls)
            defer { registry.stop() }
            let client = RegistryFixture.client([registry.host: .init(http: http, insecure: true, keyPairs: [pair])])
            defer { client.shutdown() }
            let repository = client.repository(
                of: try Reference(parsing: "\(registry.host)/app:1"), credentials: AnonymousCredentials())
            try await repository.upload(RegistryFixture.blob([1])) { HTTPBody([1]) }
            #expect(try await repository.readBlob(RegistryFixture.blob([1])) == [1])
        }
    }

    @Test func `mirrors are tried first, and a mirror without the image is skipped`() async throws {
        try await RegistryFixture.withRegistry { registry, plain in
            let bytes = Array("mirrored".utf8)
            let blob = RegistryFixture.blob(bytes)
            let upstream = plain.repository(
                of: try Reference(parsing: "\(registry.host)/proxy/library/app:1"), credentials: AnonymousCredentials())
            try await upstream.upload(blob) { HTTPBody(bytes) }
            let mirror = try await LoopbackHTTPServer.start { _ in LoopbackHTTPServer.Response(404) }
            let client = RegistryFixture.client([
                "docker.io": RegistryHostConfiguration(mirrors: [mirror.host, "http://\(registry.host)/proxy"])
            ])
            let hub = client.repository(of: try Reference(parsing: "app:1"), credentials: AnonymousCredentials())
            #expect(try await hub.readBlob(blob) == bytes)
            #expect(mirror.requests.map(\.target) == ["/v2/library/app/blobs/\(blob.digest)?ns=docker.io"])
            client.shutdown()
            try await mirror.stop()
        }
    }

    @Test func `a user and password in the address of a mirror are ignored`() throws {
        let client = RegistryFixture.client([
            "hub.invalid": RegistryHostConfiguration(mirrors: ["https://node:marker@mirror.invalid:5000/proxy"])
        ])
        defer { client.shutdown() }
        let hub = client.repository(
            of: try Reference(parsing: "hub.invalid/app:1"), credentials: AnonymousCredentials())
        #expect(hub.hosts.sorted() == ["hub.invalid", "mirror.invalid:5000"])
    }

    @Test(arguments: [nil, 40_000] as [Int?])
    func `a corrupt blob from a mirror is downloaded from the registry, and the mirror is reported`(
        cutAfter: Int?
    )
        async throws
    {
        let bytes = (0..<100_000).map { UInt8(truncatingIfNeeded: $0) }
        let mirror = try await LoopbackHTTPServer.start { _ in
            LoopbackHTTPServer.Response(200, body: bytes.map { $0 ^ 1 }, cutAfter: cutAfter)
        }
        let server = try await LoopbackHTTPServer.start { request in
            guard let range = request.header("Range"), let start = Int(range.dropFirst(6).dropLast()) else {
                return LoopbackHTTPServer.Response(200, body: bytes)
            }
            return LoopbackHTTPServer.Response(206, body: Array(bytes[start...]))
        }
        let client = RegistryFixture.client([server.host: RegistryHostConfiguration(mirrors: [mirror.host])])
        let repository = client.repository(
            of: try Reference(parsing: "\(server.host)/app:1"), credentials: AnonymousCredentials())
        let blob = RegistryFixture.blob(bytes)
        let restart = await #expect(throws: BlobRestart.self) { try await repository.download(blob) { _ in } }
        #expect(restart?.description.contains("\(mirror.host) sent an invalid response: the blob has digest") == true)
        let pieces = Pieces()
        try await repository.download(blob) { await pieces.add($0) }
        #expect(await pieces.bytes == bytes)
        #expect(mirror.requests.count == 1)
        #expect(server.requests.last?.header("Range") == nil)

        // If the registry is down too, the message includes the mirror's error.
        try await server.stop()
        let error = await #expect(throws: RegistryError.self) { try await repository.download(blob) { _ in } }
        #expect(error?.description.contains("cannot reach \(server.host)") == true)
        #expect(error?.description.contains("its mirror: \(mirror.host) sent an invalid response") == true)
        client.shutdown()
        try await mirror.stop()
    }

    @Test func `an interrupted download resumes at the same offset`() async throws {
        let bytes = (0..<100_000).map { UInt8(truncatingIfNeeded: $0) }
        let server = try await LoopbackHTTPServer.start { request in
            guard let range = request.header("Range"), let start = Int(range.dropFirst(6).dropLast()) else {
                return LoopbackHTTPServer.Response(200, body: bytes, cutAfter: 40_000)
            }
            return LoopbackHTTPServer.Response(206, body: Array(bytes[start...]))
        }
        let client = RegistryFixture.client()
        let repository = client.repository(
            of: try Reference(parsing: "\(server.host)/app:1"), credentials: AnonymousCredentials())
        let pieces = Pieces()
        try await repository.download(RegistryFixture.blob(bytes)) { await pieces.add($0) }
        #expect(await pieces.bytes == bytes)
        #expect(server.requests.count == 2)
        // The kernel determines how much of the first response arrived.
        let range = try #require(server.requests.last?.header("Range"))
        #expect((1...40_000).contains(Int(range.dropFirst("bytes=".count).dropLast()) ?? 0))
        client.shutdown()
        try await server.stop()
    }

    @Test func `a foreign layer is downloaded from its descriptor's URL, without credentials`()
        async throws
    {
        let bytes = Array("foreign".utf8)
        let elsewhere = try await LoopbackHTTPServer.start { _ in LoopbackHTTPServer.Response(200, body: bytes) }
        let server = try await LoopbackHTTPServer.start { request in
            request.header("Authorization") == nil
                ? LoopbackHTTPServer.Response(401, headers: [("WWW-Authenticate", "Basic realm=x")])
                : LoopbackHTTPServer.Response(404)
        }
        let client = RegistryFixture.client()
        let repository = client.repository(
            of: try Reference(parsing: "\(server.host)/app:1"),
            credentials: ClosureCredentials { _ in RegistryCredentials(username: "me", secret: "secret") })
        var blob = RegistryFixture.blob(bytes, type: MediaType.dockerForeignLayerGzip)
        await #expect(throws: RegistryError.self) { try await repository.download(blob) { _ in } }
        blob.urls = ["ftp://\(elsewhere.host)/no", "http://\(elsewhere.host)/layer"]
        let pieces = Pieces()
        try await repository.download(blob) { await pieces.add($0) }
        #expect(await pieces.bytes == bytes)
        #expect(elsewhere.requests.map(\.target) == ["/layer"])
        #expect(elsewhere.requests.allSatisfy { $0.header("Authorization") == nil })
        client.shutdown()
        try await server.stop()
        try await elsewhere.stop()
    }

    @Test func `a registry with a private CA is accessed with a client certificate`() async throws {
        let files = try DockerRegistry.certificates()
        defer { try? FileManager.default.removeItem(atPath: files) }
        let registry = try await DockerRegistry.start(tls: files)
        defer { registry.stop() }
        let pair = RegistryHostConfiguration.KeyPair(key: files + "/client.key", certificate: files + "/client.pem")
        let known = RegistryHostConfiguration(http: false, ca: [files + "/ca.pem"], keyPairs: [pair])
        let bytes = (0..<3_000_000).map { UInt8(truncatingIfNeeded: $0 >> 5) }
        let others = try DockerRegistry.certificates()
        defer { try? FileManager.default.removeItem(atPath: others) }
        var several = known
        several.keyPairs.insert(.init(key: others + "/client.key", certificate: others + "/client.pem"), at: 0)
        var inDirectory = RegistryHostConfiguration(http: false)
        inDirectory.tlsDirectories = [files]
        for (old, new) in [("ca.pem", "ca.crt"), ("client.pem", "client.cert")] {
            try FileManager.default.copyItem(atPath: files + "/" + old, toPath: files + "/" + new)
        }
        for (settings, isRight) in [
            (several, true), (inDirectory, true),
            (known, true), (RegistryHostConfiguration(http: false, keyPairs: [pair]), false),
            (RegistryHostConfiguration(http: false, ca: known.ca), false),
        ] {
            let client = RegistryFixture.client([registry.host: settings])
            defer { client.shutdown() }
            let repository = client.repository(
                of: try Reference(parsing: "\(registry.host)/app:1"), credentials: AnonymousCredentials())
            guard isRight else {
                let error = await #expect(throws: RegistryError.self) { try await repository.resolve() }
                #expect(error?.kind == .tls || error?.kind == .unreachable)
                continue
            }
            try await repository.upload(RegistryFixture.blob(bytes)) { HTTPBody(bytes) }
            #expect(try await repository.readBlob(RegistryFixture.blob(bytes)) == bytes)
        }
    }

    @Test func `a blob or manifest with the wrong digest is rejected`() async throws {
        let server = try await LoopbackHTTPServer.start { _ in
            LoopbackHTTPServer.Response(200, body: Array("evil".utf8))
        }
        let client = RegistryFixture.client()
        let repository = client.repository(
            of: try Reference(parsing: "\(server.host)/app:1"), credentials: AnonymousCredentials())
        let wanted = RegistryFixture.blob(Array("good".utf8))
        let error = await #expect(throws: RegistryError.self) { try await repository.download(wanted) { _ in } }
        #expect(error?.kind == .invalid)
        let second = await #expect(throws: RegistryError.self) { try await repository.manifest(wanted.digest) }
        #expect(second?.kind == .invalid)
        client.shutdown()
        try await server.stop()
    }

    @Test func `a server error is retried a bounded number of times, and its message is reported`() async throws {
        let server = try await LoopbackHTTPServer.start { _ in
            LoopbackHTTPServer.Response(
                503, headers: [("Content-Type", "application/json")],
                body: Array(#"{"errors":[{"code":"UNAVAILABLE","message":"try later"}]}"#.utf8))
        }
        let client = RegistryFixture.client()
        let repository = client.repository(
            of: try Reference(parsing: "\(server.host)/app:1"), credentials: AnonymousCredentials())
        let error = await #expect(throws: RegistryError.self) {
            try await repository.readBlob(RegistryFixture.blob([1]))
        }
        #expect(server.requests.count == 4)
        #expect(error?.description.contains("answered 503: unavailable: try later") == true)
        client.shutdown()
        try await server.stop()
    }
}
