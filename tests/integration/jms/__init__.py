"""JMS behaviour through the public API. Most tests run on the sync and asyncio APIs, in memory and over TCP."""
