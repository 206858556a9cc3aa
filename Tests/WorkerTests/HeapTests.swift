import Glibc
import Processes
import Testing

@Suite struct HeapTests {
    @Test func `a trim returns free pages between live allocations to the kernel`() throws {
        let (blockBytes, pageBytes) = (64 << 10, Int(getpagesize()))
        let blocks = try (0..<256).map { _ in try #require(malloc(blockBytes)) }
        for block in blocks { memset(block, 1, blockBytes) }
        let freed = stride(from: 0, to: blocks.count, by: 2).map { UInt(bitPattern: blocks[$0]) }
        defer { for index in stride(from: 1, to: blocks.count, by: 2) { free(blocks[index]) } }
        for address in freed { free(UnsafeMutableRawPointer(bitPattern: address)) }

        Heap.trim()

        let resident = freed.count { address in
            let middle = (address + UInt(blockBytes / 2)) & ~UInt(pageBytes - 1)
            var flags: UInt8 = 0
            return mincore(UnsafeMutableRawPointer(bitPattern: middle), pageBytes, &flags) == 0 && flags & 1 == 1
        }
        // Other tests may have reused some of the blocks.
        #expect(resident < freed.count / 2)
    }
}
