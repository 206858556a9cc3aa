internal import ClusterModel
internal import OCI

/// The file of one replica: a snapshot, followed by the changes since.
///
/// `docs/dev/formats.md` has the format.
package enum MapFile {
    /// A change of the file.
    package enum Write: Sendable {
        case append([UInt8])
        /// Atomically replaces the file with the `snapshot` of a replica, which takes too long to encode under a lock.
        case replace(any ReplicaContents)
    }

    /// A new version of an entry, or without `entry` the removal of one.
    struct Record: Sendable {
        let fingerprint: UInt64
        let entry: [UInt8]
    }

    /// The start of a file, which ends with the version.
    package static let magic = Array("PBRM".utf8) + [1]

    /// Returns the file that holds exactly the entries of a replica.
    package static func snapshot(of replica: any ReplicaContents) -> [UInt8] {
        let records = replica.fingerprints(in: Array(UInt8.min...UInt8.max)).compactMap { fingerprint in
            replica.entry(fingerprint).map { Record(fingerprint: fingerprint, entry: $0) }
        }
        var header = ByteWriter()
        header.append(contentsOf: magic)
        header.append(UInt32(records.count))
        return header.bytes + encoded(records)
    }

    package static func fingerprint(of entry: [UInt8]) -> UInt64 {
        Digest.of(entry).firstWord
    }

    static func encoded(_ records: [Record]) -> [UInt8] {
        var writer = ByteWriter()
        for record in records {
            writer.append(UInt32(record.entry.count))
            writer.append(record.fingerprint)
            writer.append(contentsOf: record.entry)
        }
        return writer.bytes
    }

    /// Returns the records that can be read, and whether those are all.
    static func records(of file: [UInt8], appends: Bool) -> (records: [Record], isIntact: Bool) {
        var (reader, records) = (ByteReader(file), [Record]())
        do {
            var isIntact = try reader.read(count: magic.count) == magic
            let snapshotCount = Int(try reader.read(UInt32.self))
            while reader.remaining > 0 {
                let length = Int(try reader.read(UInt32.self))
                let record = Record(fingerprint: try reader.read(UInt64.self), entry: try reader.read(count: length))
                if length == 0 || fingerprint(of: record.entry) == record.fingerprint {
                    records.append(record)
                } else {
                    isIntact = false
                }
            }
            // A snapshot has no removals, which is what zeroed blocks look like.
            let snapshot = records.prefix(appends ? snapshotCount : .max)
            return (records, isIntact && snapshot.count { !$0.entry.isEmpty } == snapshotCount)
        } catch {
            return (records, false)
        }
    }
}
