"""Makes the packets from this network namespace to some addresses slow and lossy, without netem.

Usage: delay_line.py MILLISECONDS LOSS_PERCENT MBIT ADDRESS...
"""
import collections, fcntl, os, random, select, socket, struct, subprocess, sys, time

TUNSETIFF, TUN_WITHOUT_HEADER = 0x400454CA, 0x1001
QUEUE_SECONDS = 0.05  # a router drops what would wait longer
delay_ms, loss_percent, mbit = map(float, sys.argv[1:4])

tun = os.open("/dev/net/tun", os.O_RDWR)
fcntl.ioctl(tun, TUNSETIFF, struct.pack("16sH22x", b"far", TUN_WITHOUT_HEADER))
commands = ["link set far txqueuelen 10000 up"] + [f"route add {to} dev far" for to in sys.argv[4:]]
subprocess.run(["ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)
wire = socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_RAW)
wire.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"eth0")
print("ready", flush=True)

packets, free_at = collections.deque(), 0
while True:
    while packets and packets[0][0] <= time.monotonic():
        packet = packets.popleft()[1]
        wire.sendto(packet, (socket.inet_ntoa(packet[16:20]), 0))
    pause = max(0, packets[0][0] - time.monotonic()) if packets else None
    if select.select([tun], [], [], pause)[0]:
        packet, now = os.read(tun, 2048), time.monotonic()
        is_lost = random.uniform(0, 100) < loss_percent or free_at - now > QUEUE_SECONDS
        if packet[0] >> 4 == 4 and not is_lost:
            free_at = max(free_at, now) + len(packet) * 8 / (mbit * 1e6)
            packets.append((free_at + delay_ms / 1000, packet))
