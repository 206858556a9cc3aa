internal import FoundationEssentials
internal import GoFormats
internal import LLB
internal import OCI

extension Pb_OpMetadata {
    /// Creates metadata with a display name and the instruction that produced the vertex.
    static func named(_ name: String, command: String? = nil, ignoresCache: Bool = false) -> Pb_OpMetadata {
        var metadata = Pb_OpMetadata()
        metadata.description_p["llb.customname"] = name
        if let command { metadata.description_p["com.docker.dockerfile.v1.command"] = command }
        metadata.ignoreCache = ignoresCache
        return metadata
    }
}

/// One action of a file op.
enum FileAction {
    case copy(Pb_FileActionCopy, source: DefinitionBuilder.Edge?)
    case makeFile(Pb_FileActionMkFile)
    case makeDirectory(Pb_FileActionMkDir)
}

extension Pb_SourceOp {
    init(_ identifier: String, _ attributes: [String: String]) {
        self.init()
        self.identifier = identifier
        attrs = attributes
    }
}

extension Pb_FileActionCopy {
    /// Creates a copy that keeps modes and timestamps.
    init(from source: String, to destination: String) {
        self.init()
        src = source
        dest = destination
        mode = -1
        timestamp = -1
    }
}

extension DefinitionBuilder {
    mutating func addSource(
        _ identifier: String, _ attributes: [String: String], name: String, platform: Platform? = nil,
        command: String? = nil, locations: [Pb_Location] = []
    ) -> Edge {
        add(
            .source(Pb_SourceOp(identifier, attributes)), platform: platform, metadata: .named(name, command: command),
            locations: locations)
    }

    mutating func addLocal(
        _ directory: String, name: String, hint: String, sessionID: String, attributes: [String: String]
    ) -> Edge {
        var attributes = attributes
        attributes["local.sharedkeyhint"] = hint
        if !sessionID.isEmpty { attributes["local.session"] = sessionID }
        return addSource("local://" + directory, attributes, name: name)
    }

    /// Adds a file op that extracts `archive` from a source.
    ///
    /// A file that is not an archive is copied unchanged.
    mutating func addUnpacked(_ archive: String, of source: Edge, name: String) -> Edge {
        var copy = Pb_FileActionCopy(from: "/" + archive, to: "/")
        copy.attemptUnpackDockerCompatibility = true
        copy.createDestPath = true
        return addFile([.copy(copy, source: source)], over: nil, metadata: .named(name))
    }

    /// Adds a file op that writes a here-document to an empty directory.
    mutating func addInlineFile(_ path: String, mode: Int32, text: String) -> Edge {
        var file = Pb_FileActionMkFile()
        file.path = path
        file.mode = mode
        file.data = Data(text.utf8)
        file.timestamp = -1
        return addFile([.makeFile(file)], over: nil, metadata: .named("[internal] preparing inline document"))
    }

    /// Adds a file op that applies the actions in sequence to `base`.
    ///
    /// Only the last action has an output.
    mutating func addFile(
        _ steps: [FileAction], over base: Edge?, metadata: Pb_OpMetadata, locations: [Pb_Location] = []
    ) -> Edge {
        var inputs: [Edge] = base.map { [$0] } ?? []
        for step in steps {
            if case .copy(_, let source?) = step, !inputs.contains(source) { inputs.append(source) }
        }
        var op = Pb_FileOp()
        // User and group names are looked up in the base.
        let baseInput: Int64 = base == nil ? -1 : 0
        for (index, step) in steps.enumerated() {
            var action = Pb_FileAction()
            action.input = index > 0 ? Int64(inputs.count + index - 1) : baseInput
            action.secondaryInput = -1
            action.output = index == steps.count - 1 ? 0 : -1
            switch step {
            case .copy(var copy, let source):
                action.secondaryInput = source.flatMap { inputs.firstIndex(of: $0) }.map(Int64.init) ?? -1
                if copy.hasOwner { copy.owner.setNameInput(baseInput) }
                action.action = .copy(copy)
            case .makeFile(let file): action.action = .mkfile(file)
            case .makeDirectory(var directory):
                if directory.hasOwner { directory.owner.setNameInput(baseInput) }
                action.action = .mkdir(directory)
            }
            op.actions.append(action)
        }
        return add(.file(op), inputs: inputs, metadata: metadata, locations: locations)
    }
}

extension Pb_ChownOpt {
    /// Parses `user[:group]`.
    ///
    /// Numbers are IDs, `root` is 0, and other names are looked up in the destination.
    init(_ text: String) {
        self.init()
        let (userName, groupName) = text.cut(at: ":")
        user = Self.option(userName)
        if let groupName { group = Self.option(groupName) }
    }

    private static func option(_ name: String) -> Pb_UserOpt {
        var option = Pb_UserOpt()
        if name.isEmpty || name == "root" {
            // An empty part means root, as in `:5`, `6:` or two unset variables.
            option.byID = 0
        } else if let id = Int32(name) {
            option.byID = UInt32(bitPattern: id)
        } else {
            option.byName.name = name
        }
        return option
    }

    /// Sets the input that contains /etc/passwd and /etc/group.
    mutating func setNameInput(_ input: Int64) {
        if hasUser, case .byName = user.user { user.byName.input = input }
        if hasGroup, case .byName = group.user { group.byName.input = input }
    }
}
