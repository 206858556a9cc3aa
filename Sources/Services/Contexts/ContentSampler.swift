/// Samples files that look unchanged, so that their content can be compared with the client's.
///
/// A client's key for a directory is little more than its base name, and `buildctl` sends none, so the last sync may
/// come from a different directory. Files that a script generated together can have equal sizes and times. A sampled
/// file that differs reveals such a mix-up.
struct ContentSampler {
    /// A file whose metadata equals the client's.
    struct Candidate: Hashable {
        /// The file's index in the client's list.
        let index: Int
        let size: Int64
        /// Unix nanoseconds.
        let modified: Int64
    }

    /// Limits a sample's file count, file size and total size to a few milliseconds of work.
    static let filesMax = 64
    private static let fileBytesMax: Int64 = 16 << 10
    private static let bytesMax: Int64 = 256 << 10
    /// The factor by which the byte limits grow when the client sent no key.
    private static let keylessFactor: Int64 = 16

    /// Whether metadata is the only evidence that the last sync is the client's.
    let isKeyless: Bool
    private var candidates: [Candidate] = []
    private var changed = 0

    init(isKeyless: Bool) { self.isKeyless = isKeyless }

    mutating func recordUnchanged(_ file: Candidate) { if file.size > 0 { candidates.append(file) } }
    mutating func recordChanged() { changed += 1 }

    /// The files to compare, once the list is complete.
    ///
    /// The sample contains the newest small files, because two copies of a project differ in the files written last.
    /// A whole-second time proves nothing, since archives and reproducible checkouts give it to many files and to each
    /// of their versions. Without a key, if most files differ, the rest are assumed to match by chance.
    var chosen: [Candidate] {
        if isKeyless, changed >= candidates.count { return candidates }
        let factor = isKeyless ? Self.keylessFactor : 1
        let isUnproven = { (file: Candidate) in file.modified % 1_000_000_000 == 0 }
        var remainingBytes = Self.bytesMax * factor
        var sample: [Candidate] = []
        let small = candidates.filter { $0.size <= Self.fileBytesMax * factor && !isUnproven($0) }
        for file in small.sorted(by: { $0.modified > $1.modified }) where file.size <= remainingBytes {
            guard sample.count < Self.filesMax else { break }
            remainingBytes -= file.size
            sample.append(file)
        }
        return sample + candidates.filter(isUnproven)
    }
}
