/// Signals as clients name them; their numbers are Linux's, whatever system the client runs on.
enum SignalName {
    /// In the order of their numbers, from 1 on (signal(7)).
    private static let names = [
        "HUP", "INT", "QUIT", "ILL", "TRAP", "ABRT", "BUS", "FPE", "KILL", "USR1", "SEGV", "USR2", "PIPE", "ALRM",
        "TERM", "STKFLT", "CHLD", "CONT", "STOP", "TSTP", "TTIN", "TTOU", "URG", "XCPU", "XFSZ", "VTALRM", "PROF",
        "WINCH", "IO", "PWR", "SYS",
    ]

    /// The number of a name without `SIG`; nil when there is no such signal.
    static func number(_ name: String) -> Int32? { names.firstIndex(of: name).map { Int32($0 + 1) } }
}
