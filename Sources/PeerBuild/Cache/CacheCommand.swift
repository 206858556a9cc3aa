internal import ArgumentParser
internal import Client
internal import Foundation
internal import GRPCCore
internal import GoFormats
internal import Protos
internal import SwiftProtobuf

/// `peerbuild cache`.
struct CacheCommand: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "cache", abstract: "Manage the cached results of the cluster", subcommands: [Revoke.self])

    /// `peerbuild cache revoke`.
    struct Revoke: AsyncParsableCommand {
        static let configuration = CommandConfiguration(
            commandName: "revoke", abstract: "Revoke cached results on all nodes, and list the images built from them",
            discussion: """
                Revokes the results that meet all conditions, and those derived from them. Cache mounts start empty, \
                and older entries of remote caches are ignored: within --scope, or else in the whole cluster. \
                The saved images of the affected builds are removed. \
                A time is an RFC 3339 timestamp, or a duration before now such as 48h.
                """)

        /// The revocation takes at most 10 s; the rest is for reading the whole history.
        private static let timeout = Duration.seconds(600)

        @OptionGroup var node: ConnectionFlags
        @Option(help: "Select the results that this build made or imported") var build: String?
        @Option(help: "Select the results that builds of this client made or imported") var identity: String?
        @Option(help: "Select the results of this cache scope and its descendants") var scope: String?
        @Option(help: ArgumentHelp("Select the results made at or after this time", valueName: "time"))
        var since: String?
        @Option(help: ArgumentHelp("Select the results made before this time", valueName: "time"))
        var before: String?
        @Flag(help: "List the affected builds and images, and revoke nothing") var dryRun = false
        @Option(help: "Format the output") var format = OutputFormat.table

        func run() async throws {
            let request = try request(now: Int64(Date().timeIntervalSince1970))
            let response = try await node.withAnyNode { connection in
                try await connection.call("cache revoke", timeout: Self.timeout) {
                    try await $0.builds.revoke(request, options: $1)
                }
            }
            Terminal.printResult(format == .json ? try response.jsonString() : Self.text(response))
        }

        /// `now` is in Unix seconds.
        func request(now: Int64) throws -> Peerbuild_V1_RevokeRequest {
            guard build == nil || identity == nil else {
                throw CommandError(usage: "--build and --identity exclude each other; use one of them")
            }
            func seconds(_ text: String, of flag: String) throws -> Int64 {
                if let time = Timestamp(rfc3339: text) { return time.seconds }
                guard let age = GoDuration.parse(text), age >= .zero else {
                    throw CommandError(
                        usage: "\(flag): \"\(text)\" must be a time such as 2026-01-31T12:00:00Z, or an age such as 48h"
                    )
                }
                return now - age.components.seconds
            }
            var request = Peerbuild_V1_RevokeRequest()
            if let build { request.ref = build }
            if let identity { request.identity = identity }
            if let scope { request.scope = scope }
            if let since { request.since = try seconds(since, of: "--since") }
            if let before { request.before = try seconds(before, of: "--before") }
            request.dryRun = dryRun
            return request
        }

        static func text(_ response: Peerbuild_V1_RevokeResponse) -> String {
            var lines = [response.revoked ? "The selected results are revoked." : "Dry run: nothing was revoked."]
            lines.append("A revocation also empties all cache mounts of --scope, or of the cluster without it.")
            lines.append("Builds in the history that made or used them: \(response.builds.count)")
            // Not a table, which would wrap the digests.
            for build in response.builds {
                let started = Timestamp(seconds: build.created.seconds).rfc3339
                lines.append("  \(ScreenText.oneLine(build.ref))  \(started)")
                for image in build.images {
                    lines.append("    " + ScreenText.oneLine(([image.digest] + image.names).joined(separator: " ")))
                }
            }
            if !response.unchecked.isEmpty {
                lines.append(
                    "Builds that are still running or whose record has no results: \(response.unchecked.count); "
                        + "--format json lists them")
            }
            if response.buildsLeftOut > 0 { lines.append("Older builds not listed: \(response.buildsLeftOut)") }
            for (title, images) in [
                ("Saved images that \(response.revoked ? "were" : "would be") removed", response.savedImages),
                ("Saved images that are kept because they do not record their origins", response.uncheckedSavedImages),
            ] where !images.isEmpty {
                lines.append("\(title): \(images.count)")
                lines += images.map { "  " + ScreenText.oneLine("\($0.reference) in scope \($0.scope)") }
            }
            if response.savedImagesLeftOut > 0 {
                lines.append("Older saved images not listed: \(response.savedImagesLeftOut)")
            }
            return lines.joined(separator: "\n")
        }
    }
}
