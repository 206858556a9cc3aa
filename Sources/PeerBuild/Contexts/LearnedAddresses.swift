internal import Client
internal import Foundation
internal import GRPCCore
internal import Interfaces
internal import Protos
internal import SwiftProtobuf
internal import Tasks

/// The nodes of a context's cluster as they were last seen, so that the context outlasts the machines that it names.
struct LearnedAddresses: Codable, Hashable, Sendable {
    /// The time after which any command asks again; `status` and `connect` always do.
    private static let refreshSeconds: Int = 3_600
    private static let timeout: Duration = .seconds(2)
    private static let concurrentChecksMax: Int = 64

    /// The addresses of the live nodes that accept this client.
    var members: [String] = []
    /// Those of the context's own addresses that were among `members`, and no longer are.
    var former: [String] = []
    /// The addresses that did not answer in time, such as private ones; they are tried again when a refresh is due.
    var silent: [String] = []
    /// The Unix time of the last refresh that was due.
    var time: Int = 0

    var isDue: Bool { abs(Int(UnixTime.seconds) - time) > Self.refreshSeconds }

    /// Returns the addresses to try besides `former`, beginning with the context's own.
    func candidates(besides own: [String]) -> [String] {
        own.filter { !former.contains($0) } + members.filter { !own.contains($0) }
    }

    /// Takes the addresses of the nodes that are live now.
    mutating func record(members current: [String], besides own: [String]) {
        former = own.filter { (former.contains($0) || members.contains($0)) && !current.contains($0) }
        members = current
    }

    /// Asks a node for the others, and checks that the new ones accept this client; a failure changes only `time`.
    func refreshed(besides own: [String], tls: NodeConnection.TLS?) async -> LearnedAddresses {
        var result: LearnedAddresses = self
        if isDue {
            result.silent = []
            result.time = Int(UnixTime.seconds)
        }
        let known: [String] = candidates(besides: own) + former
        let listed: [String]? = await known.firstResult(limit: 2) { address in
            try? await Self.call(address, tls) {
                try await $0.administration.clientAddresses(.with { $0.known = known }, options: $1).addresses
            }
        }
        guard let listed, !listed.isEmpty else { return result }
        let new: [String] = listed.filter {
            !known.contains($0) && !result.silent.contains($0) && $0.hasPrefix("tcp://")
        }
        // Nil stands for no answer in time.
        let accepts: [Bool?] = await new.concurrentMap(limit: Self.concurrentChecksMax) { address -> Bool? in
            do {
                return try await Self.call(address, tls) { try await $0.cluster.whoAmI(.init(), options: $1) }.map {
                    _ in true
                }
            } catch {
                return false
            }
        }
        let accepting: [String] = zip(new, accepts).filter { $1 ?? false }.map(\.0)
        result.silent += zip(new, accepts).filter { $1 == nil }.map(\.0)
        result.record(members: listed.filter { known.contains($0) || accepting.contains($0) }, besides: own)
        return result
    }

    /// Returns nil after the timeout.
    private static func call<Response: Sendable>(
        _ address: String, _ tls: NodeConnection.TLS?,
        _ body: @escaping @Sendable (NodeConnection, CallOptions) async throws -> Response
    ) async throws -> Response? {
        try await withTimeout(timeout) {
            try await NodeConnection.with(anyOf: [try APIAddress(address)], tls: tls) {
                try await $0.call("status", body)
            }
        }
    }
}
