internal import LLB
internal import Interfaces

/// What a process in a container gets that its client did not say.
enum ProcessDefaults {
    private static let windowsPath =
        "PATH=c:\\Windows\\System32;c:\\Windows;C:\\Windows\\System32\\WindowsPowerShell\\v1.0"

    /// The names of the container, a directory, and variables that depend on platform and terminal.
    static func complete(_ request: ProcessRequest, of container: Pb_Meta, platform: Pb_Platform?) -> Pb_Meta {
        var meta = request.meta
        meta.hostname = container.hostname
        meta.extraHosts = container.extraHosts
        if meta.cwd.isEmpty { meta.cwd = "/" }
        // The program may be one for an emulator of that system.
        if platform?.os == "windows", !meta.env.defines("PATH") { meta.env.append(windowsPath) }
        if request.hasTerminal, !meta.env.defines("TERM") { meta.env.append("TERM=xterm") }
        return meta
    }
}
