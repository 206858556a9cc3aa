/// Validates an op from a client or a peer, so that later code can rely on its indexes.
package enum OperationValidator {
    /// Throws if an op is incomplete or refers to more than `inputs` inputs.
    ///
    /// `name` identifies the op in the error.
    package static func check(_ operation: Pb_Op, inputs: Int, name: String) throws(DefinitionError) {
        let count = Int64(inputs)
        switch operation.op {
        case .source(let source):
            guard source.identifier.contains("://") else {
                throw invalid(name, "source \"\(source.identifier)\" has no scheme")
            }
        case .exec(let exec): try check(exec, of: name, inputs: count)
        case .file(let file): try check(file, of: name, inputs: count)
        case .merge(let merge):
            guard merge.inputs.allSatisfy({ (0..<count).contains($0.input) }) else {
                throw invalid(name, "merge input out of range")
            }
        case .diff(let diff):
            guard diff.hasLower, diff.hasUpper else { throw invalid(name, "diff needs a lower and an upper side") }
            guard (-1..<count).contains(diff.lower.input), (-1..<count).contains(diff.upper.input) else {
                throw invalid(name, "diff input out of range")
            }
        case .build: throw invalid(name, "nested builds are not supported")
        case .passthrough(let passthrough):
            guard !passthrough.id.isEmpty, !passthrough.outputs.isEmpty else {
                throw invalid(name, "a pass-through op needs an id and an output")
            }
            guard passthrough.outputs.allSatisfy({ (0..<count).contains($0) }) else {
                throw invalid(name, "pass-through output out of range")
            }
        case nil: throw invalid(name, "it has no operation")
        }
    }

    private static func check(_ exec: Pb_ExecOp, of name: String, inputs: Int64) throws(DefinitionError) {
        guard exec.hasMeta, !exec.meta.args.isEmpty else { throw invalid(name, "exec needs arguments") }
        guard exec.mounts.contains(where: { $0.dest == "/" }) else { throw invalid(name, "exec needs a mount at /") }
        for mount in exec.mounts where !(-1..<inputs).contains(mount.input) {
            throw invalid(name, "mount at \(mount.dest) takes input \(mount.input) of \(inputs)")
        }
        for mount in exec.mounts where mount.output < -1 || mount.output >= Int64(exec.mounts.count) {
            throw invalid(name, "mount at \(mount.dest) has output \(mount.output)")
        }
    }

    private static func check(_ file: Pb_FileOp, of name: String, inputs: Int64) throws(DefinitionError) {
        guard !file.actions.isEmpty else { throw invalid(name, "file op without actions") }
        for (index, action) in file.actions.enumerated() {
            guard action.action != nil else { throw invalid(name, "file action \(index) does nothing") }
            let limit = inputs + Int64(index)
            guard (-1..<limit).contains(action.input), (-1..<limit).contains(action.secondaryInput) else {
                throw invalid(name, "file action \(index) takes an input out of range")
            }
            guard action.output >= -1, action.output < Int64(file.actions.count) else {
                throw invalid(name, "file action \(index) has output \(action.output)")
            }
        }
    }

    private static func invalid(_ name: String, _ reason: String) -> DefinitionError {
        DefinitionError("invalid LLB: op \(name): \(reason)")
    }
}
