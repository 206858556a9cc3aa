internal import ArgumentParser
internal import Client
internal import Files
internal import Glibc
internal import ImageDiff
internal import Interfaces
internal import Logging
internal import OCI
internal import Registry

/// Opens an image that a user has named.
enum ImageLocation {
    /// Whether a name starts as no registry reference does.
    static func isPath(_ name: String) -> Bool { ["/", "./", "../"].contains(where: name.hasPrefix) }

    /// Opens a file or directory with that name if there is one, or else a registry; `config` is a node's file.
    static func store(
        _ image: String, config: String?, _ credentials: DockerConfig, _ scratch: ScratchDirectories
    ) async throws -> any ImageStore {
        let layout: String = "oci-layout://"
        let name: String = String(image.trimmingPrefix(layout))
        let status: stat? = stat.of(name, followingLinks: true)
        if status?.isDirectory == false { return try LayoutStore(archive: name, into: try scratch.make()) }
        if status != nil || image.hasPrefix(layout) {
            let layout: ImageLayout = try ImageLayout(name)
            return LayoutStore(directory: layout.directory, root: layout.digest)
        }
        guard !isPath(name) else {
            throw CommandError("there is no file or directory \(Terminal.escaped(name)); name an OCI layout or archive")
        }
        let text: String = String(name.trimmingPrefix("docker-image://"))
        let reference: Reference
        do { reference = try Reference(parsing: text) } catch { throw CommandError(usage: "\(error)") }
        let hosts: [String: RegistryHostConfiguration] = try config.map(ConfigurationFile.read)?.registries ?? [:]
        let client: RegistryClient = RegistryClient(
            configuration: RegistryConfiguration(hosts: hosts),
            logger: Logger(label: "peerbuild") { _ in SwiftLogNoOpLogHandler() })
        let credentialSource: ClosureCredentials = ClosureCredentials { host in
            try await credentials.credentials(forHost: host)
        } token: { request in
            credentials.registryToken(forHost: request.host).map { RegistryToken(text: $0) }
        }
        return try await RegistryStore(
            client.repository(of: reference, credentials: credentialSource), layersIn: try scratch.make())
    }
}
