/// Rows of cells as aligned text, as Go's `tabwriter` prints them.
enum TextTable {
    /// Pads every cell but the last of a row to its column's width and `gap` blanks more.
    static func text(_ rows: [[String]], gap: Int) -> String {
        var widths: [Int] = []
        for row in rows {
            for (column, cell) in row.dropLast().enumerated() {
                if column == widths.count { widths.append(0) }
                widths[column] = max(widths[column], cell.unicodeScalars.count)
            }
        }
        return rows.map { row in
            row.enumerated().map { column, cell in
                guard column < row.count - 1 else { return cell }
                return cell + String(repeating: " ", count: widths[column] + gap - cell.unicodeScalars.count)
            }.joined() + "\n"
        }.joined()
    }
}
