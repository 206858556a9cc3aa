internal import ArgumentParser
internal import Daemon

/// The flags of `peerbuild node`, derived from `NodeConfiguration.settings`.
///
/// ArgumentParser finds a type's options by reflection and reads them through `Decodable`. Implementing both by hand
/// gives it one option for each setting, as if this type had a property for it.
struct SettingFlags: ParsableArguments, CustomReflectable {
    private struct Key: CodingKey {
        let stringValue: String
        var intValue: Int? { nil }

        init(stringValue: String) { self.stringValue = stringValue }
        init?(intValue: Int) { nil }
    }

    private(set) var values = SettingValues()

    init() {}

    init(from decoder: any Decoder) throws {
        let container = try decoder.container(keyedBy: Key.self)
        for setting in NodeConfiguration.settings {
            guard let flag = setting.flag else { continue }
            let key = Key(stringValue: flag)
            let texts: [String]
            switch setting.syntax.kind {
            case .boolean: texts = try container.decode(Flag<Bool>.self, forKey: key).wrappedValue ? ["true"] : []
            case .list, .table: texts = try container.decode(Option<[String]>.self, forKey: key).wrappedValue
            case .string, .integer:
                texts = try container.decode(Option<String?>.self, forKey: key).wrappedValue.map { [$0] } ?? []
            }
            values.set(setting.property, setting.syntax.items(in: texts), origin: "--" + flag)
        }
    }

    var customMirror: Mirror {
        let defaults = NodeConfiguration()
        let children = NodeConfiguration.settings.compactMap { setting -> Mirror.Child? in
            guard let flag = setting.flag else { return nil }
            let notes = [
                setting.syntax.isList ? "repeatable" : nil,
                setting.syntax.kind == .boolean ? nil : setting.defaultText(in: defaults).map { "default: " + $0 },
            ].compactMap(\.self)
            let help = ArgumentHelp(
                setting.help + (notes.isEmpty ? "" : " (\(notes.joined(separator: "; ")))"),
                valueName: setting.syntax.name)
            switch setting.syntax.kind {
            case .boolean: return (flag, Flag<Bool>(wrappedValue: false, name: .customLong(flag), help: help))
            case .list, .table: return (flag, Option<[String]>(wrappedValue: [], name: .customLong(flag), help: help))
            case .string, .integer: return (flag, Option<String?>(name: .customLong(flag), help: help))
            }
        }
        return Mirror(self, children: children)
    }
}
