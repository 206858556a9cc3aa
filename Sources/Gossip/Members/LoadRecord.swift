package import ClusterModel

/// How busy a member is; rides in each of its pings and acks.
///
/// Twelve bytes on the wire, and eight more while it has unplaced steps. Counts and sizes are rounded down to the steps of
/// `LogScale`, at this node too, so that all nodes see the same record.
package struct LoadRecord: Hashable, Sendable {
    /// Steps that may run at once.
    package var slots: UInt16 = 0
    package var running: UInt16 = 0
    package var queued: UInt16 = 0
    /// Share of the processors' time that is used, in 255ths.
    package var cpuBusy: UInt8 = 0
    /// Bytes of memory that processes could still get.
    package var memoryFree: UInt64 = 0
    /// Bytes that the node's file system still takes.
    package var diskFree: UInt64 = 0
    /// Steps of the member's builds that wait for a node.
    package var unplaced = UnplacedSteps()
    package var flags: Flags = []
    /// Which of the platforms in the member's metadata runs natively; below 64.
    package var platform: UInt8 = 0
    /// Whether the member has recently found corrupt data in its store; the top bit of the platform's byte.
    package var hasFoundCorruption = false
    /// Short hash of the keys that the member's keyring holds: shows when a new key has reached all.
    package var keySet: UInt16 = 0
    /// Grows with each change within a boot, modulo 65,536; set by `Membership`.
    package internal(set) var sequence: UInt16 = 0

    package init() {}

    package struct Flags: OptionSet, Hashable, Sendable {
        package let rawValue: UInt8
        package init(rawValue: UInt8) { self.rawValue = rawValue }
        /// Takes no new work; its cache stays readable.
        package static let draining = Flags(rawValue: 1)
        /// Its own loop was stopped or overloaded lately.
        package static let stalled = Flags(rawValue: 2)
        /// It believes that its datagrams do not get through; streams do.
        package static let udpBlocked = Flags(rawValue: 4)
        /// It believes that the address which it advertises does not lead to it.
        package static let addressMismatch = Flags(rawValue: 8)
        /// Its transfers to and from other nodes stall, although gossip works.
        package static let transfersStall = Flags(rawValue: 128)
        /// These the membership sets itself; what a caller puts there is ignored.
        static let own: Flags = [.draining, .stalled, .udpBlocked, .addressMismatch]
        /// Three bits that hold a `NodeFault`.
        static let fault = Flags(rawValue: 0b111 << faultShift)
        static let faultShift = 4
    }

    package var isDraining: Bool { flags.contains(.draining) }

    /// What keeps the node from running steps; nil when nothing does.
    package var fault: NodeFault? {
        get { NodeFault.of(code: flags.intersection(.fault).rawValue >> Flags.faultShift) }
        set {
            flags.subtract(.fault)
            flags.formUnion(Flags(rawValue: (newValue?.rawValue ?? 0) << Flags.faultShift))
        }
    }

    /// What placement cares about at once: a change of class is pushed, other changes of `isNews` ride along.
    enum Class { case idle, busy, full, diskLow, unable, draining }

    /// Below this a node runs no more steps; the others should hear of it at once.
    static let diskLowBytes: UInt64 = 1 << 30

    var loadClass: Class {
        if isDraining { return .draining }
        if fault != nil { return .unable }
        if diskFree > 0, diskFree < Self.diskLowBytes { return .diskLow }
        if running == 0, queued == 0, unplaced.isEmpty { return .idle }
        return running < slots ? .busy : .full
    }

    /// Whether others should hear of the difference before the member's next ping or ack to them.
    ///
    /// Not of processors, memory and disk within a class: they change all the time, and with each change passed on by
    /// all, bytes would grow with the cluster.
    func differsSignificantly(after other: LoadRecord) -> Bool {
        loadClass != other.loadClass || slots != other.slots || running != other.running || queued != other.queued
            || flags != other.flags || platform != other.platform || keySet != other.keySet
            || hasFoundCorruption != other.hasFoundCorruption || unplaced != other.unplaced
    }

    /// Whether this record is newer than `other` of the same boot (serial numbers, RFC 1982).
    func isNewer(than other: LoadRecord) -> Bool { Int16(bitPattern: sequence &- other.sequence) > 0 }

    // MARK: Codec

    /// Encoded size in bytes, without unplaced steps.
    static let byteCount = 12
    /// Sizes are counted in these.
    private static let sizeUnit: UInt64 = 1 << 20

    /// A count that is a step of the scale also where the scale goes beyond 16 bits.
    private static func count(_ code: UInt8) -> UInt16 {
        let value = min(LogScale.decode(code), UInt64(UInt16.max))
        return UInt16(LogScale.decode(LogScale.encode(value)))
    }

    /// The record as others will read it.
    var rounded: LoadRecord {
        var record = self
        record.slots = Self.count(LogScale.encode(UInt64(slots)))
        record.running = Self.count(LogScale.encode(UInt64(running)))
        record.queued = Self.count(LogScale.encode(UInt64(queued)))
        record.memoryFree = LogScale.decode(LogScale.encode(memoryFree / Self.sizeUnit)) * Self.sizeUnit
        record.diskFree = LogScale.decode(LogScale.encode(diskFree / Self.sizeUnit)) * Self.sizeUnit
        return record
    }

    func encode(into writer: inout ByteWriter) {
        writer.append(sequence)
        writer.append(LogScale.encode(UInt64(slots)))
        writer.append(LogScale.encode(UInt64(running)))
        writer.append(LogScale.encode(UInt64(queued)))
        writer.append(cpuBusy)
        writer.append(LogScale.encode(memoryFree / Self.sizeUnit))
        writer.append(LogScale.encode(diskFree / Self.sizeUnit))
        writer.append(flags.rawValue)
        writer.append(min(platform, 0x3F) | (unplaced.isEmpty ? 0 : 0x40) | (hasFoundCorruption ? 0x80 : 0))
        writer.append(keySet)
        if !unplaced.isEmpty { writer.append(unplaced.bytes) }
    }

    init(from reader: inout ByteReader) throws(CodecError) {
        sequence = try reader.read()
        slots = Self.count(try reader.read())
        running = Self.count(try reader.read())
        queued = Self.count(try reader.read())
        cpuBusy = try reader.read()
        memoryFree = LogScale.decode(try reader.read()) * Self.sizeUnit
        diskFree = LogScale.decode(try reader.read()) * Self.sizeUnit
        flags = Flags(rawValue: try reader.read())
        let byte: UInt8 = try reader.read()
        (platform, hasFoundCorruption) = (byte & 0x3F, byte & 0x80 != 0)
        keySet = try reader.read()
        guard byte & 0x40 != 0 else { return }
        unplaced.bytes = try reader.read()
        guard !unplaced.isEmpty else { throw .invalid(field: "unplaced steps") }
    }
}

/// The steps that wait at a coordinator because no node can run them, by CPU architecture; part of its `LoadRecord`.
///
/// Counts are rounded down to the steps of `LogScale`.
package struct UnplacedSteps: Hashable, Sendable {
    /// The architectures that are counted, in the order of their bytes.
    package static let architectures = [
        "amd64", "arm64", "riscv64", "ppc64le", "ppc64", "s390x", "mips64le", "loong64",
    ]

    /// One byte of `LogScale` for each architecture.
    var bytes: UInt64 = 0

    /// Takes counts by architecture; other names than `architectures` are ignored.
    package init(_ counts: [String: Int] = [:]) {
        guard !counts.isEmpty else { return }
        for (index, name) in Self.architectures.enumerated() {
            bytes |= UInt64(LogScale.encode(UInt64(clamping: counts[name] ?? 0))) << (8 * index)
        }
    }

    package var isEmpty: Bool { bytes == 0 }

    /// The counts above zero, by architecture.
    package var counts: [String: Int] {
        var counts: [String: Int] = [:]
        for (index, name) in Self.architectures.enumerated() {
            let code = UInt8(truncatingIfNeeded: bytes >> (8 * index))
            if code > 0 { counts[name] = Int(LogScale.decode(code)) }
        }
        return counts
    }
}

/// A count in one byte: exact up to 16, then within an eighth, never above the true value.
///
/// Three bits of fraction under five bits of exponent, as a small floating-point number.
enum LogScale {
    static let greatest = decode(.max)

    /// The largest value of the scale that is not above `value`.
    static func encode(_ value: UInt64) -> UInt8 {
        guard value >= 8 else { return UInt8(value) }
        let capped = min(value, greatest)
        let exponent = UInt64(60 - capped.leadingZeroBitCount)
        return UInt8((exponent + 1) << 3 | (capped >> exponent) & 7)
    }

    static func decode(_ code: UInt8) -> UInt64 {
        let (exponent, fraction) = (UInt64(code >> 3), UInt64(code & 7))
        return exponent == 0 ? fraction : (8 | fraction) << (exponent - 1)
    }
}
