"""Hooks that publish from training frameworks. See contrib/docs/trainers.md."""

from godwit_client import bypass_proxies

bypass_proxies()  # The frameworks' own clients call the pool too, some of them before a hook is made.
