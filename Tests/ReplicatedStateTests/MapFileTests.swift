import ClusterModel
import ReplicatedState
import Testing

@testable import Simulation

@Suite struct MapFileTests {
    private static let notes = (UInt16(0)..<3).map { Note(key: $0, generation: 1) }

    private static func write(_ replica: inout Replica<Note>, to file: inout [UInt8]) {
        switch replica.takeWrite() {
        case .append(let bytes): file += bytes
        case .replace(let contents): file = MapFile.snapshot(of: contents)
        case nil: break
        }
    }

    private static func file(appends: Bool) -> [UInt8] {
        var (replica, file) = (Replica<Note>(appends: appends), [UInt8]())
        for note in notes {
            replica.merge([note])
            write(&replica, to: &file)
        }
        return file
    }

    @Test func `without appends, every truncation and every flipped bit is noticed`() {
        let file = Self.file(appends: false)
        #expect(!Replica<Note>(file: file, appends: false).wasDamaged)
        for index in file.indices {
            var flipped = file
            flipped[index] ^= 1
            #expect(Replica<Note>(file: flipped, appends: false).wasDamaged, "\(index)")
            #expect(Replica<Note>(file: Array(file[..<index]), appends: false).wasDamaged, "\(index)")
        }
    }

    @Test func `a damaged entry costs no other`() {
        var file = Self.file(appends: true)
        file[file.count - Self.notes[2].encoded.count - 13] ^= 1
        #expect(Set(Replica<Note>(file: file).table.entries) == [Self.notes[0], Self.notes[2]])
    }

    @Test func `entries that follow an incomplete append are kept`() {
        var file = Array(Self.file(appends: true).dropLast())
        var replica = Replica<Note>(file: file)
        let later = Note(key: 9, generation: 1)
        replica.merge([later])
        Self.write(&replica, to: &file)
        #expect(Set(Replica<Note>(file: file).table.entries) == [Self.notes[0], Self.notes[1], later])
    }

    @Test func `replaced and removed entries stay so after a restart, and the file stays small`() {
        var file = Self.file(appends: true)
        var replica = Replica<Note>(file: file)
        for generation in UInt32(2)...1_000 {
            replica.merge([Note(key: 0, generation: generation)])
            Self.write(&replica, to: &file)
        }
        replica.remove(Array(Self.notes[...1]))
        Self.write(&replica, to: &file)
        let restarted = Replica<Note>(file: file)
        #expect(Set(restarted.table.entries) == [Note(key: 0, generation: 1_000), Self.notes[2]])
        #expect(restarted.checksum == replica.checksum)
        #expect(file.count < 8_000)
    }

    @Test func `an entry that this node has removed is no news when it comes back`() {
        var replica = Replica<Note>()
        let first = replica.merge(Self.notes)
        replica.remove(Self.notes)
        let second = replica.merge(Self.notes)
        #expect([first.isNews, second.isNews] == [true, false])
        #expect(second.added == Self.notes)
    }
}
