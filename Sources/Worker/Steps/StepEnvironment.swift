internal import LLB

/// The environment variables of a step's process.
enum StepEnvironment {
    static let defaultPath = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

    /// Returns the proxy variables, then the step's own, which override them, then `PATH` and `HOME` if missing.
    static func variables(_ meta: Pb_Meta, secrets: [(name: String, value: String)], user: StepUser) -> [String] {
        var variables = proxies(meta.proxyEnv) + meta.env
        variables += secrets.map { "\($0.name)=\($0.value)" }
        if !variables.defines("PATH") { variables.append(defaultPath) }
        if !variables.defines("HOME") { variables.append("HOME=\(user.home)") }
        return variables
    }

    /// Returns each proxy variable in upper and lower case, because programs differ in which they read.
    private static func proxies(_ proxy: Pb_ProxyEnv) -> [String] {
        let pairs = [
            ("http_proxy", proxy.httpProxy), ("https_proxy", proxy.httpsProxy), ("ftp_proxy", proxy.ftpProxy),
            ("no_proxy", proxy.noProxy), ("all_proxy", proxy.allProxy),
        ]
        return pairs.filter { !$0.1.isEmpty }.flatMap { ["\($0.0.uppercased())=\($0.1)", "\($0.0)=\($0.1)"] }
    }
}

extension [String] {
    /// Whether this list of `NAME=VALUE` entries contains the variable.
    func defines(_ name: String) -> Bool { contains { $0.hasPrefix(name + "=") } }
}
