package import ClusterModel
internal import OCI

/// The stored and wire form: entries of 48 bytes, each with a key, a generation and an id, in the order of their keys.
///
/// Every fact besides the runs is an entry with the id `Run.deterministic`, whose key consists of four 64-bit words and
/// starts with a tag:
///
/// | Fact | Words 2 to 4 | Generation |
/// | --- | --- | --- |
/// | secret | those of `secretKey` | 0 |
/// | made without root | those of `lacksRootKey` | 0 |
/// | private source | its ID | 0 |
/// | origin of a step | hash of the build, hash of the identity, Unix second; all 0 for any step | of the last revocation |
/// | scope | hash of the scope | of the last revocation |
/// | write to a cache mount | first word of the run's key, mount, writer | the number of the write |
extension Lineage {
    package static let entryBytes = 48

    private static let secretKey = marker("secret")
    private static let lacksRootKey: CacheKey = marker("made without root")
    private static let sourceTag = marker("private source").word(0)
    private static let originTag: UInt64 = 0x7062_2D6F_7269_6731
    private static let scopeTag: UInt64 = 0x7062_2D73_636F_7031
    private static let writeTag = marker("write to a branch of a cache mount").word(0)
    private static let formerMountTag = marker("cache mount with access marks").word(0)
    /// The tag of nodes that did not track private sources, whose mounts may have contained any.
    private static let unmarkedMountTag = marker("cache mount").word(0)

    /// Version 0.3.0 has stored these keys with every write to a cache mount; they say nothing, and are skipped.
    private static let skippedKeys: [CacheKey] = [1, .max].map { CacheKey(words: [formerMountTag, 0, 0, $0]) }

    /// Returns the name under which version 0.2.0 has put the snapshots of a cache mount into the bucket.
    package static func formerName(ofCacheMount id: String, in scope: CacheScope) -> CacheKey {
        let hash = marker("cache mount", "\(scope.path)\0\(id)")
        return CacheKey(words: [formerMountTag, hash.word(1), hash.word(2), hash.word(3)])
    }

    package var encoded: [UInt8] {
        var facts = formerMountEntries
        if isSecret { facts[Self.secretKey] = 0 }
        if lacksRoot { facts[Self.lacksRootKey] = 0 }
        for source in accessMark.sources { facts[CacheKey(words: [Self.sourceTag, source.high, source.low])] = 0 }
        for (origin, generation) in originGenerations { facts[Self.key(of: origin)] = generation }
        for run in runs {
            for write in run.mountWrites {
                let key = CacheKey(words: [Self.writeTag, run.key.word(0), write.mount, write.writer])
                facts[key] = Int64(bitPattern: write.number)
            }
        }
        let entries = runs + facts.map { Run(key: $0, generation: $1, id: Run.deterministic) }
        var writer = ByteWriter(capacity: Self.entryBytes * entries.count)
        for entry in facts.isEmpty ? entries : entries.sorted(by: { $0.key < $1.key }) {
            writer.append(contentsOf: entry.key.digest.bytes)
            writer.append(UInt64(bitPattern: entry.generation))
            writer.append(UInt64(bitPattern: entry.id))
        }
        return writer.bytes
    }

    private static func key(of origin: Origin) -> CacheKey {
        switch origin {
        case .step(let build, let identity, let second): CacheKey(words: [originTag, build, identity, second])
        case .anyStep: CacheKey(words: [originTag])
        case .scope(let hash): CacheKey(words: [scopeTag, hash])
        }
    }

    /// Reads `encoded`.
    ///
    /// - Throws: `CodecError` if the last entry is truncated; its record is then a cache miss.
    package init(decoding bytes: [UInt8]) throws(CodecError) {
        self.init()
        var reader = ByteReader(bytes)
        var runs: [Run] = []
        var writes: [UInt64: [MountWrite]] = [:]
        while reader.remaining > 0 {
            let key = CacheKey(try reader.readDigest())
            let generation = Int64(bitPattern: try reader.read(UInt64.self))
            let entry = Run(key: key, generation: generation, id: Int64(bitPattern: try reader.read(UInt64.self)))
            switch entry.id == Run.deterministic ? key.word(0) : nil {
            case Self.secretKey.word(0), Self.unmarkedMountTag: markSecret()
            case Self.lacksRootKey.word(0): lacksRoot = true
            case Self.sourceTag: add(AccessMark(sources: [SourceID(high: key.word(1), low: key.word(2))]))
            case Self.originTag where key == Self.key(of: .anyStep): add(.anyStep, generation: generation)
            case Self.originTag:
                add(.step(build: key.word(1), identity: key.word(2), second: key.word(3)), generation: generation)
            case Self.scopeTag: add(.scope(key.word(1)), generation: generation)
            case Self.writeTag:
                writes[key.word(1), default: []].append(
                    MountWrite(mount: key.word(2), writer: key.word(3), number: UInt64(bitPattern: generation)))
            case Self.formerMountTag:
                if !Self.skippedKeys.contains(key) { formerMountEntries[key] = generation }
            default: runs.append(entry)
            }
        }
        for index in runs.indices where !writes.isEmpty {
            runs[index].mountWrites = writes[runs[index].key.word(0)] ?? []
        }
        replaceRuns(with: runs)
    }
}

extension CacheKey {
    /// Missing words are 0.
    fileprivate init(words: [UInt64]) {
        var writer = ByteWriter()
        for index in 0..<Digest.byteCount / 8 { writer.append(index < words.count ? words[index] : 0) }
        guard let digest = Digest(bytes: writer.bytes) else { preconditionFailure("a key of \(words.count) words") }
        self.init(digest)
    }

    func word(_ index: Int) -> UInt64 {
        digest.bytes[index * 8..<index * 8 + 8].reduce(0) { $0 << 8 | UInt64($1) }
    }
}
