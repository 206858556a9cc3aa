internal import FoundationEssentials
internal import Protos
internal import SwiftProtobuf

/// Turns the status messages of a build into one text, in which a step's name precedes its output.
struct WholeLog: Sendable {
    private var names: [String: String] = [:]
    private var ended: Set<String> = []
    private var current: String?
    private var isInLine: Bool = false

    mutating func text(of message: Moby_Buildkit_V1_StatusResponse) -> [UInt8] {
        var text: [UInt8] = []
        for vertex in message.vertexes { names[vertex.digest] = vertex.name }
        for log in message.logs where !log.msg.isEmpty {
            text += heading(of: log.vertex) + log.msg
            isInLine = log.msg.last != UInt8(ascii: "\n")
        }
        for vertex in message.vertexes where vertex.hasCompleted && ended.insert(vertex.digest).inserted {
            text += heading(of: vertex.digest)
            if vertex.cached { text += line("CACHED") }
            if !vertex.error.isEmpty { text += line("ERROR: " + vertex.error) }
        }
        for warning in message.warnings { text += line("WARNING: " + String(decoding: warning.short, as: UTF8.self)) }
        return text
    }

    private mutating func heading(of vertex: String) -> [UInt8] {
        guard vertex != current else { return [] }
        current = vertex
        return line("# " + (names[vertex] ?? vertex))
    }

    private mutating func line(_ text: String) -> [UInt8] {
        defer { isInLine = false }
        return Array(((isInLine ? "\n" : "") + text + "\n").utf8)
    }
}
