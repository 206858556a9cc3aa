internal import Interfaces
internal import LLB

/// Default values for the fields that a client leaves out of a gateway process.
enum ProcessDefaults {
    private static let windowsPath =
        "PATH=c:\\Windows\\System32;c:\\Windows;C:\\Windows\\System32\\WindowsPowerShell\\v1.0"

    /// Adds the container's host names, a working directory, and variables for the platform and terminal.
    static func complete(_ request: ProcessRequest, of container: Pb_Meta, platform: Pb_Platform?) -> Pb_Meta {
        var meta = request.meta
        meta.hostname = container.hostname
        meta.extraHosts = container.extraHosts
        if meta.cwd.isEmpty { meta.cwd = "/" }
        // The program may run in a Windows emulator.
        if platform?.os == "windows", !meta.env.defines("PATH") { meta.env.append(windowsPath) }
        if request.hasTerminal, !meta.env.defines("TERM") { meta.env.append("TERM=xterm") }
        return meta
    }
}
