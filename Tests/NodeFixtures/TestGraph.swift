import Foundation
import LLB
import OCI
import SwiftProtobuf

/// Definitions of steps over a client's directory, which is their root file system.
struct TestGraph {
    private var definition = Pb_Definition()

    /// A client's directory, from the session with that id or else from the build's own.
    mutating func directory(of session: String? = nil) -> Pb_Input {
        add(
            .with {
                $0.source.identifier = "local://context"
                if let session { $0.source.attrs["local.session"] = session }
            })
    }

    /// A shell command with the root as its output.
    ///
    /// `reading` is another input that is mounted at `/side`, `device` is a device that it needs, and `change` edits
    /// the operation.
    mutating func run(
        _ script: String, on root: Pb_Input, secret: String? = nil, reading side: Pb_Input? = nil,
        device: String? = nil, change: (inout Pb_Op) -> Void = { _ in }
    ) -> Pb_Input {
        add(
            .with {
                $0.inputs = [root] + (side.map { [$0] } ?? [])
                $0.exec.meta.args = ["/bin/sh", "-c", script]
                $0.exec.meta.cwd = "/"
                $0.exec.meta.env = ["PATH=/bin"]
                $0.exec.mounts = [.with { $0.dest = "/" }]
                if let device { $0.exec.cdiDevices = [.with { $0.name = device }] }
                if side != nil {
                    $0.exec.mounts.append(
                        .with {
                            $0.dest = "/side"
                            $0.input = 1
                            $0.output = -1
                            $0.readonly = true
                        })
                }
                change(&$0)
                guard let secret else { return }
                $0.exec.mounts.append(
                    .with {
                        $0.dest = "/run/secrets/" + secret
                        $0.input = -1
                        $0.output = -1
                        $0.mountType = .secret
                        $0.secretOpt.id = secret
                        $0.secretOpt.mode = 0o400
                    })
            })
    }

    /// Passes on `output` once all others are built.
    mutating func pass(_ output: Pb_Input, requiring others: [Pb_Input]) -> Pb_Input {
        add(
            .with {
                $0.inputs = others + [output]
                $0.passthrough.id = "test"
                $0.passthrough.outputs = [Int64(others.count)]
            })
    }

    mutating func add(_ operation: Pb_Op) -> Pb_Input {
        // Equal operations must have equal digests, as they do from real clients.
        var options = BinaryEncodingOptions()
        options.useDeterministicOrdering = true
        let bytes: [UInt8] = (try? operation.serializedBytes(options: options)) ?? []
        definition.def.append(Data(bytes))
        return .with { $0.digest = Digest.of(bytes).description }
    }

    func definition(for target: Pb_Input) throws -> Pb_Definition {
        var whole = definition
        whole.def.append(try Pb_Op.with { $0.inputs = [target] }.serializedData())
        return whole
    }

    /// Sequential steps.
    static func chain(
        _ scripts: [String], secret: String? = nil, session: String? = nil
    ) throws -> Pb_Definition {
        var graph = TestGraph()
        var last = graph.directory(of: session)
        for script in scripts { last = graph.run(script, on: last, secret: secret) }
        return try graph.definition(for: last)
    }
}

extension Pb_Mount {
    /// A cache mount at `/c`.
    static func cache(_ id: String, sharing: Pb_CacheSharingOpt = .shared) -> Pb_Mount {
        .with {
            ($0.dest, $0.mountType, $0.input, $0.output) = ("/c", .cache, -1, -1)
            ($0.cacheOpt.id, $0.cacheOpt.sharing) = (id, sharing)
        }
    }
}
