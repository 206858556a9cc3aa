"""A slow link between two network namespaces."""
import collections
import contextlib
import fcntl
import os
import select
import struct
import threading
import time
from pathlib import Path

from processes import run

ADDRESSES = {"home": "192.0.2.1", "peer": "192.0.2.2"}
# From linux/if_tun.h.
TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x0001, 0x1000


class Link:
    """Joins this network namespace to a new one. It delays the packets itself, because many kernels lack netem."""

    def __init__(self, work: Path, stack: contextlib.ExitStack) -> None:
        self.delay = 0.0
        namespace = work / "netns"
        namespace.touch()
        run("unshare", f"--net={namespace}", "ip", "link", "set", "lo", "up")
        stack.callback(run, "umount", "-l", namespace)
        self.enter: dict[str, list[str]] = {"home": [], "peer": ["nsenter", f"--net={namespace}"]}
        ends = [os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK) for _ in ADDRESSES]
        for end, name in zip(ends, ADDRESSES):
            fcntl.ioctl(end, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TUN | IFF_NO_PI))
        run("ip", "link", "set", "peer", "netns", namespace)
        for name, address in ADDRESSES.items():
            run(*self.enter[name], "ip", "address", "add", f"{address}/24", "dev", name)
            run(*self.enter[name], "ip", "link", "set", name, "up")
        for pair in ends, ends[::-1]:
            threading.Thread(target=self.forward, args=pair, daemon=True).start()

    def forward(self, source: int, target: int) -> None:
        packets: collections.deque[tuple[float, bytes]] = collections.deque()
        with contextlib.suppress(OSError):  # The device disappears with its namespace.
            while True:
                timeout = max(0, packets[0][0] - time.monotonic()) if packets else None
                if select.select([source], [], [], timeout)[0]:
                    packets.append((time.monotonic() + self.delay, os.read(source, 65536)))
                while packets and packets[0][0] <= time.monotonic():
                    os.write(target, packets.popleft()[1])

    def shape(self, megabits: int, milliseconds: int) -> None:
        self.delay = milliseconds / 2000
        for name, enter in self.enter.items():
            # Python keeps up with a fast link only if the packets are large.
            run(*enter, "ip", "link", "set", name, "mtu", 9000 if megabits <= 100 else 65000)
            run(*enter, "tc", "qdisc", "replace", "dev", name, "root", "tbf", "rate", f"{megabits}mbit",
                "burst", max(131072, megabits * 250), "latency", "20ms")
