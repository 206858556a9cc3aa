"""Fills a node's summaries with copies of its newest one, over 90 days. Usage: summaries.py FILE COUNT

It follows `SummaryStore`. The node that fetches the copies derives its own columns from their entries.
"""

import hashlib
import sqlite3
import struct
import sys
import time


def number(text: str) -> int:
    return int.from_bytes(hashlib.sha256(text.encode()).digest()[:8], "big") >> 1


def main() -> None:
    count = int(sys.argv[2])
    with sqlite3.connect(sys.argv[1], timeout=30) as database:
        row = list(database.execute("SELECT * FROM builds ORDER BY start DESC LIMIT 1").fetchone())
        entry, now = row[-1], time.time_ns()
        length = entry[2]
        for index in range(count):
            reference, created = f"{index:0{length}}", now - (count - index) * 90 * 86_400 * 10**9 // count
            row[0], row[1], row[5] = number(reference), number(f"{created} false / {reference}") >> 23, created // 10**6
            row[-1] = entry[:3] + reference.encode() + struct.pack(">QQ", created, created + 10**9) + entry[3 + length + 16:]
            database.execute(f"INSERT INTO builds VALUES({','.join('?' * len(row))})", row)
    print(f"a summary has {len(entry)} bytes")


if __name__ == "__main__":
    main()
