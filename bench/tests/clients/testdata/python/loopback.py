"""Resolves *.localhost to the loopback, which not every resolver does, and the custom domains."""

import socket

original = socket.getaddrinfo


def getaddrinfo(host, *args, **kwargs):
    name = host.decode() if isinstance(host, bytes) else host or ""
    return original("127.0.0.1" if name.endswith((".localhost", ".owned.test")) else host, *args, **kwargs)


socket.getaddrinfo = getaddrinfo
