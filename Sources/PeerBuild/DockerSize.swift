internal import ArgumentParser

/// A size as Docker's and BuildKit's tools read it: `512m`, `512MB`, `512 MiB` all mean 512 × 1024² bytes.
struct DockerSize: ExpressibleByArgument, Hashable {
    let bytes: Int64

    init?(argument: String) {
        let unit = String(argument.reversed().prefix(while: \.isLetter).reversed()).lowercased()
        var digits = argument.dropLast(unit.count)
        if digits.last == " " { digits.removeLast() }
        let prefixes = ["k", "m", "g", "t", "p"]
        let index = prefixes.firstIndex { [$0, $0 + "b", $0 + "ib"].contains(unit) }
        guard index != nil || unit.isEmpty || unit == "b", let number = Double(digits) else { return nil }
        let value = number * Double(Int64(1) << (10 * ((index ?? -1) + 1)))
        guard value >= 0, value < 9e18 else { return nil }
        bytes = Int64(value)
    }
}
