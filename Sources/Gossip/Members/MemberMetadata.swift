package import ClusterModel

/// A member's description of itself, which its alive record carries.
package struct MemberMetadata: Hashable, Sendable {
    package var name: String
    /// The advertised address, for both UDP and TCP.
    package var address: PeerAddress
    /// At most 2 further addresses, such as one of the other IP version, in the order in which they are tried.
    package var alternatives: [PeerAddress]
    /// `os/arch[/variant]`, best first.
    package var platforms: [String]
    package var labels: [String: String]
    package var version: String
    /// The number of steps that may run at once.
    package var slots: UInt16
    /// The capabilities that decide which steps it can run.
    package var capabilities: NodeCapabilities = []
    /// The size to which its cache may grow.
    package var cacheMebibytes: UInt32 = 0

    package init(
        name: String, address: PeerAddress, alternatives: [PeerAddress] = [], platforms: [String] = [],
        labels: [String: String] = [:], version: String = "", slots: UInt16 = 1
    ) {
        self.name = name
        self.address = address
        self.alternatives = alternatives
        self.platforms = platforms
        self.labels = labels
        self.version = version
        self.slots = slots
    }

    /// The maximum encoded size.
    ///
    /// An alive record must fit a 512-byte packet beside a ping: 448 plaintext bytes less header, ping and frame.
    static let encodedBytesMax = 320
    static let alternativesMax = 2
    static let nameBytesMax = 64
    static let versionBytesMax = 64
    static let platformsMax = 16
    static let labelsMax = 32
    static let textBytesMax = 255

    func encode(into writer: inout ByteWriter) {
        writer.append(text: name)
        writer.append(address)
        writer.appendVarint(alternatives.count)
        for alternative in alternatives { writer.append(alternative) }
        writer.append(slots)
        writer.append(capabilities.rawValue)
        writer.append(cacheMebibytes)
        writer.append(text: version)
        writer.appendVarint(platforms.count)
        for platform in platforms { writer.append(text: platform) }
        writer.appendVarint(labels.count)
        for (key, value) in labels.sorted(by: { $0.key < $1.key }) {
            writer.append(text: key)
            writer.append(text: value)
        }
    }

    init(from reader: inout ByteReader) throws(CodecError) {
        name = try reader.readText("name", limit: Self.nameBytesMax)
        guard !name.isEmpty else { throw .invalid(field: "name") }
        address = try reader.readAddress()
        alternatives = []
        for _ in 0..<(try reader.readVarint("alternatives", limit: Self.alternativesMax)) {
            alternatives.append(try reader.readAddress())
        }
        slots = try reader.read()
        capabilities = NodeCapabilities(rawValue: try reader.read())
        cacheMebibytes = try reader.read()
        version = try reader.readText("version", limit: Self.versionBytesMax)
        platforms = []
        for _ in 0..<(try reader.readVarint("platforms", limit: Self.platformsMax)) {
            platforms.append(try reader.readText("platform", limit: Self.textBytesMax))
        }
        labels = [:]
        for _ in 0..<(try reader.readVarint("labels", limit: Self.labelsMax)) {
            let key = try reader.readText("label", limit: Self.textBytesMax)
            guard labels.updateValue(try reader.readText("label", limit: Self.textBytesMax), forKey: key) == nil
            else { throw .invalid(field: "label") }
        }
    }

    /// Returns its addresses in order, cyclically.
    func address(at index: Int) -> PeerAddress {
        let place = index % (1 + alternatives.count)
        return place == 0 ? address : alternatives[place - 1]
    }

    /// Whether the member advertises this address.
    func isReached(at address: PeerAddress) -> Bool { self.address == address || alternatives.contains(address) }

    /// Whether other members would accept the record.
    package var isAcceptable: Bool { (try? validate()) != nil }

    /// Throws if other members would refuse the record.
    func validate() throws(GossipConfigurationError) {
        var writer = ByteWriter()
        encode(into: &writer)
        do throws(CodecError) {
            var reader = ByteReader(writer.bytes)
            _ = try MemberMetadata(from: &reader)
        } catch {
            switch error {
            case .outOfRange(let field), .invalid(let field): throw .metadataInvalid(field: field)
            case .truncated, .trailingBytes: throw .metadataInvalid(field: "metadata")
            }
        }
        guard writer.bytes.count <= Self.encodedBytesMax else {
            throw .metadataTooLarge(bytes: writer.bytes.count, limit: Self.encodedBytesMax)
        }
    }
}
