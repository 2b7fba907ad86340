"""The wire protocol of all connections: frames, control codec, handshake, keepalive, acceptor."""
