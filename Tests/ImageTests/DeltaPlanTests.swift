import OCI
import Testing
import Transfer

@testable import Exporters

/// The budgets of delta exports; `Tests/System/Delta/histories.py` compares their trees.
@Suite struct DeltaPlanTests {
    /// The size of each file in kilobytes, and a number that stands for its content.
    private typealias Files = [String: (kilobytes: Int64, version: Int)]

    private static func layer(_ files: Files) throws -> LayerManifest {
        try LayerManifest(
            entries: files.flatMap { name, file in
                // A file of one chunk is small.
                (0..<file.kilobytes).map {
                    let content = ChunkedContent(whole: Digest.of("\(name) \(file.version)".utf8))
                    return LayerEntry(
                        path: Array("\(name)-\($0)".utf8), mode: 0o644, kind: .file(size: 1_000, content: content))
                }
            })
    }

    /// Exports a version on top of `image`, and returns the size of the new layers.
    private static func push(_ steps: [Files], to image: inout [LayerManifest]) throws -> Int64 {
        let wanted = try steps.map(layer)
        let plan = try DeltaPlan(base: [], previous: image, wanted: wanted)
        image = image.prefix(plan.keptCount) + plan.added
        #expect(TreeDiff(from: MergedTree(layers: image), to: MergedTree(layers: wanted)).entries.isEmpty)
        #expect(DeltaPlan.size(image) * 4 <= DeltaPlan.size(wanted) * 5 && image.count <= wanted.count + 16)
        let again = try DeltaPlan(base: [], previous: image, wanted: wanted)
        #expect(again.keptCount == image.count && again.added.isEmpty && again.isOrdinary == plan.isOrdinary)
        return DeltaPlan.size(plan.added)
    }

    private static let packages = Files(uniqueKeysWithValues: (0..<40).map { ("package\($0)", (10, 0)) })

    @Test func `code that changes in every commit uses up no budget, also beside changed packages`() throws {
        var (image, packages) = ([LayerManifest](), Self.packages)
        for commit in 0..<20 {
            if commit % 5 == 4 { packages["package\(commit)"]?.version += 1 }
            let pushed = try Self.push([packages, ["code": (100, commit)]], to: &image)
            #expect(commit == 0 || pushed < 160_000, "commit \(commit)")
        }
        #expect(image.count <= 6)
    }

    @Test(arguments: [true, false])
    func `a long history stays within the budgets, and pushes a fraction`(replaces: Bool) throws {
        var (image, packages, pushed) = ([LayerManifest](), Self.packages, [Int64]())
        for change in 0..<40 {
            packages[replaces ? "package\(change)" : "new\(change)"] = (10, 1)
            pushed.append(try Self.push([packages], to: &image))
        }
        #expect(pushed.dropFirst().reduce(0, +) < pushed[0] * 39 / 6, "\(pushed)")
    }

    @Test(arguments: [true, false])
    func `equal files that become hard links, or stop being them, are written again`(isLinked: Bool) throws {
        let file = LayerEntry.Kind.file(size: 1, content: ChunkedContent(whole: Digest.of([1])))
        func layer(isLinked: Bool) throws -> LayerManifest {
            let pair = [("a", file), ("b", isLinked ? .hardlink(target: Array("a".utf8)) : file)]
            return try LayerManifest(
                entries: Self.layer(Self.packages).entries
                    + pair.map { LayerEntry(path: Array($0.utf8), mode: 0o644, kind: $1) })
        }
        let wanted = try layer(isLinked: isLinked)
        let plan = try DeltaPlan(base: [], previous: [layer(isLinked: !isLinked)], wanted: [wanted])
        #expect(plan.keptCount == 1 && plan.added.flatMap(\.entries) == Array(wanted.entries.prefix(2)))
    }

    @Test func `a change that is taken back needs no layer`() throws {
        var image: [LayerManifest] = []
        for packages in [Self.packages, Self.packages.merging(["package1": (10, 1)]) { $1 }] {
            _ = try Self.push([packages], to: &image)
        }
        #expect(try Self.push([Self.packages], to: &image) == 0 && image.count == 1)
    }
}
