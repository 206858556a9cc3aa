package import Admission
package import ClusterModel
package import LLB
internal import Solver

/// What is known of a step from its earlier runs.
package struct StepProfile: Hashable, Sendable {
    /// The weight of the newest run in the averages.
    private static let newestWeight = 0.3
    /// A lower use of memory or CPU reduces the estimate by the difference divided by this number.
    private static let decayDivisor: Int64 = 8
    /// The same for a use that is higher than the lowest one.
    private static let riseDivisor: Int64 = 64

    /// The run time, as an exponentially weighted moving average; nil if no run has succeeded.
    package var seconds: Double?
    /// The size of the layers that it writes, averaged in the same way.
    package var resultBytes: Int64 = 0
    /// Its peak memory; 0 if unknown.
    package var memoryBytes: Int64 = 0
    /// About the lowest of its recent peaks, which is far lower if several projects have a step of this name; 0 if unknown.
    package var memoryBytesMin: Int64 = 0
    /// Whether `memoryBytes` comes from an OOM kill or from a similar step, and not from a complete run of this one.
    package var isMemoryGuessed = false
    /// The CPUs that it keeps busy on average; nil if unknown.
    package var cpus: Double?
    /// The time of the last change in nanoseconds since 1970; of two versions, the later one wins.
    package var updated: Int64 = 0

    package init() {}

    /// Adds a successful run.
    ///
    /// Memory and CPUs rise at once and decay slowly: too low an estimate causes OOM kills, too high a one only waiting.
    package mutating func add(seconds run: Double, resultBytes written: Int64 = 0, usage: StepUsage? = nil) {
        let (run, weight) = (StepEstimate.clamped(run), seconds == nil ? 1 : Self.newestWeight)
        seconds = (seconds ?? 0) * (1 - weight) + run * weight
        resultBytes += Int64(Double(StepUsage.clamped(bytes: written) - resultBytes) * weight)
        guard let usage else { return }
        if let used = usage.cpus { cpus = max(used, cpus.map { $0 - ($0 - used) / Double(Self.decayDivisor) } ?? 0) }
        guard usage.peakBytes > 0 else { return }
        let lowest = memoryBytesMin > 0 ? memoryBytesMin : usage.peakBytes
        memoryBytesMin = min(usage.peakBytes, lowest + (usage.peakBytes - lowest) / Self.riseDivisor)
        let earlier = isMemoryGuessed ? 0 : memoryBytes - (memoryBytes - usage.peakBytes) / Self.decayDivisor
        memoryBytes = max(usage.peakBytes, min(earlier, usage.availableBytes ?? .max))
        isMemoryGuessed = false
    }

    /// Adds a run that was killed, which shows only a lower bound.
    package mutating func add(_ kill: OOMKill) {
        guard memoryBytes <= kill.availableBytes else { return }
        memoryBytes = StepUsage.clamped(bytes: 2 * kill.availableBytes)
        isMemoryGuessed = true
    }
}

/// Identifies a step across builds, by hashes of its name.
package struct StepName: Hashable, Sendable {
    /// The length of the part of a name that `similar` covers.
    private static let bytesMax = 200
    /// The length of Git's short commit IDs; this many hexadecimal digits are a number.
    private static let commitDigitsMin = 7

    package let exact: UInt64
    /// Equal for names that differ only in numbers and in the values of variables, such as versions and commits.
    package let similar: UInt64

    /// `name` is a `Vertex.profileName`, or just a name.
    package init(_ name: String) {
        let parts = name.utf8.split(separator: 0, maxSplits: 1, omittingEmptySubsequences: false)
        exact = Self.hash(parts[0])
        similar = Self.hash(Self.normalize(parts[parts.count - 1]))
    }

    /// The distinct hashes.
    package var hashes: [UInt64] { exact == similar ? [exact] : [exact, similar] }

    /// FNV-1a.
    ///
    /// A client that makes names collide confuses only the steps of its own scope.
    private static func hash(_ name: some Sequence<UInt8>) -> UInt64 {
        var hash: UInt64 = 0xcbf2_9ce4_8422_2325
        for byte in name { hash = (hash ^ UInt64(byte)) &* 0x100_0000_01b3 }
        return hash
    }

    /// Removes the parts of a step's name that vary between builds: each number becomes `#`, and each run of whitespace
    /// one space.
    private static func normalize(_ name: Substring.UTF8View) -> [UInt8] {
        let (blank, mark) = (UInt8(ascii: " "), UInt8(ascii: "#"))
        var normal: [UInt8] = []
        var rest = name[...]
        while let byte = rest.first, normal.count < bytesMax {
            let digits = rest.prefix { "0123456789abcdef".utf8.contains($0) }
            let isNumber = digits.count >= commitDigitsMin || (UInt8(ascii: "0")...UInt8(ascii: "9")).contains(byte)
            rest = rest.dropFirst(digits.count >= commitDigitsMin ? digits.count : 1)
            let next = isNumber ? mark : byte <= blank ? blank : byte
            if next != normal.last ?? blank || next != blank && next != mark { normal.append(next) }
        }
        return normal
    }
}

extension Vertex {
    /// The shortest value of a variable that is taken for one where a name contains it.
    private static let valueBytesMin = 4

    /// Its name and, after a zero byte, the name without the values of the variables that a frontend has expanded in it.
    package var profileName: String {
        guard case .exec(let exec) = operation.op else { return name }
        let values: [[UInt8]] = exec.meta.env.map { Array($0.utf8.drop { $0 != UInt8(ascii: "=") }.dropFirst()) }
        var masked = Array(name.utf8.prefix(1_024))
        for value in values.filter({ $0.count >= Self.valueBytesMin }).sorted(by: { $0.count > $1.count })
        where masked.indices.contains(where: { masked[$0] == value.first && masked[$0...].starts(with: value) }) {
            masked.replace(value, with: [UInt8(ascii: "#")])
        }
        return name + "\0" + String(decoding: masked, as: UTF8.self)
    }
}

/// The profiles of steps by cache scope and name.
///
/// Like the cache, a build writes only those of its own scope, and reads those of its ancestors too.
package struct StepProfiles: Sendable {
    /// A profile with its key, as nodes exchange and store it.
    package struct Entry: Hashable, Sendable {
        package var scope: CacheScope
        /// One of `StepName.hashes`.
        package var name: UInt64
        package var profile: StepProfile

        package init(scope: CacheScope, name: UInt64, profile: StepProfile) {
            self.scope = scope
            self.name = name
            self.profile = profile
        }
    }

    private struct Table: Sendable {
        /// The team, or nil for all untrusted scopes together.
        var tenant: String?
        var profiles: [UInt64: StepProfile] = [:]
    }

    /// The maximum number of entries; most steps have two.
    package static let entriesMax = StateLimit.stepProfiles.capacity

    private var tables: [CacheScope: Table] = [:]
    /// The number of entries.
    package private(set) var count = 0
    /// Increases with each change.
    package private(set) var version = 0

    package init() {}

    /// Returns the profile of a step, or else of a similar one, from the nearest scope that has it.
    package func profile(of name: StepName, in scope: CacheScope) -> StepProfile? {
        let readable = scope.readable.compactMap { tables[$0] }
        if let own = readable.compactMap({ $0.profiles[name.exact] }).first { return own }
        guard var similar = readable.compactMap({ $0.profiles[name.similar] }).first else { return nil }
        similar.isMemoryGuessed = true
        similar.cpus = nil
        return similar
    }

    /// Whether this step has a profile in this very scope.
    package func contains(_ name: StepName, in scope: CacheScope) -> Bool { tables[scope]?.profiles[name.exact] != nil }

    /// Returns the entries with these hashes that a scope may read.
    package func entries(named names: [UInt64], for scope: CacheScope) -> [Entry] {
        scope.readable.flatMap { scope in
            names.compactMap { name in
                tables[scope]?.profiles[name].map { Entry(scope: scope, name: name, profile: $0) }
            }
        }
    }

    /// All entries, in no particular order.
    package var entries: [Entry] {
        tables.flatMap { scope, table in table.profiles.map { Entry(scope: scope, name: $0.key, profile: $0.value) } }
    }

    /// Changes the profiles of a step and of similar ones, and returns them; `now` is in nanoseconds since 1970.
    @discardableResult
    package mutating func update(
        _ name: StepName, in scope: CacheScope, of account: Account, at now: Int64,
        _ change: (inout StepProfile) -> Void
    ) -> [Entry] {
        let changed = name.hashes.map { hash in
            var profile = tables[scope]?.profiles[hash] ?? StepProfile()
            let updated = max(now, profile.updated + 1)
            change(&profile)
            profile.updated = updated
            return Entry(scope: scope, name: hash, profile: profile)
        }
        for entry in changed { merge(entry, of: account) }
        return changed
    }

    /// Stores an entry unless a later version is known; `account` is that of its scope.
    package mutating func merge(_ entry: Entry, of account: Account) {
        let known = tables[entry.scope]?.profiles[entry.name]
        guard known?.updated ?? .min < entry.profile.updated else { return }
        tables[entry.scope, default: Table(tenant: account.isUntrusted ? nil : account.tenant)].profiles[entry.name] =
            entry.profile
        version += 1
        if known == nil { count += 1 }
        if count > Self.entriesMax { evict() }
    }

    /// Removes the oldest tenth of the tenant with the most entries, so that no tenant displaces a smaller one.
    private mutating func evict() {
        let counts = Dictionary(tables.values.map { ($0.tenant, $0.profiles.count) }, uniquingKeysWith: +)
        guard let largest = counts.max(by: { ($0.value, $0.key ?? "/") < ($1.value, $1.key ?? "/") }) else { return }
        let oldest = entries.filter { tables[$0.scope]?.tenant == largest.key }.sorted {
            ($0.profile.updated, $0.name, $0.scope) < ($1.profile.updated, $1.name, $1.scope)
        }
        for entry in oldest.prefix(largest.value / 10 + 1) {
            tables[entry.scope]?.profiles[entry.name] = nil
            if tables[entry.scope]?.profiles.isEmpty == true { tables[entry.scope] = nil }
            count -= 1
        }
    }
}
