package import CacheMap
package import ClusterModel
package import Foundation
package import Interfaces
package import OCI
package import Solver
internal import SwiftProtobuf
package import Transfer

/// Converts between the cluster's values and their protobuf messages, and validates what peers send.
package enum PeerMessage {
    /// The maximum number of layers in a chain; overlayfs allows 500.
    package static let layersMax = 512
    package static let outputsMax = 256
    /// The maximum number of holders of one result; only a few are ever contacted.
    static let holdersMax = 1_024

    /// Decodes a digest and checks its length.
    package static func digest(_ bytes: Data) throws(PeerCallError) -> Digest {
        guard let digest = Digest(bytes: bytes) else { throw .malformed("a digest of \(bytes.count) bytes") }
        return digest
    }

    /// Checks that a peer's text has at most `bytesMax` bytes and no control characters.
    package static func text(_ text: String, bytesMax: Int) throws(PeerCallError) -> String {
        guard text.utf8.count <= bytesMax, !text.utf8.contains(where: { $0 < 0x20 || $0 == 0x7F }) else {
            throw .malformed("a text with control characters or more than \(bytesMax) bytes")
        }
        return text
    }

    /// Encodes a layer with its blob, if it has one.
    package static func layer(_ layer: LayerDescriptor) -> Peerbuild_Peer_V1_Layer {
        .with {
            $0.id = Data(layer.id.bytes)
            $0.bytes = layer.bytes
            if let diffID = layer.diffID { $0.diffID = Data(diffID.bytes) }
            if let blob = layer.blob {
                $0.blob = Peerbuild_Peer_V1_Blob(blob)
                $0.blob.annotations = blob.annotations ?? [:]
            }
            $0.created = layer.created ?? 0
        }
    }

    /// Decodes a layer and checks its sizes.
    package static func layer(_ message: Peerbuild_Peer_V1_Layer) throws(PeerCallError) -> LayerDescriptor {
        guard (0...LayerDescriptor.bytesMax).contains(message.bytes) else {
            throw .malformed("a layer of \(message.bytes) bytes; \(LayerDescriptor.bytesMax) is the limit")
        }
        var blob: Descriptor?
        if message.hasBlob {
            guard (0...LayerDescriptor.bytesMax).contains(message.blob.size) else {
                throw .malformed("a blob of \(message.blob.size) bytes; \(LayerDescriptor.bytesMax) is the limit")
            }
            blob = Descriptor(
                mediaType: message.blob.mediaType, digest: try digest(message.blob.digest), size: message.blob.size,
                annotations: message.blob.annotations.isEmpty ? nil : message.blob.annotations)
        }
        var layer = LayerDescriptor(
            id: try digest(message.id), bytes: message.bytes,
            diffID: message.diffID.isEmpty ? nil : try digest(message.diffID), blob: blob)
        if message.created > 0 { layer.created = message.created }
        return layer
    }

    /// Encodes a snapshot's layers.
    ///
    /// Nil is an output that the step did not produce, which differs from an empty snapshot.
    package static func chain(_ chain: LayerChain?) -> Peerbuild_Peer_V1_Chain {
        .with {
            $0.absent = chain == nil
            $0.layers = chain?.layers.map(layer) ?? []
        }
    }

    /// Decodes a chain of at most `layersMax` layers.
    package static func chain(_ message: Peerbuild_Peer_V1_Chain) throws(PeerCallError) -> LayerChain? {
        guard !message.absent else { return nil }
        guard message.layers.count <= layersMax else { throw .malformed("a chain of \(message.layers.count) layers") }
        return LayerChain(try message.layers.map(layer))
    }

    /// Encodes a result with its canonical key.
    package static func record(_ record: FoundRecord) -> Peerbuild_Peer_V1_Record {
        .with {
            $0.canonicalKey = Data(record.canonicalKey.digest.bytes)
            $0.outputs = record.result.outputs.map(chain)
            $0.holders = record.result.holders.map(id)
            $0.lineage = Data(record.result.lineage.encoded)
            $0.reads = Data(record.reads.encoded)
            $0.scope = record.scope.path
        }
    }

    /// Decodes a record with at most `outputsMax` outputs and `holdersMax` holders.
    package static func record(_ message: Peerbuild_Peer_V1_Record) throws(PeerCallError) -> FoundRecord {
        guard message.outputs.count <= outputsMax else { throw .malformed("\(message.outputs.count) outputs") }
        let outputs: [LayerChain?] = try message.outputs.map(chain)
        return FoundRecord(
            canonicalKey: CacheKey(try digest(message.canonicalKey)),
            result: VertexResult(
                outputs: outputs, holders: try holders(message.holders), lineage: try lineage(message.lineage)),
            reads: try lineage(message.reads), scope: try scope(message.scope))
    }

    package static func accessMark(_ mark: AccessMark) -> Data {
        var writer = ByteWriter()
        if mark != AccessMark() { mark.encode(to: &writer) }
        return Data(writer.bytes)
    }

    /// Decodes an access mark; throws if it is truncated or too large.
    package static func accessMark(_ bytes: Data) throws(PeerCallError) -> AccessMark {
        guard !bytes.isEmpty else { return AccessMark() }
        var reader = ByteReader([UInt8](bytes))
        guard let mark = try? AccessMark(from: &reader) else { throw .malformed("an invalid access mark") }
        return mark
    }

    /// Decodes a lineage; throws if it is truncated.
    package static func lineage(_ bytes: Data) throws(PeerCallError) -> Lineage {
        do { return try Lineage(decoding: [UInt8](bytes)) } catch {
            throw .malformed("a lineage of \(bytes.count) bytes")
        }
    }

    private static func holders(_ ids: [UInt64]) throws(PeerCallError) -> [Holder] {
        guard ids.count <= holdersMax else { throw .malformed("\(ids.count) holders") }
        return ids.map(holder)
    }

    /// Stands for the bucket among the IDs of nodes.
    private static let bucketID = UInt64.max - 1

    private static func id(of holder: Holder) -> UInt64 { holder.node?.rawValue ?? bucketID }

    private static func holder(_ id: UInt64) -> Holder { id == bucketID ? .bucket : .node(PeerID(rawValue: id)) }

    /// Encodes the bearer challenge of a registry.
    package static func tokenRequest(_ request: RegistryTokenRequest) -> Peerbuild_Peer_V1_RegistryTokenRequest {
        .with {
            $0.host = request.host
            $0.realm = request.realm
            $0.service = request.service
            $0.scopes = request.scopes
            $0.needsLogin = request.needsLogin
        }
    }

    /// Decodes the bearer challenge of a registry.
    package static func tokenRequest(_ message: Peerbuild_Peer_V1_RegistryTokenRequest) -> RegistryTokenRequest {
        var request: RegistryTokenRequest = RegistryTokenRequest(
            host: message.host, realm: message.realm, service: message.service, scopes: message.scopes)
        request.needsLogin = message.needsLogin
        return request
    }

    /// Encodes the part of a snapshot that an op reads.
    package static func selection(_ selection: ContentSelection) -> Peerbuild_Peer_V1_Selection {
        .with {
            $0.path = selection.path
            $0.wildcards = selection.allowsWildcards
            $0.followsSymlinks = selection.followsSymlinks
            $0.include = selection.includePatterns
            $0.exclude = selection.excludePatterns
            $0.required = selection.requiredPaths
        }
    }

    /// Decodes a selection; its patterns are validated where they are used.
    package static func selection(_ message: Peerbuild_Peer_V1_Selection) -> ContentSelection {
        ContentSelection(
            path: message.path, allowsWildcards: message.wildcards, followsSymlinks: message.followsSymlinks,
            includePatterns: message.include, excludePatterns: message.exclude, requiredPaths: message.required)
    }

    /// Encodes a prefetch request; no selections means the whole snapshot.
    package static func prefetch(_ reading: SnapshotSelection) -> Peerbuild_Peer_V1_Prefetch {
        .with {
            $0.input = input(reading.tree)
            $0.selections = (reading.selections ?? []).map(selection)
        }
    }

    /// Decodes a prefetch request, with the checks of `input`.
    package static func prefetch(_ message: Peerbuild_Peer_V1_Prefetch) throws(PeerCallError) -> SnapshotSelection {
        SnapshotSelection(
            tree: try input(message.input),
            selections: message.selections.isEmpty ? nil : message.selections.map(selection))
    }

    /// Adds a step's transfer statistics to its final message.
    package static func set(_ moved: TransferredBytes, in message: inout Peerbuild_Peer_V1_ExecuteEvent.Finished) {
        message.pulledBytes = moved.pulled
        message.deduplicatedBytes = moved.deduplicated
        message.resumedBytes = moved.resumed
        message.leftOutBytes = moved.leftOut
        message.registryBytes = moved.registry
        message.prefetchedBytes = moved.prefetched
        message.servedBytes = served(moved)
    }

    /// Decodes a step's transfer statistics, which are only informational.
    package static func moved(_ message: Peerbuild_Peer_V1_ExecuteEvent.Finished) -> TransferredBytes {
        var moved = TransferredBytes()
        moved.pulled = max(0, message.pulledBytes)
        moved.deduplicated = max(0, message.deduplicatedBytes)
        moved.resumed = max(0, message.resumedBytes)
        moved.leftOut = max(0, message.leftOutBytes)
        moved.registry = max(0, message.registryBytes)
        moved.prefetched = max(0, message.prefetchedBytes)
        moved.served = served(message.servedBytes)
        return moved
    }

    /// Adds an export's transfer statistics to its final message.
    package static func set(_ moved: TransferredBytes, in message: inout Peerbuild_Peer_V1_ExportEvent.Done) {
        message.pulledBytes = moved.pulled
        message.deduplicatedBytes = moved.deduplicated
        message.resumedBytes = moved.resumed
        message.registryBytes = moved.registry
        message.servedBytes = served(moved)
    }

    /// Decodes an export's transfer statistics, which are only informational.
    package static func moved(_ message: Peerbuild_Peer_V1_ExportEvent.Done) -> TransferredBytes {
        var moved = TransferredBytes()
        moved.pulled = max(0, message.pulledBytes)
        moved.deduplicated = max(0, message.deduplicatedBytes)
        moved.resumed = max(0, message.resumedBytes)
        moved.registry = max(0, message.registryBytes)
        moved.served = served(message.servedBytes)
        return moved
    }

    private static func served(_ moved: TransferredBytes) -> [UInt64: Int64] {
        Dictionary(moved.served.map { (id(of: $0), $1) }) { $0 &+ $1 }
    }

    /// Ignores an oversized list instead of failing, because it is only informational.
    private static func served(_ bytes: [UInt64: Int64]) -> [Holder: Int64] {
        guard bytes.count <= holdersMax else { return [:] }
        return Dictionary(bytes.map { (holder($0), max(0, $1)) }) { $0 &+ $1 }
    }

    /// Encodes a failure with its exit code and cause.
    package static func failure(_ failure: VertexFailure) -> Peerbuild_Peer_V1_Failure {
        // The failure must fit into a message even if its snapshots do not.
        let left = failure.left.map { $0.map(input) ?? .init() }
        let leftBytes = left.reduce(0) { $0 + ((try? $1.serializedData().count) ?? 0) }
        return .with {
            $0.message = failure.message
            $0.hasExitCode_p = failure.exitCode != nil
            $0.exitCode = failure.exitCode ?? 0
            $0.cancelled = failure.isCancelled
            $0.cause = failure.cause.code
            $0.left = leftBytes <= leftBytesMax ? left : []
            $0.action = failure.action.map { UInt32($0 + 1) } ?? 0
            if let kill = failure.oomKill {
                $0.oomNode = kill.node.rawValue
                $0.oomAvailableBytes = kill.availableBytes
            }
        }
    }

    /// The maximum number of snapshots of a failure; a longer list is ignored.
    private static let leftMax = 1_024
    private static let leftBytesMax = 512 << 10

    /// Decodes a failure.
    ///
    /// An unknown cause becomes unclear, and invalid snapshots are ignored.
    package static func failure(_ message: Peerbuild_Peer_V1_Failure) -> VertexFailure {
        var failure = VertexFailure(
            message.message, exitCode: message.hasExitCode_p ? message.exitCode : nil, isCancelled: message.cancelled,
            cause: FailureCause(code: message.cause))
        if message.left.count <= leftMax {
            failure.left = message.left.map { $0.holders.isEmpty ? nil : try? input($0) }
        }
        if message.action > 0, message.action <= leftMax { failure.action = Int(message.action) - 1 }
        if message.hasOomNode {
            failure.oomKill = OOMKill(
                node: PeerID(rawValue: message.oomNode),
                availableBytes: StepUsage.clamped(bytes: message.oomAvailableBytes))
        }
        return failure
    }

    /// Encodes a snapshot with its holders.
    package static func input(_ input: Assignment.Input) -> Peerbuild_Peer_V1_Input {
        .with {
            $0.chain = chain(input.chain)
            $0.holders = input.holders.map(id)
        }
    }

    /// Decodes a snapshot, and checks the numbers of its layers and holders.
    package static func input(_ message: Peerbuild_Peer_V1_Input) throws(PeerCallError) -> Assignment.Input {
        Assignment.Input(
            chain: try chain(message.chain) ?? .scratch, holders: try holders(message.holders))
    }

    package static func identity(_ identity: BuildIdentity) -> Peerbuild_Peer_V1_BuildIdentity {
        var message = Peerbuild_Peer_V1_BuildIdentity()
        message.id = identity.id.rawValue
        message.priority = Int32(identity.priority.rawValue)
        message.entitlements = identity.entitlements.map(\.rawValue).sorted()
        message.secretSharingScopes = identity.secretSharingScopes.map(\.path).sorted()
        message.scope = identity.scope.path
        message.client = identity.client
        message.egress = egress(identity.egress)
        message.cacheTtl = identity.expiry?.ttl ?? 0
        message.started = identity.expiry?.started ?? 0
        message.project = identity.project
        message.settings = identity.settings?.rawValue ?? 0
        message.stepTimeoutSeconds = UInt32(clamping: identity.stepTimeout?.components.seconds ?? 0)
        return message
    }

    package static func identity(_ message: Peerbuild_Peer_V1_BuildIdentity) throws(PeerCallError) -> BuildIdentity {
        var identity = BuildIdentity(
            id: BuildID(message.id), priority: BuildPriority(code: message.priority),
            entitlements: Set(message.entitlements.map { Entitlement($0) }))
        identity.secretSharingScopes = Set(try message.secretSharingScopes.map(scope))
        identity.scope = try scope(message.scope)
        identity.client = message.client
        identity.egress = egress(message.egress)
        identity.expiry = CacheExpiry(ttl: message.cacheTtl, started: message.started)
        identity.project = message.project
        identity.settings = SettingsID(rawValue: message.settings)
        if message.stepTimeoutSeconds > 0 { identity.stepTimeout = .seconds(message.stepTimeoutSeconds) }
        return identity
    }

    package static func egress(_ all: [EgressRules]) -> [Peerbuild_Peer_V1_EgressRules] {
        all.map { rules in
            .with {
                $0.hasAllowList_p = rules.allow != nil
                $0.allow = rules.allow ?? []
                $0.deny = rules.deny
                $0.deniesLoopback = rules.allowsLoopback == false
            }
        }
    }

    package static func egress(_ messages: [Peerbuild_Peer_V1_EgressRules]) -> [EgressRules] {
        messages.map {
            EgressRules(
                allow: $0.hasAllowList_p ? $0.allow : nil, deny: $0.deny,
                allowsLoopback: $0.deniesLoopback ? false : nil)
        }
    }

    package static func scope(_ path: String) throws(PeerCallError) -> CacheScope {
        guard let scope = CacheScope(path) else { throw .malformed("an invalid cache scope") }
        return scope
    }

    package static func capture(_ capture: ProxyCapture) -> Peerbuild_Peer_V1_ProxyCapture {
        var message = Peerbuild_Peer_V1_ProxyCapture()
        message.materials = capture.materials.mapValues(\.description)
        message.incomplete = capture.incomplete.map { entry in
            .with {
                $0.method = entry.method ?? ""
                $0.url = entry.uri ?? ""
                $0.reason = entry.reason
            }
        }
        return message
    }

    package static func capture(_ message: Peerbuild_Peer_V1_ProxyCapture) throws(PeerCallError) -> ProxyCapture {
        var capture = ProxyCapture()
        capture.materials = message.materials.compactMapValues { Digest($0) }
        guard capture.materials.count == message.materials.count else { throw .malformed("an invalid digest") }
        capture.incomplete = message.incomplete.map {
            .init(method: $0.method.isEmpty ? nil : $0.method, uri: $0.url.isEmpty ? nil : $0.url, reason: $0.reason)
        }
        return capture
    }

    package static func requester(_ requester: Requester) -> Peerbuild_Peer_V1_Requester {
        var message = Peerbuild_Peer_V1_Requester()
        switch requester {
        case .build(let id): message.build = id.rawValue
        case .vertex(let id):
            message.vertex = Data(id.digest.bytes)
            message.salt = id.salt
        }
        return message
    }

    package static func requester(_ message: Peerbuild_Peer_V1_Requester) throws(PeerCallError) -> Requester {
        guard !message.vertex.isEmpty else { return .build(BuildID(message.build)) }
        return .vertex(VertexID(digest: try digest(message.vertex), salt: message.salt))
    }

    package static func progress(_ status: ProgressStatus) -> Peerbuild_Peer_V1_ExecuteEvent.Progress {
        var message = Peerbuild_Peer_V1_ExecuteEvent.Progress()
        message.id = status.id
        message.name = status.action
        message.done = status.isDone
        message.current = status.current
        message.total = status.total
        return message
    }

    package static func progress(_ message: Peerbuild_Peer_V1_ExecuteEvent.Progress) -> ProgressStatus {
        ProgressStatus(
            message.id, action: message.name, current: message.current, total: message.total, isDone: message.done)
    }

    /// Encodes a step's estimate.
    package static func estimate(_ estimate: StepEstimate) -> Peerbuild_Peer_V1_StepEstimate {
        var message = Peerbuild_Peer_V1_StepEstimate()
        message.seconds = estimate.seconds
        message.chainSeconds = estimate.chainSeconds
        message.buildSeconds = estimate.buildSeconds
        message.small = estimate.isSmall
        if let seconds = estimate.segmentSeconds { message.segmentSeconds = seconds }
        message.memoryBytes = estimate.memoryBytes
        if let cpus = estimate.cpus { message.cpus = cpus }
        return message
    }

    /// Decodes an estimate and clamps its values to the valid range.
    package static func estimate(_ message: Peerbuild_Peer_V1_StepEstimate) -> StepEstimate {
        var estimate = StepEstimate(
            seconds: message.seconds, chainSeconds: message.chainSeconds,
            buildSeconds: message.buildSeconds, isSmall: message.small)
        if message.hasSegmentSeconds { estimate.segmentSeconds = StepEstimate.clamped(message.segmentSeconds) }
        estimate.memoryBytes = StepUsage.clamped(bytes: message.memoryBytes)
        if message.hasCpus { estimate.cpus = cpus(message.cpus) }
        return estimate
    }

    /// Clamps a number of CPUs to more than any machine has; NaN becomes 0.
    package static func cpus(_ count: Double) -> Double { count > 0 ? min(count, 65_536) : 0 }

    /// Encodes the usage of a step's run.
    package static func usage(_ usage: StepUsage) -> Peerbuild_Peer_V1_ExecuteEvent.Usage {
        var message = Peerbuild_Peer_V1_ExecuteEvent.Usage()
        message.seconds = usage.seconds
        message.peakBytes = usage.peakBytes
        message.cpuSeconds = usage.cpuSeconds
        message.cpuWaitSeconds = usage.cpuWaitSeconds
        if let bytes = usage.availableBytes { message.availableBytes = bytes }
        message.build = usage.build
        message.oomKilled = usage.oomKills > 0
        message.shortOfMemory = usage.isShortOfMemory
        message.shortOfCpu = usage.isShortOfCPU
        if let sample = usage.sample {
            message.sample.cpus = sample.cpus
            message.sample.memoryBytes = sample.memoryBytes
            message.sample.programs = sample.programs
        }
        return message
    }

    /// Decodes a usage and clamps its values.
    package static func usage(_ message: Peerbuild_Peer_V1_ExecuteEvent.Usage) -> StepUsage {
        // More than a thousand CPUs use in a month, and still a number of nanoseconds that fits 63 bits.
        let seconds = { (value: Double) in value > 0 ? min(value, 4e9) : 0 }
        var usage = StepUsage(
            seconds: max(0.001, seconds(message.seconds)), cpuSeconds: seconds(message.cpuSeconds),
            peakBytes: StepUsage.clamped(bytes: message.peakBytes))
        usage.cpuWaitSeconds = seconds(message.cpuWaitSeconds)
        if message.hasAvailableBytes { usage.availableBytes = StepUsage.clamped(bytes: message.availableBytes) }
        usage.build = message.build
        usage.oomKills = message.oomKilled ? 1 : 0
        usage.isShortOfMemory = message.shortOfMemory
        usage.isShortOfCPU = message.shortOfCpu
        if message.hasSample {
            usage.sample = StepUsage.Sample(
                cpus: seconds(message.sample.cpus), memoryBytes: StepUsage.clamped(bytes: message.sample.memoryBytes),
                programs: message.sample.programs.prefix(StepUsage.Sample.programsMax).map { String($0.prefix(64)) })
        }
        return usage
    }
}

extension Peerbuild_Peer_V1_Blob {
    /// Encodes a descriptor without its annotations.
    package init(_ blob: Descriptor) {
        self = .with {
            $0.mediaType = blob.mediaType
            $0.digest = Data(blob.digest.bytes)
            $0.size = blob.size
        }
    }
}

/// Identifies the coordinator's client sessions that a step on another node may use.
package enum Requester: Hashable, Sendable {
    /// The session of one build.
    case build(BuildID)
    /// The sessions of all builds that share the vertex.
    case vertex(VertexID)
}
