"""Base classes and helpers shared by the threaded and asyncio APIs."""
