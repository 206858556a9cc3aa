package import ClusterModel
internal import UVLoop

/// A seed as given to `--join`.
package enum SeedName: Hashable, Sendable, CustomStringConvertible {
    /// `HOST:PORT`, whose host is an address or a DNS name.
    case endpoint(PeerAddress)
    /// A DNS name without a port.
    ///
    /// Its SRV records are used, or its own addresses if it has none.
    case service(String)

    /// The prefix of the SRV name for a bare name (RFC 2782).
    package static let servicePrefix = "_peerbuild._udp."
    /// The port of a bare name without SRV records.
    package static let defaultPort: UInt16 = 7_946
    /// RFC 1035, 2.3.4.
    private static let nameBytesMax = 253

    /// Parses a seed; nil if it is neither form.
    package init?(_ text: String) {
        if let address = PeerAddress(text), address.port > 0 {
            self = .endpoint(address)
            return
        }
        let isName: Bool = text.allSatisfy { $0.isASCII && ($0.isLetter || $0.isNumber || "-_.".contains($0)) }
        guard isName, (1...Self.nameBytesMax).contains(text.utf8.count) else { return nil }
        self = .service(text)
    }

    package var description: String {
        switch self {
        case .endpoint(let address): "\(address)"
        case .service(let name): name
        }
    }
}

extension PeerLinks {
    /// Resolves a seed to its current addresses, best first, without caching.
    package nonisolated func resolve(_ seed: SeedName) async throws -> [PeerAddress] {
        switch seed {
        case .endpoint(let address): try await resolve(endpoint: address)
        case .service(let name): try await resolve(service: name)
        }
    }

    private nonisolated func resolve(service name: String) async throws -> [PeerAddress] {
        let isWhole = name.hasPrefix("_")
        do {
            let records = try await loop.serviceRecords(of: isWhole ? name : SeedName.servicePrefix + name)
            var found: [PeerAddress] = []
            var failure: (any Error)?
            for record in records {
                do {
                    found += try await resolve(endpoint: PeerAddress(host: record.target, port: record.port))
                } catch {
                    failure = error
                }
            }
            if let failure, found.isEmpty { throw failure }
            guard found.isEmpty else { return found }
        } catch let error as ServiceLookupError {
            guard !isWhole else { throw WireError.unresolved(name: name, reason: error.reason) }
        }
        guard !isWhole else { throw WireError.unresolved(name: name, reason: "it has no SRV records") }
        return try await resolve(endpoint: PeerAddress(host: name, port: SeedName.defaultPort))
    }

    private nonisolated func resolve(endpoint: PeerAddress) async throws -> [PeerAddress] {
        do {
            return try await loop.resolve(host: endpoint.host, port: endpoint.port).map { PeerAddress($0) }
        } catch {
            throw WireError.unresolved(name: endpoint.host, reason: error.description)
        }
    }
}
