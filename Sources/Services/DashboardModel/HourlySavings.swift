/// The work that a node's builds saved compared with a `SeparateBuilder`, for each hour of the last day.
///
/// The dashboard sums the hours since the viewer's midnight.
package struct HourlySavings: Sendable, Hashable {
    /// A day on which daylight saving time ends has 25 hours.
    package static let hoursMax = 25
    private static let nanosecondsPerHour: Int64 = 3_600_000_000_000

    /// Counts of one hour, or of one build.
    package struct Counts: Sendable, Hashable {
        package var builds: Int64 = 0
        /// RUN steps that were executed.
        package var ran: Int64 = 0
        /// RUN steps that were new to the node, and that the builds of other nodes had run or were running.
        package var saved: Int64 = 0
        /// The original run time of the saved steps, where a node knows it.
        package var savedMilliseconds: Int64 = 0
        /// The bytes of base images that were new to the node, less its pulls; only the sum over all nodes is a saving.
        package var registryBytes: Int64 = 0

        package init() {}

        fileprivate var numbers: [Int64] { [builds, ran, saved, savedMilliseconds, registryBytes] }

        fileprivate init(_ numbers: [Int64]) {
            (builds, ran, saved) = (numbers[0], numbers[1], numbers[2])
            (savedMilliseconds, registryBytes) = (numbers[3], numbers[4])
        }
    }

    /// By hours since 1970.
    private var hours: [Int64: Counts] = [:]

    /// Parses the output of `text`, and skips invalid lines.
    package init(text: String = "") {
        for line in text.split(separator: "\n").suffix(Self.hoursMax) {
            let numbers = line.split(separator: " ").compactMap { Int64($0) }
            guard numbers.count == 6, (0..<Int64.max / Self.nanosecondsPerHour).contains(numbers[0]) else { continue }
            hours[numbers[0]] = Counts(Array(numbers.dropFirst()))
        }
    }

    /// The stored form: one line of numbers for each hour.
    package var text: String {
        sorted.map { ([$0.key] + $0.value.numbers).map(String.init).joined(separator: " ") + "\n" }.joined()
    }

    private var sorted: [(key: Int64, value: Counts)] { hours.sorted { $0.key < $1.key } }

    /// Adds counts at `time`, in nanoseconds since 1970, and drops the hours outside the preceding day.
    package mutating func add(_ counts: Counts, at time: Int64) {
        let hour = time / Self.nanosecondsPerHour
        let sums = zip(hours[hour, default: Counts()].numbers, counts.numbers).map { $0.addingReportingOverflow($1) }
        hours[hour] = Counts(sums.map { $0.overflow ? .max : $0.partialValue })
        hours = hours.filter { (hour - Int64(Self.hoursMax) + 1...hour).contains($0.key) }
    }

    /// The dashboard line, with the key `d`.
    package var line: ItemLine {
        var line = ItemLine("d")
        let objects = sorted.map { hour, counts in
            var object = ItemLine("")
            object.add("start", time: hour * Self.nanosecondsPerHour)
            for (name, number) in zip(["builds", "ran", "saved", "time", "registry"], counts.numbers) {
                object.add(name, number: number)
            }
            return object
        }
        line.add("hours", objects: objects)
        return line
    }
}
