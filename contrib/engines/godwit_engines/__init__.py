"""Godwit in inference engines written in PyTorch. See contrib/docs/engines.md."""
