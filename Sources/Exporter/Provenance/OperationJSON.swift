internal import FoundationEssentials
internal import GoFormats
internal import LLB
internal import SwiftProtobuf

/// Converts LLB messages to the JSON that BuildKit writes.
///
/// Unlike protobuf's JSON, it has numbers for enums and 64-bit integers, and nests each `oneof` in its own object.
enum OperationJSON {
    /// Attributes that identify a client session, which is meaningless after the build.
    private static let sessionAttributes: Set<String> = ["local.session", "local.unique", "oci.session"]
    private static let operations: Set<String> = ["exec", "source", "file", "build", "merge", "diff", "passthrough"]
    private static let actions: Set<String> = ["copy", "mkfile", "mkdir", "rm", "symlink"]

    /// Converts an op without its inputs, which the step lists separately.
    static func node(_ operation: Pb_Op) throws(ProvenanceError) -> JSONValue {
        var operation = operation
        operation.inputs = []
        if case .source(var source)? = operation.op {
            source.attrs = source.attrs.filter { !sessionAttributes.contains($0.key) }
            source.identifier = URLCredentials.masked(url: source.identifier)
            if let address = source.attrs["git.fullurl"] {
                source.attrs["git.fullurl"] = URLCredentials.masked(url: address)
            }
            operation.op = .source(source)
        } else if case .exec(var exec)? = operation.op, exec.meta.hasProxyEnv {
            exec.meta.proxyEnv.httpProxy = URLCredentials.masked(url: exec.meta.proxyEnv.httpProxy, isProxy: true)
            exec.meta.proxyEnv.httpsProxy = URLCredentials.masked(url: exec.meta.proxyEnv.httpsProxy, isProxy: true)
            exec.meta.proxyEnv.ftpProxy = URLCredentials.masked(url: exec.meta.proxyEnv.ftpProxy, isProxy: true)
            exec.meta.proxyEnv.allProxy = URLCredentials.masked(url: exec.meta.proxyEnv.allProxy, isProxy: true)
            operation.op = .exec(exec)
        }
        return try node(of: operation).moving(operations, into: "Op").mappingMembers { name, value in
            name == "Op" ? value.mappingMembers { $0 == "file" ? file($1) : $1 } : value
        }
    }

    /// Converts a message to protobuf's JSON, with numbers for enums and 64-bit integers.
    static func node(of message: some Message) throws(ProvenanceError) -> JSONValue {
        var options = JSONEncodingOptions()
        options.alwaysPrintEnumsAsInts = true
        options.alwaysPrintInt64sAsNumbers = true
        options.preserveProtoFieldNames = true
        let text: [UInt8]
        do { text = try message.jsonUTF8Bytes(options: options) } catch { throw .unreadable("\(error)") }
        guard let value = JSONValue(parsing: text) else { throw .unreadable("invalid protobuf JSON") }
        return value
    }

    private static func file(_ node: JSONValue) -> JSONValue {
        node.mappingMembers { name, value in
            guard name == "actions", case .array(let list) = value else { return value }
            return .array(
                list.map { action in
                    action.moving(actions, into: "Action").mappingMembers { name, value in
                        name == "Action" ? value.mappingMembers { owner(of: $1) } : value
                    }
                })
        }
    }

    /// Nests the `oneof` of each user and group, which is a name or an ID.
    private static func owner(of action: JSONValue) -> JSONValue {
        action.mappingMembers { name, value in
            guard name == "owner" else { return value }
            return value.mappingMembers { _, user in
                JSONValue(["User": JSONValue(["byName": user["byName"], "byId": user["byID"]])])
            }
        }
    }
}

extension JSONValue {
    /// Moves the named members into a nested object, which is added even if it is empty.
    fileprivate func moving(_ names: Set<String>, into name: String) -> JSONValue {
        let moved = Member(name, .object(members.filter { names.contains($0.name) }))
        return .object(members.filter { !names.contains($0.name) } + [moved])
    }

    fileprivate func mappingMembers(_ change: (String, JSONValue) -> JSONValue) -> JSONValue {
        guard case .object(let members) = self else { return self }
        return .object(members.map { Member($0.name, change($0.name, $0.value)) })
    }
}
