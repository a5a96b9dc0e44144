"""Addresses for servers that a test starts itself, or that are meant to be down."""

import socket


def free_addresses(count: int) -> list[str]:
    """Loopback addresses with ports that no other program is given in the next minute."""
    addresses: list[str] = []
    for _ in range(count):
        with socket.create_server(("127.0.0.1", 0)) as listening:
            host, port = listening.getsockname()
            # The side that closes a connection first keeps its port in TIME_WAIT for a while. Meanwhile only programs
            # that ask for this very port get it.
            with socket.create_connection((host, port)):
                listening.accept()[0].close()
        addresses.append(f"{host}:{port}")
    return addresses
