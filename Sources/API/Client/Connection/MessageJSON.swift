package import Protos
internal import SwiftProtobuf

extension Peerbuild_V1_ExplainResponse {
    /// One line of protobuf's JSON form.
    package func jsonText() throws -> String { try jsonString() }
}

extension Peerbuild_V1_WhyResponse {
    /// One line of protobuf's JSON form.
    package func jsonText() throws -> String { try jsonString() }
}

extension Moby_Buildkit_V1_UsageRecord {
    /// When it was made, in Unix seconds.
    package var createdSeconds: Double { Double(createdAt.seconds) + Double(createdAt.nanos) / 1e9 }

    /// When it was used last, in Unix seconds; when it was made if that was never.
    package var lastUsedSeconds: Double {
        hasLastUsedAt ? Double(lastUsedAt.seconds) + Double(lastUsedAt.nanos) / 1e9 : createdSeconds
    }
}
