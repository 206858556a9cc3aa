import Authorization
import Foundation
import GRPCCore
import ImageDiff
import OCI
import Protos
import Testing
import Transfer

@testable import ControlAPI

/// The lists of files that a client sends for a diff.
@Suite(.serialized) struct LayerListingsTests {
    private let diffID = Digest.of([1])

    private func layer(files count: Int) -> LayerFiles {
        var layer = LayerFiles()
        for number in 0..<count {
            var file = LayerFiles.File(
                kind: 0x30, mode: 0o4755, owner: [1, 2], modified: FileTime(seconds: -3, nanoseconds: 4))
            (file.size, file.content) = (Int64(number), Digest.of(Array("\(number)".utf8)))
            file.attributes = [ExtendedAttribute(name: [0xff], value: [])]
            layer.add(file, at: LayerFiles.Path(cleaning: Array("d/\(number)".utf8) + [0xfe]))
        }
        return layer
    }

    @Test(arguments: [0, 12_000]) func `a layer arrives whole, in messages of a bounded size`(count: Int) throws {
        let sent = layer(files: count)
        let messages = sent.listings(diffID: diffID)
        var listings = LayerListings(from: .build)
        for message in messages { try listings.add(message) }
        let received = listings.layers[diffID]?.files
        #expect(received == sent.files && messages.count == (count == 0 ? 1 : 3))
    }

    @Test func `a client that may not build cannot test guesses of files`() {
        let error = #expect(throws: RPCError.self) {
            var listings = LayerListings(from: .read)
            try listings.add(layer(files: 1).listings(diffID: diffID)[0])
        }
        #expect(error?.code == .failedPrecondition)
    }

    @Test func `entries out of range are refused`() throws {
        let changes: [(inout Peerbuild_V1_LayerListing.Entry) -> Void] = [
            { $0.size = .max }, { $0.kind = 256 }, { $0.attributes = [Data()] },
            { $0.path = Data(repeating: 0x61, count: 5_000) },
        ]
        for change in changes {
            var listing = layer(files: 1).listings(diffID: diffID)[0]
            change(&listing.entries[0])
            #expect(throws: RPCError.self) {
                var listings = LayerListings(from: .build)
                try listings.add(listing)
            }
        }
    }

    @Test func `the memory of all calls is limited, and free again afterwards`() throws {
        var listing = layer(files: 1).listings(diffID: diffID)[0]
        listing.entries[0].attributes = [Data(), Data(count: 4 << 20)]
        func accepted() -> Int {
            var listings = LayerListings(from: .build)
            return (0..<200).prefix { _ in (try? listings.add(listing)) != nil }.count
        }
        for _ in 0..<2 { #expect(accepted() == 127) }
    }
}
