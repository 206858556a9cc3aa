internal import Files
internal import Foundation
internal import Sodium
internal import Tasks

/// The files of a node's replicated maps: `MapDirectory`, or a simulated disk.
///
/// A write is durable when it returns. The writes of one map do not overlap.
package protocol MapStorage: Sendable {
    /// Returns the file of a map, or nil if there is none.
    func read(_ map: String) throws -> [UInt8]?
    /// Appends to an existing file; a crash or a failure may leave a part of the bytes.
    func append(_ bytes: [UInt8], to map: String) async throws
    /// Creates or replaces a file atomically.
    func replace(_ map: String, with bytes: @escaping @Sendable () -> [UInt8]) async throws
    /// Names the file in messages.
    func path(of map: String) -> String
    /// Returns the files of a map that are kept in other places, whose entries count as well.
    func copies(of map: String) throws -> [(path: String, bytes: [UInt8])]
    /// Whether a place for this node's copy of a map lacks some of its file, until the next write.
    func hasStaleCopy(of map: String) -> Bool
}

extension MapStorage {
    package func copies(of map: String) throws -> [(path: String, bytes: [UInt8])] { [] }
    package func hasStaleCopy(of map: String) -> Bool { false }
}

/// The folder `maps` of a root directory, which the first write creates.
package struct MapDirectory: MapStorage {
    private let root: String

    package init(root: String) { self.root = root }

    package func path(of map: String) -> String { "\(root)/maps/\(map)" }

    package func read(_ map: String) throws -> [UInt8]? {
        let path = path(of: map)
        guard SecretFile.exists(path) else { return nil }
        return try FileDescriptor.open(path, O_RDONLY).readAll(bytesMax: .max, name: path)
    }

    package func append(_ bytes: [UInt8], to map: String) async throws {
        let path = path(of: map)
        try await BlockingThread.runPooled {
            let file = try FileDescriptor.open(path, O_WRONLY | O_APPEND)
            try file.writeAll(bytes, name: path)
            try Self.sync(file, path)
        }
    }

    package func replace(_ map: String, with bytes: @escaping @Sendable () -> [UInt8]) async throws {
        try await BlockingThread.runPooled {
            let isNew = !SecretFile.exists(path(of: map))
            try FileManager.default.createDirectory(atPath: root + "/maps", withIntermediateDirectories: true)
            if isNew { try Self.sync(FileDescriptor.open(root, O_RDONLY | O_DIRECTORY), root) }
            try SecretFile.write(bytes(), to: path(of: map))
        }
    }

    private static func sync(_ file: FileDescriptor, _ path: String) throws {
        defer { withExtendedLifetime(file) {} }
        guard fsync(file.number) == 0 else { throw SystemError("fsync", path, code: errno) }
    }
}
