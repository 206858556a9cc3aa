import OCI
import Testing

@testable import RemoteCache

/// Tests encoding and validation of BuildKit's cache config.
@Suite struct CacheConfigTests {
    static let one = Digest.of([1])
    static let two = Digest.of([2])
    static let key = Digest.of([3])
    static let other = Digest.of([4])

    private func read(_ text: String) throws -> CacheConfig { try CacheConfig(json: Array(text.utf8)) }

    @Test func `a config encodes to the same JSON as in BuildKit`() throws {
        let config = CacheConfig(
            layers: [.init(blob: Self.one, parent: nil), .init(blob: Self.two, parent: 0)],
            records: [
                .init(digest: Self.key, results: [.init(layer: 0, created: 1_500_000_000)]),
                .init(
                    digest: Self.other, inputs: [[.init(link: 0), .init(selector: "s", link: 0)]],
                    chains: [.init(layers: [0, 1], created: nil)]),
            ])
        let text = """
            {"layers":[{"blob":"\(Self.one)","parent":-1},{"blob":"\(Self.two)"}],"records":[{"digest":"\(Self.key)",\
            "layers":[{"createdAt":"1970-01-01T00:00:01.5Z","layer":0}]},{"chains":[{"createdAt":"0001-01-01T00:00:00Z",\
            "layers":[0,1]}],"digest":"\(Self.other)","inputs":[[{"link":0},{"link":0,"selector":"s"}]]}]}
            """
        #expect(String(decoding: config.json, as: UTF8.self) == text)
        #expect(try read(text) == config)
    }

    @Test func `an empty config is valid`() throws {
        #expect(try read("{}") == CacheConfig())
        #expect(try read(#"{"layers":null,"records":null}"#) == CacheConfig())
    }

    @Test func `results are the chains with all blobs present, newest first`() throws {
        let config = CacheConfig(
            layers: [
                .init(blob: Self.one, parent: nil), .init(blob: Self.two, parent: 0),
                .init(blob: Self.other, parent: 1),
            ],
            records: [
                .init(
                    digest: Self.key,
                    results: [.init(layer: 0, created: nil), .init(layer: 1, created: 5), .init(layer: 2, created: 9)],
                    chains: [.init(layers: [1, 0], created: 7)])
            ])
        let blobs = [Self.one, Self.two].map { Descriptor(mediaType: MediaType.ociLayerGzip, digest: $0, size: 1) }
        let found = ImportedCache(
            config: config, blobs: Dictionary(uniqueKeysWithValues: blobs.map { ($0.digest, $0) }))
        let results = found.results(ofRecord: 0)
        #expect(results.map { $0.layers.map(\.digest) } == [[Self.two, Self.one], [Self.one, Self.two], [Self.one]])
        #expect(results.map(\.created) == [7, 5, nil])
    }

    @Test(arguments: [
        (#"{"records":[{"digest":"KEY","inputs":[[{"link":1}]]}]}"#, CacheConfigError.recordIndex(1)),
        (#"{"records":[{"digest":"KEY","inputs":[[{"link":-1}]]}]}"#, .recordIndex(-1)),
        (#"{"records":[{"digest":"KEY","inputs":[[{"link":0}]]}]}"#, .recordLoop),
        (
            #"{"records":[{"digest":"KEY","inputs":[[{"link":1}]]},{"digest":"KEY","inputs":[[{"link":0}]]}]}"#,
            .recordLoop
        ),
        (#"{"records":[{"digest":"KEY","inputs":[null]}]}"#, .emptyInput(record: 0)),
        (#"{"records":[{"digest":"KEY","layers":[{"layer":0}]}]}"#, .layerIndex(0)),
        (#"{"records":[{"digest":"KEY","chains":[{"layers":[-3]}]}]}"#, .layerIndex(-3)),
        (#"{"layers":[{"blob":"KEY"}]}"#, .layerLoop),
        (#"{"layers":[{"blob":"KEY","parent":1},{"blob":"KEY","parent":0}]}"#, .layerLoop),
        (#"{"layers":[{"blob":"KEY","parent":-2}]}"#, .layerIndex(-2)),
    ])
    func `a config with invalid references is rejected`(_ text: String, _ error: CacheConfigError) {
        #expect(throws: error) { try read(text.replacing("KEY", with: Self.key.description)) }
    }

    @Test func `a malformed config is rejected`() {
        for text in ["", "[]", #"{"records":[{"digest":"md5:0"}]}"#, #"{"layers":[{"parent":-1}]}"#] {
            #expect(throws: CacheConfigError.self) { try read(text) }
        }
    }

    @Test func `results may not expand to too many layers`() throws {
        var config = CacheConfig()
        config.layers = (0..<CacheConfig.chainMax).map { .init(blob: Self.one, parent: $0 == 0 ? nil : $0 - 1) }
        let result = CacheConfig.Result(layer: CacheConfig.chainMax - 1, created: nil)
        let full = CacheConfig.Record(digest: Self.key, results: Array(repeating: result, count: 16))
        config.records = [full]
        try config.check()
        config.records[0].results.append(result)
        #expect(throws: CacheConfigError.self) { try config.check() }
        config.records = Array(repeating: full, count: 33)
        #expect(throws: CacheConfigError.self) { try config.check() }
    }

    @Test func `a layer with a negative size is rejected`() {
        let layer = #"{"blob":"\#(Self.one)","parent":-1,"annotations":{"diffID":"\#(Self.two)","size":-1}}"#
        #expect(throws: CacheConfigError.self) { try read(#"{"layers":[\#(layer)]}"#) }
    }

    @Test func `an overlong layer chain is rejected, and a chain of 10,000 records is sorted without a crash`() throws {
        var config = CacheConfig()
        config.layers = (0...CacheConfig.chainMax).map { .init(blob: Self.one, parent: $0 == 0 ? nil : $0 - 1) }
        #expect(throws: CacheConfigError.longChain) { try config.check() }
        config.layers = []
        let count = 10_000
        config.records = (1...count).map {
            .init(digest: Self.key, inputs: $0 == count ? [] : [[.init(link: $0)]])
        }
        #expect(try config.inputsFirst().first == count - 1)
    }
}
