internal import ArgumentParser
internal import Client
internal import Foundation
internal import GRPCCore
internal import GoFormats
internal import OCI
internal import Protos
internal import SwiftProtobuf

/// `peerbuild image`.
struct ImageCommand: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "image", abstract: "Manage the images that builds have saved in the cluster",
        subcommands: [List.self, Inspect.self, Remove.self, Push.self, ImageTokenCommand.self])

    /// Enough for a node to ask the holders of an image, or to tell all members.
    private static let timeout = Duration.seconds(120)
    private static let nameHelp: ArgumentHelp = "NAME[:TAG], NAME@DIGEST, or a digest as `image ls` prints it"

    /// The node and the cache scope of a subcommand.
    struct Selection: ParsableArguments {
        @OptionGroup var node: ConnectionFlags
        @Option(help: "Select a cache scope (default: the scope of the client)") var scope: String?

        func validate() throws {
            // An empty value, as from an unset shell variable, must not select another scope's image.
            if scope == "" { throw ValidationError("--scope must name a cache scope, or / for the root") }
        }

        func call<Response: Sendable>(
            _ name: String, timeout: Duration? = ImageCommand.timeout,
            _ body: @Sendable (NodeConnection, CallOptions) async throws -> Response
        ) async throws -> Response {
            try await node.withAnyNode { try await $0.call("image " + name, timeout: timeout, body) }
        }
    }

    /// `peerbuild image ls`.
    struct List: AsyncParsableCommand {
        static let configuration = CommandConfiguration(
            commandName: "ls", abstract: "List the saved images of a scope and its descendants, newest first",
            aliases: ["list"])

        @OptionGroup var selection: Selection
        @Option(help: "Format the output") var format = OutputFormat.table
        @Argument(help: "List only this repository") var repository: String?

        func validate() throws {
            guard repository?.split(separator: "/").last?.contains(":") == true else { return }
            throw ValidationError("give a repository without a tag or digest, or use `peerbuild image inspect`")
        }

        func run() async throws {
            let request = Peerbuild_V1_ListImagesRequest.with {
                $0.scope = selection.scope ?? ""
                $0.repository = repository ?? ""
            }
            let images = try await selection.call("ls") { try await $0.images.list(request, options: $1) }.images
            switch format {
            case .json: for image in images { Terminal.printResult(image.json.text) }
            case .table: Terminal.printResult(Self.table(images, now: Date().timeIntervalSince1970))
            }
        }

        static func table(_ images: [Peerbuild_V1_Image], now: Double, columns: Int = Terminal.resultColumns) -> String
        {
            let first = images.allSatisfy(\.scope.isEmpty) ? 1 : 0
            let header = ["SCOPE", "NAME", "DIGEST", "SIZE", "SAVED", "EXPIRES", "HOLDERS"]
            let rows = images.map { image in
                [
                    image.scopeText, "\(image.repository):\(image.tag.isEmpty ? "<none>" : image.tag)",
                    String(image.digest.trimmingPrefix("sha256:").prefix(12)), ByteSize.format(image.size),
                    TextTable.age(now - image.created.timeIntervalSince1970),
                    "in " + TextTable.span(image.expires.timeIntervalSince1970 - now), image.holdersText,
                ]
            }
            return TextTable.format(
                Array(header[first...]), rows.map { Array($0[first...]) },
                overflowing: [.below("HOLDERS"), .hidden("SAVED"), .below("SCOPE")].dropLast(first), columns: columns)
        }
    }

    /// `peerbuild image inspect`.
    struct Inspect: AsyncParsableCommand {
        static let configuration = CommandConfiguration(
            commandName: "inspect", abstract: "Show the digest, platforms and holders of a saved image")

        @OptionGroup var selection: Selection
        @Option(help: "Format the output") var format = OutputFormat.table
        @Argument(help: nameHelp) var image: String

        func run() async throws {
            let request = Peerbuild_V1_InspectImageRequest.with {
                $0.scope = selection.scope ?? ""
                $0.name = image
            }
            let response = try await selection.call("inspect") { try await $0.images.inspect(request, options: $1) }
            Terminal.printResult(format == .json ? Self.json(response).text : Self.text(response))
            guard response.error.isEmpty else {
                throw CommandError("cannot read the manifests of \(image): \(ScreenText.oneLine(response.error))")
            }
        }

        static func json(_ response: Peerbuild_V1_InspectImageResponse) -> JSONValue {
            let manifests = response.manifests.map {
                JSONValue(["digest": $0.digest, "platform": $0.platform, "attestation": $0.attestation])
            }
            return response.image.json + JSONValue(["manifests": manifests])
        }

        static func text(_ response: Peerbuild_V1_InspectImageResponse) -> String {
            let image = response.image
            let fields = [
                ("Name", image.name), ("Digest", image.digest), ("Media type", image.mediaType),
                ("Size", ByteSize.format(image.size)), ("Scope", image.scopeText), ("Build", image.build),
                ("Secret", image.secret ? "made with a secret, an SSH agent or a private source" : ""),
                ("Saved", image.created.text),
                ("Expires", image.expires.text), ("Holders", image.holdersText),
            ]
            return TextTable.fields(
                fields
                    + response.manifests.map {
                        ($0.attestation ? "Attestation" : "Manifest", "\($0.digest) \($0.platform)")
                    })
        }
    }

    /// `peerbuild image rm`.
    struct Remove: AsyncParsableCommand {
        static let configuration = CommandConfiguration(
            commandName: "rm", abstract: "Remove saved images from all nodes",
            discussion: "A digest removes all tags that have it. Nothing is removed if one of the images is unknown.",
            aliases: ["remove"])

        @OptionGroup var selection: Selection
        @Argument(help: nameHelp) var images: [String]

        func run() async throws {
            let request = Peerbuild_V1_RemoveImagesRequest.with {
                $0.scope = selection.scope ?? ""
                $0.names = images
            }
            let response = try await selection.call("rm") { try await $0.images.remove(request, options: $1) }
            for image in response.images { Terminal.printResult(ScreenText.oneLine("\(image.name)@\(image.digest)")) }
        }
    }

    /// `peerbuild image push`.
    struct Push: AsyncParsableCommand {
        static let configuration = CommandConfiguration(
            commandName: "push", abstract: "Copy a saved image to a registry, keeping its digest",
            discussion: """
                A node that holds the image uploads it, with the credentials of your `docker login`. The command \
                prints the destination with the digest.
                """)

        @OptionGroup var selection: Selection
        @Flag(help: "Allow HTTP and unverified TLS for the registry") var insecure = false
        @Argument(help: nameHelp) var source: String
        @Argument(help: "REGISTRY/REPOSITORY[:TAG]") var destination: String

        func run() async throws {
            let config: DockerConfig = try BuildRunner.credentials(ProcessInfo.processInfo.environment)
            let host: String
            do { host = try Reference(parsing: destination).host } catch { throw CommandError(usage: "\(error)") }
            let pushed = try await selection.call("push", timeout: nil) { connection, options in
                try await connection.withRegistrySession(config, host: host, isInsecure: insecure) { session in
                    try await connection.images.push(request(in: session), options: options) { response in
                        for try await event in response.messages {
                            if case .pushed(let name) = event.event { return name }
                            Terminal.printError(ScreenText.oneLine(event.progress))
                        }
                        throw CallError("the node ended the push without a result; run the command again")
                    }
                }
            }
            Terminal.printResult(ScreenText.oneLine(pushed))
        }

        private func request(in session: String) -> Peerbuild_V1_PushImageRequest {
            .with {
                $0.scope = selection.scope ?? ""
                $0.name = source
                $0.destination = destination
                $0.insecure = insecure
                $0.session = session
            }
        }
    }
}

extension Peerbuild_V1_Image {
    fileprivate var name: String { tag.isEmpty ? repository : "\(repository):\(tag)" }
    fileprivate var scopeText: String { scope.isEmpty ? "/" : scope }
    fileprivate var holdersText: String { holders.isEmpty ? "none alive" : holders.joined(separator: ", ") }

    /// Scripts rely on the field names.
    fileprivate var json: JSONValue {
        JSONValue([
            "scope": scopeText, "repository": repository, "tag": tag, "digest": digest, "mediaType": mediaType,
            "size": size, "build": build, "secret": secret, "createdAt": created.text, "expiresAt": expires.text,
            "holders": holders,
        ])
    }
}

extension Google_Protobuf_Timestamp {
    /// The whole seconds in RFC 3339 format.
    var text: String { Timestamp(seconds: seconds).rfc3339 }
}
