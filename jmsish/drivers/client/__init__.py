"""Threaded and asyncio drivers for a client connection."""
